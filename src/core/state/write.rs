//! Applies client writes.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::model::codec;
use crate::model::store::{
    ColumnFamily, Store, StoreError, decode_value, decode_version, encode_value, encode_version,
    version_of,
};
use crate::{Dot, Element, Feature, Origin, PartitionId, Read, RecordKey, Timestamp, Wall};

use super::change::{Change, OpResult};
use super::elements::Elements;
use super::feed::last_writes::FlushPages;
use super::heads::RecordWriter;
use super::idempotency::KeyUses;
use super::migrate::Rule;
use super::partition::PartitionData;
use super::redis::RedisKeys;
use super::tables::{Tables, drops_table};
use super::{Denied, Rules, Write, WriteOp, Written, names};

/// The stored response to a write with an idempotency key, unless [that replicates](super::idempotency).
struct Response {
    written: Written,
    /// The hash of the write. Responses from before [`Rule::WriteHash`] have none.
    hash: Option<u64>,
}

impl Response {
    /// The format version of responses with a hash.
    const VERSION: u8 = 3;

    fn load(name: &[u8], store: &impl Read) -> Result<Option<Self>, StoreError> {
        let space = ColumnFamily::Meta;
        let Some(stored) = store.get(space, name)? else {
            return Ok(None);
        };
        let (written, hash) = if version_of(&stored) == Some(Self::VERSION) {
            let (written, hash) = decode_version(Self::VERSION, space, name, &stored)?;
            (written, Some(hash))
        } else {
            (decode_value(space, name, &stored)?, None)
        };
        Ok(Some(Self { written, hash }))
    }

    fn save(&self, name: Vec<u8>, store: &mut impl Store) {
        let space = ColumnFamily::Meta;
        let stored = match self.hash {
            Some(hash) => encode_version(Self::VERSION, space, &name, &(self.written, hash)),
            None => encode_value(space, &name, &self.written),
        };
        store.set(space, name, Some(stored));
    }
}

/// Identifies a write. The fields of a map may have any order.
fn hash_of(op: &WriteOp) -> u64 {
    let mut op = op.clone();
    if let WriteOp::ChangeMap { put, add, remove } = &mut op {
        put.sort_unstable();
        add.sort_unstable();
        remove.sort_unstable();
    }
    xxh3_64(&codec::encode(Response::VERSION, &op))
}

/// Gives writes their timestamps and change numbers, remembers their responses, and leaves their operations to the data models.
pub(super) struct Writer<'a> {
    partition: PartitionId,
    data: &'a mut PartitionData,
}

impl<'a> Writer<'a> {
    pub(super) fn new(data: &'a mut PartitionData) -> Self {
        let partition = data.id();
        Self { partition, data }
    }

    fn elements(&mut self) -> Elements<'_> {
        Elements::new(self.data)
    }

    fn redis(&mut self) -> RedisKeys<'_> {
        RedisKeys::new(self.data)
    }

    /// Applies writes in order. Each one that changes something gets a greater timestamp and its own change number.
    pub(super) fn apply_writes(
        &mut self,
        clock: Timestamp,
        rules: &Rules,
        writes: &[Write],
        store: &mut RecordWriter<'_>,
    ) -> Result<Vec<Result<Written, Denied>>, StoreError> {
        self.data.close_timestamp(clock);
        let Some(origin) = self.data.state().origin else {
            return Ok(Vec::new());
        };
        let flush_pages = FlushPages::begin(self.data, writes, Wall(clock.micros), store)?;

        let mut upto = self.data.state().coverage.applied.get(origin);
        let mut changed = Vec::with_capacity(writes.len());
        let mut results = Vec::with_capacity(writes.len());
        for write in writes {
            // A drop looks in the change log for the last writes to its table, which may be in this command.
            if matches!(&write.op, WriteOp::Tables(effects) if drops_table(effects))
                && Feature::FlushVectors.is_in(self.data.state().cluster_version)
            {
                self.log_changes(origin, upto, std::mem::take(&mut changed), store);
            }

            let number = upto + 1;
            let dot = Dot { origin, number };
            let (result, keys) = self.apply_write(write, rules, clock, dot, store)?;
            if !keys.is_empty() {
                // A write of several siblings takes a number for each.
                let last = result.as_ref().ok().and_then(|written| written.dot);
                upto = last.map_or(number, |dot| dot.number);
                changed.extend(keys);
            }
            results.push(result);
        }
        self.log_changes(origin, upto, changed, store);

        if let Some(pages) = flush_pages {
            pages.end(self.data, store);
        }
        Ok(results)
    }

    /// Adds the changes up to this number to the change log, unless it has them.
    fn log_changes(
        &mut self,
        origin: Origin,
        upto: u64,
        changed: Vec<RecordKey>,
        store: &mut impl Store,
    ) {
        if upto > self.data.state().coverage.applied.get(origin) {
            let last = Dot {
                origin,
                number: upto,
            };
            let timestamp = self.data.state().closed_timestamp;
            self.data.append_own_change(last, timestamp, changed, store);
        }
    }

    /// Applies a write, unless its idempotency key is known. Returns the changed records.
    fn apply_write(
        &mut self,
        write: &Write,
        rules: &Rules,
        clock: Timestamp,
        dot: Dot,
        store: &mut RecordWriter<'_>,
    ) -> Result<(Result<Written, Denied>, Vec<RecordKey>), StoreError> {
        let name = write
            .idempotency
            .map(|key| names::idempotency(self.partition, key.id));
        if let Some(name) = &name
            && let Some(known) = Response::load(name, store)?
        {
            let is_other = known.hash.is_some_and(|hash| hash != hash_of(&write.op));
            let result = if is_other {
                Err(Denied::OtherWrite)
            } else {
                Ok(known.written)
            };
            return Ok((result, Vec::new()));
        }

        let uses = KeyUses::new(self.data);
        let replicated = uses.record_of(write);
        if let Some(record) = &replicated
            && let Some(answer) = uses.answer(record, hash_of(&write.op), store)?
        {
            return Ok((answer, Vec::new()));
        }

        let timestamp = self.data.state().closed_timestamp.max(write.after).next();
        // After a clock error, timestamps stay ahead until the clock has caught up. Times to live run by the clock, as for reads.
        let now = if Rule::ExpiryByClock.is_in(self.data.state().cluster_version) {
            clock
        } else {
            timestamp
        };
        let mut change = Change {
            expired_until: Wall(now.micros),
            expires: write.expires,
            ..Change::new(&write.key, timestamp, dot, rules)
        };

        let is_overwrite =
            write.is_large_overwrite() && !rules.has_siblings && self.data.has_summaries();
        let is_emptied = is_overwrite && self.data.begin_overwrite(&write.key, store)?;
        let result = self.apply_op(write, &mut change, store)?;
        if is_emptied || is_overwrite && result.is_ok() {
            self.data.end_overwrite(&write.key, is_emptied, store)?;
        }

        let counter = match result {
            Ok(counter) => counter,
            Err(denied) => return Ok((Err(denied), Vec::new())),
        };

        // Idempotency keys expire by timestamps, so add the time by which those are ahead of the clock.
        let ahead = timestamp.micros.saturating_sub(now.micros);
        let expires = write.idempotency.map_or(0, |key| key.expires.0);
        let kept_until = Wall(expires.saturating_add(ahead));

        let name = name.filter(|_| replicated.is_none());
        if let Some(record) = replicated {
            let used = (&write.op, hash_of(&write.op), counter);
            KeyUses::new(self.data).remember(record, kept_until, used, &mut change, store)?;
        }

        let is_change = !change.changed_keys.is_empty();
        if is_change {
            self.data.end_write(change.timestamp);
        }
        let written = Written {
            timestamp: self.data.state().closed_timestamp,
            dot: is_change.then_some(change.dot),
            etag: change.etag,
            counter,
        };
        if let (Some(name), Some(key)) = (name, write.idempotency) {
            let has_place = Rule::Growth.is_in(self.data.state().cluster_version);
            let place = has_place.then(|| self.partition.kind().place(&write.key));
            self.data.index_response(kept_until, key.id, place, store);
            let response = Response {
                written,
                hash: Rule::WriteHash
                    .is_in(self.data.state().cluster_version)
                    .then(|| hash_of(&write.op)),
            };
            response.save(name, store);
        }
        Ok((Ok(written), change.changed_keys))
    }

    /// Applies an operation. Returns the new value of the key's counter, if the write changes it.
    fn apply_op(
        &mut self,
        write: &Write,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> OpResult<Option<i128>> {
        let mut result = Ok(());
        match &write.op {
            WriteOp::Put { value, context } => {
                result = self.elements().write_value(
                    write,
                    Some(value),
                    context.as_ref(),
                    change,
                    store,
                )?;
            }
            WriteOp::PutSiblings { values, context } => {
                result = self
                    .elements()
                    .put_siblings(values, context, change, store)?;
            }
            WriteOp::Delete { context } => {
                result =
                    self.elements()
                        .write_value(write, None, context.as_ref(), change, store)?;
            }
            WriteOp::Add(delta) => {
                return Ok(self
                    .elements()
                    .add(Element::Counter, *delta, change, store)?
                    .map(Some));
            }
            WriteOp::ResetCounter => {
                self.elements().reset(Element::Counter, change, store)?;
                return Ok(Ok(Some(0)));
            }
            WriteOp::SetCounter(counter, value) => {
                self.elements().reset(counter.clone(), change, store)?;

                change.sets_base = true;
                change.mark = change.timestamp;
                result = self
                    .elements()
                    .add(counter.clone(), *value, change, store)?
                    .map(drop);
            }
            WriteOp::ChangeSet { add, remove } => {
                for member in remove.iter().filter(|member| !add.contains(member)) {
                    self.elements().write_element(
                        Element::Member(member.clone()),
                        None,
                        change,
                        store,
                    )?;
                }
                for member in add {
                    let member = Element::Member(member.clone());
                    self.elements()
                        .write_element(member, Some(Bytes::new()), change, store)?;
                }
            }
            WriteOp::ChangeMap { put, add, remove } => {
                for (field, delta) in add {
                    let counter = Element::FieldCounter(field.clone());
                    if let Err(denied) = self
                        .elements()
                        .check_range(&counter, *delta, change, store)?
                    {
                        return Ok(Err(denied));
                    }
                }
                for field in remove {
                    self.elements().write_element(
                        Element::Field(field.clone()),
                        None,
                        change,
                        store,
                    )?;
                    self.elements()
                        .reset(Element::FieldCounter(field.clone()), change, store)?;
                }
                for (field, value) in put {
                    let field = Element::Field(field.clone());
                    self.elements()
                        .write_element(field, Some(value.clone()), change, store)?;
                }
                for (field, delta) in add {
                    if let Err(denied) = self.elements().add(
                        Element::FieldCounter(field.clone()),
                        *delta,
                        change,
                        store,
                    )? {
                        return Ok(Err(denied));
                    }
                }
            }
            WriteOp::Clear(collection) => self.elements().clear(*collection, change, store)?,
            WriteOp::Change(wanted) => self.redis().apply_change(wanted, change, store)?,
            WriteOp::Update(update) => self.redis().update_key_v7(update, change, store)?,
            WriteOp::LifecycleUpdate(update, life, trimmed) => {
                for range in trimmed {
                    self.elements().trim_items(range, change, store)?;
                }
                self.redis().update_key_v8(update, *life, change, store)?;
            }
            WriteOp::CausalUpdate(update, life) => {
                self.redis().update_key(update, *life, 0, change, store)?;
            }
            WriteOp::DependentUpdate(update, life, dependent) => {
                self.redis()
                    .update_key(update, *life, *dependent, change, store)?;
            }
            WriteOp::PatchedUpdate(update, life, dependent, patch) => {
                let update = self.redis().unpatched(&write.key, (update, patch), store)?;
                self.redis()
                    .update_key(&update, *life, *dependent, change, store)?;
            }
            WriteOp::Edit(edit) => result = self.elements().edit(write, edit, change, store)?,
            WriteOp::Tables(effects) => Tables::new(self.data).apply(effects, change, store)?,
            WriteOp::Flush(database) => self.redis().note_flush(*database, change.timestamp),
        }
        Ok(result.map(|()| None))
    }
}
