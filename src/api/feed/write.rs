//! Writes lines as new writes. To write a line again changes nothing, so clients may repeat them.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use sterna_core::{
    Collection, Consistency, Data, Feature, KeyChange, Operation, Outcome, Part, ReadWhat,
    VersionVector, Write, WriteOp,
};
use sterna_wire::Blob;
use sterna_wire::line::{Deleted, Line, LineError};

use crate::api::client_write::write_label;
use crate::api::error::{Error, ErrorKind};
use crate::api::node_handle::NodeHandle;
use crate::api::operations::Api;
use crate::api::request::RequestContext;
use crate::api::sizes::{check_name, check_parts, check_sizes};
use crate::placement::MergePolicy;

/// Keys that are written at the same time.
const CONCURRENT_KEYS: usize = 256;

/// A line, and its index in the request.
pub(super) type IndexedLine = (usize, Line);

impl<N: NodeHandle> Api<N> {
    /// Writes lines: those of the same key in their order, others concurrently. Returns the outcomes in the order of the lines.
    pub(crate) async fn write_lines(
        &self,
        mut lines: Vec<Line>,
        request: &RequestContext<'_>,
    ) -> Result<Vec<Result<(), Error>>, Error> {
        self.check_feed_level()?;
        if request.keyspace.merge == MergePolicy::Redis {
            if !Feature::StreamOrigins.is_in(self.node.revision().level) {
                lines.iter_mut().for_each(|line| line.origin = None);
            }
            let lines = lines.into_iter().enumerate().collect();
            let outcomes = self.write_object_lines(lines, request).await;
            return Ok(outcomes.into_values().collect());
        }
        let mut outcomes: BTreeMap<usize, Result<(), Error>> = BTreeMap::new();
        let now = self.node.now();
        let mut keys: BTreeMap<Blob, Vec<IndexedLine>> = BTreeMap::new();
        for (index, line) in lines.into_iter().enumerate() {
            let line = match line.expiry() {
                // What was there before must go, too.
                Ok(Some(at)) if at <= now => expired(line),
                Ok(_) => line,
                Err(error) => {
                    outcomes.insert(index, Err(error.into()));
                    continue;
                }
            };
            keys.entry(line.key.clone())
                .or_default()
                .push((index, line));
        }
        let keys = stream::iter(keys.into_values());
        let written = keys.map(|lines| self.write_key_lines(lines, request));
        let written: Vec<_> = written.buffer_unordered(CONCURRENT_KEYS).collect().await;
        outcomes.extend(written.into_iter().flatten());
        Ok(outcomes.into_values().collect())
    }

    /// Writes the lines of one key. Members and fields that follow each other are written together.
    async fn write_key_lines(
        &self,
        lines: Vec<IndexedLine>,
        request: &RequestContext<'_>,
    ) -> Vec<(usize, Result<(), Error>)> {
        let parts_max = self.topology.limits.parts_max;
        let mut outcomes = Vec::with_capacity(lines.len());
        for similar in lines.chunk_by(|(_, a), (_, b)| are_similar(a, b)) {
            for some in similar.chunks(parts_max) {
                let written = self.write_similar(some, request).await;
                outcomes.extend(some.iter().map(|(index, _)| (*index, written.clone())));
            }
        }
        outcomes
    }

    /// Writes lines that are [similar](are_similar).
    async fn write_similar(
        &self,
        lines: &[IndexedLine],
        request: &RequestContext<'_>,
    ) -> Result<(), Error> {
        let Some((_, line)) = lines.first() else {
            return Ok(());
        };
        let lines = lines.iter().map(|(_, line)| line);
        let key = &line.key.0;
        request.caller.check_key(key)?;
        let value = |line: &Line| line.value.clone().unwrap_or_default().0;
        let bytes = lines.clone().map(|line| value(line).len()).max();
        check_sizes(&self.topology.limits, key, bytes.unwrap_or(0))?;
        let member = |line: &Line| line.member.clone().unwrap_or_default().0;
        let field = |line: &Line| line.field.clone().unwrap_or_default().0;
        let write = |op| self.write_line(line, op, request);
        match (Content::of(line)?, &line.deleted) {
            (Content::Value, None) => {
                let context = self.context(key, request).await?;
                write(WriteOp::Put {
                    value: value(line),
                    context,
                })
                .await
            }
            (Content::Siblings(siblings), None) => {
                let mut context = self.context(key, request).await?;
                // The latest is written last.
                for Blob(value) in siblings.iter().rev().cloned() {
                    write(WriteOp::Put {
                        value,
                        context: context.take(),
                    })
                    .await?;
                }
                Ok(())
            }
            (Content::Value | Content::Siblings(_), Some(_)) => {
                write(WriteOp::Delete { context: None }).await
            }
            (Content::Counter(sum), None) => write(set_counter(Part::Counter, sum)?).await,
            (Content::Counter(_), Some(_)) => write(WriteOp::ResetCounter).await,
            (Content::Collection(collection), _) => write(WriteOp::Clear(collection)).await,
            (Content::Member, None) => {
                write(WriteOp::ChangeSet {
                    add: lines.map(member).collect(),
                    remove: Vec::new(),
                })
                .await
            }
            (Content::Member, Some(_)) => {
                write(WriteOp::ChangeSet {
                    add: Vec::new(),
                    remove: lines.map(member).collect(),
                })
                .await
            }
            (Content::Field, None) => {
                let put = lines.map(|line| (field(line), value(line))).collect();
                let (add, remove) = (Vec::new(), Vec::new());
                write(WriteOp::ChangeMap { put, add, remove }).await
            }
            (Content::FieldCounter(sum), None) => {
                let name = field(line);
                check_name(&self.topology.limits, &name)?;
                write(set_counter(Part::FieldCounter(name), sum)?).await
            }
            (Content::Field | Content::FieldCounter(_), Some(_)) => {
                // Only one of the two things that a field may have.
                let name = field(line);
                let part = if line.deleted == Some(Deleted::Counter) {
                    Part::FieldCounter(name)
                } else {
                    Part::Field(name)
                };
                write(WriteOp::Change(Box::new(KeyChange {
                    remove: vec![part],
                    ..KeyChange::default()
                })))
                .await
            }
        }
    }

    async fn write_line(
        &self,
        line: &Line,
        op: WriteOp,
        request: &RequestContext<'_>,
    ) -> Result<(), Error> {
        check_parts(&self.topology.limits, &op)?;
        let label = write_label(&op);
        let write = Write {
            expires: line.expiry()?,
            ..Write::new(line.key.0.clone(), op)
        };
        let operation = Operation::Write(Box::new(write));
        let outcome = self.call(label, operation, request).await;
        if matches!(outcome, Outcome::Written(_)) {
            return Ok(());
        }
        Err(self.error(&outcome, request))
    }

    /// What a write must replace in a `siblings` keyspace.
    async fn context(
        &self,
        key: &Bytes,
        request: &RequestContext<'_>,
    ) -> Result<Option<VersionVector>, Error> {
        if request.keyspace.merge != MergePolicy::Siblings {
            return Ok(None);
        }
        let request = RequestContext {
            consistency: Some(Consistency::Regional),
            ..request.clone()
        };
        let read = self.read_key(key.clone(), ReadWhat::Value, &request);
        let (Data::Value(value), _) = read.await? else {
            return Err(Error::wrong_answer());
        };
        Ok(value.context)
    }
}

/// What a line is about, in a keyspace that is not for Redis clients.
enum Content<'a> {
    Value,
    Siblings(&'a [Blob]),
    Counter(i128),
    Member,
    Field,
    FieldCounter(i128),
    /// The deletion of a whole set or map.
    Collection(Collection),
}

impl<'a> Content<'a> {
    fn of(line: &'a Line) -> Result<Self, Error> {
        let is_of_redis = line.database.is_some() || line.at.is_some() || line.id.is_some();
        if is_of_redis || line.score.is_some() {
            return Err(Error::new(
                ErrorKind::Unsupported,
                "this line is from a keyspace for Redis clients: write it to one with merge = \"redis\"",
            ));
        }
        let deletes = |what| line.deleted == Some(what);
        Ok(match line {
            Line {
                field: Some(_),
                counter: Some(sum),
                ..
            } => Self::FieldCounter(*sum),
            Line { field: Some(_), .. } if deletes(Deleted::Counter) => Self::FieldCounter(0),
            Line {
                field: Some(_),
                value: Some(_),
                ..
            } => Self::Field,
            Line { field: Some(_), .. } if deletes(Deleted::Value) => Self::Field,
            Line { field: Some(_), .. } => return Err(LineError::Unclear.into()),
            Line {
                member: Some(_),
                deleted: None | Some(Deleted::Member),
                ..
            } => Self::Member,
            Line {
                counter: Some(sum), ..
            } => Self::Counter(*sum),
            Line {
                siblings: Some(siblings),
                ..
            } => Self::Siblings(siblings),
            Line { value: Some(_), .. } => Self::Value,
            _ if deletes(Deleted::Counter) => Self::Counter(0),
            _ if deletes(Deleted::Value) => Self::Value,
            _ if deletes(Deleted::Set) => Self::Collection(Collection::Set),
            _ if deletes(Deleted::Map) => Self::Collection(Collection::Map),
            _ => return Err(LineError::Unclear.into()),
        })
    }
}

impl From<LineError> for Error {
    fn from(error: LineError) -> Self {
        Self::new(ErrorKind::Unsupported, error.to_string())
    }
}

/// Whether two lines of a key, one after the other, can be written together.
fn are_similar(a: &Line, b: &Line) -> bool {
    let is_member = |line: &Line| line.member.is_some() && line.score.is_none();
    let is_field = |line: &Line| line.field.is_some() && line.value.is_some();
    let are_alike = is_member(a) && is_member(b) || is_field(a) && is_field(b);
    are_alike && a.expires == b.expires && a.deleted == b.deleted
}

/// Resets a counter and adds to it in one write, so that a repetition does not count twice.
fn set_counter(counter: Part, sum: i128) -> Result<WriteOp, Error> {
    let sum = i64::try_from(sum).map_err(|_too_large| {
        let message = "the counter cannot be set at once: it exceeds a signed 64-bit integer";
        Error::new(ErrorKind::CounterRange, message)
    })?;
    Ok(WriteOp::Change(Box::new(KeyChange {
        remove: vec![counter.clone()],
        add: vec![(counter, sum)],
        ..KeyChange::default()
    })))
}

/// The deletion of what a line has, which has expired.
fn expired(line: Line) -> Line {
    let deleted = if line.member.is_some() {
        Deleted::Member
    } else {
        Deleted::Value
    };
    Line {
        expires: None,
        deleted: Some(deleted),
        ..line
    }
}
