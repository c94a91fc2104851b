//! Applies change records as new writes. That is idempotent, so clients may retry.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use sterna_core::{
    Collection, Data, Element, KeyChange, Operation, Outcome, ReadWhat, VersionVector, Wall, Write,
    WriteOp,
};
use sterna_placement::MergePolicy;
use sterna_wire::change_record::{Change, ChangeRecord, ChangeRecordError, Content, Deletion};

use crate::api::client_write::write_label;
use crate::api::objects::has_evaluator;
use crate::api::sizes::{check_elements, check_name, check_sizes, check_stored_key};
use crate::api::{Api, Error, ErrorKind, NodeHandle, RequestContext};

/// Keys that are written at the same time.
const CONCURRENT_KEYS: usize = 256;
/// Records are combined into writes of at most this size, which fit a replication batch and the limit of strong keyspaces.
pub(super) const WRITE_BYTES_FULL: usize = 1 << 20;

/// A change record with its index in the request.
pub(super) type IndexedRecord = (usize, ChangeRecord);

/// The outcome of each record, by its index.
pub(super) type Outcomes = BTreeMap<usize, Result<(), Error>>;

/// What a record without `expires` means for a Redis key. In other keyspaces, such a record never expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MissingExpiry {
    /// A new key gets the keyspace's default time to live, as with any other write.
    Default,
    /// The key has no time to live, even if the keyspace has a default.
    Never,
}

/// The write for one or more change records of a key, in a keyspace without an evaluator.
struct RecordWrite {
    indices: Vec<usize>,
    /// One operation, or several for siblings.
    ops: Vec<WriteOp>,
    /// The size of the names and values in `ops`.
    bytes: usize,
    expires: Option<Wall>,
}

impl<N: NodeHandle> Api<N> {
    /// Writes records: in order for the same key, otherwise concurrently. Returns the outcomes in the order of the records.
    pub(crate) async fn write_changes(
        &self,
        records: Vec<Result<ChangeRecord, ChangeRecordError>>,
        missing_expiry: MissingExpiry,
        is_mirror: bool,
        request: &RequestContext<'_>,
    ) -> Result<Vec<Result<(), Error>>, Error> {
        let (valid, mut outcomes) = check_records(records, request);
        outcomes.extend(if has_evaluator(request.keyspace) {
            self.write_as_commands(valid, missing_expiry, request).await
        } else if request.keyspace.merge == MergePolicy::Tables {
            self.write_to_tables(valid, is_mirror, request).await
        } else {
            self.write_directly(valid, request).await
        });
        Ok(outcomes.into_values().collect())
    }

    async fn write_directly(
        &self,
        records: Vec<IndexedRecord>,
        request: &RequestContext<'_>,
    ) -> Outcomes {
        let (mut outcomes, now) = (Outcomes::new(), self.node.now());
        let mut keys: BTreeMap<Bytes, Vec<RecordWrite>> = BTreeMap::new();
        for (index, record) in records {
            let write = match self.record_write(index, &record, request.keyspace.merge, now) {
                Ok(write) => write,
                Err(error) => {
                    outcomes.insert(index, Err(error));
                    continue;
                }
            };
            let writes = keys.entry(record.key).or_default();
            let parts_max = self.topology.limits.parts_max;
            let last = writes.last_mut().filter(|last| {
                last.indices.len() < parts_max && last.bytes + write.bytes <= WRITE_BYTES_FULL
            });
            if !last.is_some_and(|last| last.join(&write)) {
                writes.push(write);
            }
        }
        let written = stream::iter(keys).map(|(key, writes)| self.write_key(key, writes, request));
        let written: Vec<_> = written.buffer_unordered(CONCURRENT_KEYS).collect().await;
        outcomes.extend(written.into_iter().flatten());
        outcomes
    }

    /// Validates a change record, and converts it into a write.
    fn record_write(
        &self,
        index: usize,
        record: &ChangeRecord,
        merge: MergePolicy,
        now: Wall,
    ) -> Result<RecordWrite, Error> {
        let (ops, expires) = match &record.change {
            _ if record.database > 0 => return Err(ChangeRecordError::OnlyRedis.into()),
            Change::Table(..) => return Err(ChangeRecordError::OnlyTables.into()),
            Change::Expire(_) => return Err(ChangeRecordError::OnlyRedis.into()),
            Change::Put {
                content, expires, ..
            } => {
                let ops = if let Content::Siblings(values) = content
                    && merge == MergePolicy::Siblings
                {
                    super::siblings::put_all(values)?
                } else {
                    put(content)?
                };
                if expires.is_some_and(|at| at <= now) {
                    // An expired record still replaces the previous value.
                    (vec![delete(content.deletion())?], None)
                } else {
                    (ops, *expires)
                }
            }
            Change::Delete(deletion) => (vec![delete(deletion.clone())?], None),
        };
        let limits = &self.topology.limits;
        let content = record.content();
        match content {
            Some(content) => check_sizes(limits, &record.key, content.value_bytes())?,
            None => check_stored_key(limits, &record.key)?,
        }
        if let Some(Content::FieldCounter(name, _)) = content {
            check_name(limits.key_bytes_max, name)?;
        }
        ops.iter().try_for_each(|op| check_elements(limits, op))?;
        Ok(RecordWrite {
            indices: vec![index],
            bytes: ops.iter().map(WriteOp::size).sum(),
            ops,
            expires,
        })
    }

    async fn write_key(
        &self,
        key: Bytes,
        writes: Vec<RecordWrite>,
        request: &RequestContext<'_>,
    ) -> Outcomes {
        let mut outcomes = Outcomes::new();
        for write in writes {
            let (indices, ops) = (write.indices.into_iter(), write.ops);
            let written = self.write_ops(&key, ops, write.expires, request).await;
            outcomes.extend(indices.map(|index| (index, written.clone())));
        }
        outcomes
    }

    async fn write_ops(
        &self,
        key: &Bytes,
        mut ops: Vec<WriteOp>,
        expires: Option<Wall>,
        request: &RequestContext<'_>,
    ) -> Result<(), Error> {
        // The first value replaces what is there, and the others become its siblings.
        if let Some(WriteOp::Put { context, .. }) = ops.first_mut() {
            *context = self.causal_context(key, request).await?;
        } else if let Some(WriteOp::PutSiblings { context, .. }) = ops.first_mut() {
            *context = self.causal_context(key, request).await?.unwrap_or_default();
        }

        for op in ops {
            check_elements(&self.topology.limits, &op)?;
            let label = write_label(&op);
            let write = Write {
                expires,
                ..Write::new(key.clone(), op)
            };
            let outcome = self
                .call(label, Operation::Write(Box::new(write)), request)
                .await;
            if !matches!(outcome, Outcome::Written(_)) {
                return Err(self.error(&outcome, request));
            }
        }
        Ok(())
    }

    /// Reads the causal context that a write needs to replace all siblings. `None` in other keyspaces.
    async fn causal_context(
        &self,
        key: &Bytes,
        request: &RequestContext<'_>,
    ) -> Result<Option<VersionVector>, Error> {
        if request.keyspace.merge != MergePolicy::Siblings {
            return Ok(None);
        }
        let request = request.regional();
        let read = self.read_key(key.clone(), ReadWhat::Value, &request);
        let (Data::Value(value), _) = read.await? else {
            return Err(Error::wrong_answer());
        };
        Ok(value.context)
    }
}

impl RecordWrite {
    /// Absorbs the key's next write if both add members, remove members, or put fields. Returns whether it did.
    fn join(&mut self, next: &Self) -> bool {
        match (self.ops.as_mut_slice(), next.ops.as_slice()) {
            _ if self.expires != next.expires => return false,
            (
                [WriteOp::ChangeSet { add, remove }],
                [
                    WriteOp::ChangeSet {
                        add: added,
                        remove: removed,
                    },
                ],
            ) if add.is_empty() == added.is_empty() => {
                add.extend_from_slice(added);
                remove.extend_from_slice(removed);
            }
            ([WriteOp::ChangeMap { put, .. }], [WriteOp::ChangeMap { put: more, .. }]) => {
                put.extend_from_slice(more);
            }
            _ => return false,
        }
        self.indices.extend(&next.indices);
        self.bytes += next.bytes;
        true
    }
}

/// The records that are valid and that the caller may write, and the errors of the others.
pub(super) fn check_records(
    records: Vec<Result<ChangeRecord, ChangeRecordError>>,
    request: &RequestContext<'_>,
) -> (Vec<IndexedRecord>, Outcomes) {
    let (mut outcomes, mut valid) = (Outcomes::new(), Vec::new());
    for (index, record) in records.into_iter().enumerate() {
        let record = record.map_err(Error::from);
        match record.and_then(|record| request.caller.check_key(&record.key).map(|()| record)) {
            Ok(record) => valid.push((index, record)),
            Err(error) => drop(outcomes.insert(index, Err(error))),
        }
    }
    (valid, outcomes)
}

fn put(content: &Content) -> Result<Vec<WriteOp>, Error> {
    let put_value = |value| WriteOp::Put {
        value,
        context: None,
    };
    Ok(vec![match content.clone() {
        Content::Value(value) => put_value(value),
        // The latest is written last.
        Content::Siblings(values) => return Ok(values.into_iter().rev().map(put_value).collect()),
        Content::Counter(sum) => set_counter(Element::Counter, sum)?,
        Content::FieldCounter(name, sum) => set_counter(Element::FieldCounter(name), sum)?,
        Content::Field(name, value) => WriteOp::ChangeMap {
            put: vec![(name, value)],
            add: Vec::new(),
            remove: Vec::new(),
        },
        Content::Member(member) => WriteOp::ChangeSet {
            add: vec![member],
            remove: Vec::new(),
        },
        Content::ExpiringField(..)
        | Content::Score(..)
        | Content::Item(..)
        | Content::Entry(..)
        | Content::Group(..) => {
            return Err(ChangeRecordError::OnlyRedis.into());
        }
    }])
}

fn delete(deletion: Deletion) -> Result<WriteOp, ChangeRecordError> {
    // A field may have both a value and a counter. Remove only one of them.
    let remove = |element| {
        WriteOp::Change(Box::new(KeyChange {
            remove: vec![element],
            ..KeyChange::default()
        }))
    };
    Ok(match deletion {
        Deletion::Value => WriteOp::Delete { context: None },
        Deletion::Counter => WriteOp::ResetCounter,
        Deletion::Field(name) => remove(Element::Field(name)),
        Deletion::FieldCounter(name) => remove(Element::FieldCounter(name)),
        Deletion::Member(member) => WriteOp::ChangeSet {
            add: Vec::new(),
            remove: vec![member],
        },
        Deletion::Set => WriteOp::Clear(Collection::Set),
        Deletion::Map => WriteOp::Clear(Collection::Map),
        Deletion::Item(_)
        | Deletion::Entry(_)
        | Deletion::Group(_)
        | Deletion::Expiry
        | Deletion::Key => {
            return Err(ChangeRecordError::OnlyRedis);
        }
    })
}

impl From<ChangeRecordError> for Error {
    fn from(error: ChangeRecordError) -> Self {
        Self::new(ErrorKind::Unsupported, error.to_string())
    }
}

/// Sets a counter in one write, so that a repetition does not count twice.
fn set_counter(counter: Element, sum: i128) -> Result<WriteOp, Error> {
    let sum = i64::try_from(sum).map_err(|_too_large| {
        let message = "the counter cannot be set at once: it exceeds a signed 64-bit integer";
        Error::new(ErrorKind::CounterRange, message)
    })?;
    Ok(WriteOp::SetCounter(counter, sum))
}
