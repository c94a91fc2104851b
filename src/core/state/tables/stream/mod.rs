//! Writes the [streams](crate::model::tables::StreamRecord) of tables. Every replica appends the same records as it stores items.

mod images;
mod read;
mod shards;

use bytes::Bytes;

use crate::model::store::{ColumnFamily, Store, StoreError, load, save};
use crate::model::tables::{
    ItemKey, Shard, StreamEvent, StreamId, StreamRecord, StreamSpec, StreamView,
};
use crate::state::migrate::Rule;
use crate::state::names;
use crate::{PartitionId, Read, Record, RecordKey, Wall};

use super::bounded_log::{BoundedLog, Entry};
use super::{Tables, live};

pub(in crate::state) use images::find_images;
pub use images::{Image, ImageCursor, ImagePage};
pub(super) use read::answer;
pub(in crate::state) use shards::all_shards;

/// How long a record is kept, in microseconds: a day, and five minutes by which the partition's time may be behind.
const KEPT_MICROS: u64 = (24 * 60 + 5) * 60_000_000;
/// What a record counts beside its key and images.
const RECORD_BYTES: usize = 100;

/// A shard that drops younger records leaves its readers too little time. That is reported for ten minutes.
const SHORT_MICROS: u64 = 60 * 60_000_000;
const REPORTED_MICROS: u64 = 10 * 60_000_000;

/// A stream whose full shard has dropped a young record. It is only kept in memory, for a warning.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShortStream {
    /// The name of its table.
    pub table: String,
    /// When the warning ends.
    pub reported_until: Wall,
}

/// Returns a test whether a stored response is the record of a stream.
pub(super) fn record_keys(
    partition: PartitionId,
    store: &impl Read,
) -> Result<impl Fn(u128) -> bool, StoreError> {
    let shards = all_shards(partition, store)?;
    let logs = Vec::from_iter(shards.iter().map(|it| log_of(partition, it)));

    Ok(move |key| logs.iter().any(|log| log.has_key(key)))
}

impl Entry for StreamRecord {
    fn bytes(&self) -> usize {
        let images = self.old.iter().chain(&self.new).map(Bytes::len);
        RECORD_BYTES + self.key.partition.len() + self.key.sort.len() + images.sum::<usize>()
    }
}

impl Tables<'_> {
    /// Adds the change of an item's record to the stream of its table, if clients can see a difference.
    pub(super) fn append_to_stream(
        &mut self,
        spec: &StreamSpec,
        key: &RecordKey,
        [before, after]: [Option<&Record>; 2],
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let Some((table, _, key)) = ItemKey::of_record(key) else {
            return Ok(());
        };

        let now = self.stream_time(store)?;
        let Some(mut record) = record_of(key, [before, after], spec.view, now) else {
            return Ok(());
        };

        let stream = StreamId {
            table: table.to_owned(),
            created: spec.created,
        };
        let name = names::shard(self.partition, &stream, self.own_shard());
        let Some(mut shard) = load::<Shard>(store, ColumnFamily::Meta, &name)? else {
            return Ok(());
        };
        keep_from(now, &mut shard);
        if Rule::StreamTimes.is_in(self.data.state().cluster_version) {
            // A change of another region may be older than the record before it.
            keep_from(record.at, &mut shard);
            record.at = Wall(shard.kept_until.0 - KEPT_MICROS);
        }

        // After the limit was lowered, the shard shrinks record by record, so that no write takes long.
        let shrunk = shard.extent.bytes().saturating_sub(record.bytes() as u64);
        let place = shard.id.holder(PartitionId::COUNT_MAX);
        let mut log = log_of(self.partition, &shard);
        log.append(record, shard.kept_until, place, self, store);
        let trimmed = log.trim(spec.bytes_max.max(shrunk), self, store)?;

        let is_young = |it: &StreamRecord| now.0.saturating_sub(it.at.0) < SHORT_MICROS;
        if trimmed.last().is_some_and(is_young) {
            self.data.tables_mut().short_stream = Some(ShortStream {
                table: stream.table,
                reported_until: Wall(now.0.saturating_add(REPORTED_MICROS)),
            });
        }

        shard.extent = log.extent;
        save(store, ColumnFamily::Meta, name, &shard);
        Ok(())
    }

    /// About the present time. Timestamps alone would not do: after a long cut, those of the merged changes are old.
    fn stream_time(&self, store: &impl Read) -> Result<Wall, StoreError> {
        let noted: Option<Wall> = load(store, ColumnFamily::Meta, &names::time(self.partition))?;
        let closed = Wall(self.data.state().closed_timestamp.micros);
        Ok(closed.max(noted.unwrap_or_default()))
    }
}

/// Records expire in their order, even if a clock goes back.
fn keep_from(now: Wall, shard: &mut Shard) {
    let until = Wall(now.0.saturating_add(KEPT_MICROS));
    shard.kept_until = shard.kept_until.max(until);
}

/// The name of the log does not depend on the partition, because a child takes it over.
fn log_of(partition: PartitionId, shard: &Shard) -> BoundedLog<StreamRecord> {
    let name = names::shard_suffix(&shard.stream, shard.id);
    BoundedLog::new(partition, &name, shard.extent)
}

/// `None` if the item is the same as before.
fn record_of(
    key: ItemKey,
    [before, after]: [Option<&Record>; 2],
    view: StreamView,
    now: Wall,
) -> Option<StreamRecord> {
    let old = before.and_then(live).map(|(item, _)| item);
    let new = after.and_then(live).map(|(item, _)| item);
    let event = match (old, new) {
        _ if old == new => return None,
        (None, _) => StreamEvent::Insert,
        (Some(_), Some(_)) => StreamEvent::Modify,
        (Some(_), None) if matches!(after, Some(Record::Expired(_))) => StreamEvent::Expire,
        (Some(_), None) => StreamEvent::Remove,
    };

    let at = match after {
        Some(Record::Latest(version)) => Wall(version.timestamp.micros),
        Some(_) | None => now,
    };
    let has_old = matches!(view, StreamView::OldImage | StreamView::NewAndOldImages);
    let has_new = matches!(view, StreamView::NewImage | StreamView::NewAndOldImages);
    Some(StreamRecord {
        event,
        at,
        key,
        old: old.filter(|_| has_old).cloned(),
        new: new.filter(|_| has_new).cloned(),
    })
}
