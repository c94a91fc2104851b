//! Stores and reads the [redo log](crate::tables::RedoEntry). Its entries are stored as responses, so sweeps delete them in the same way.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::state::{State, StateMachine, names};
use crate::store::{ColumnFamily, Store, StoreError, load, save};
use crate::tables::{Effect, LocalKey, RedoEntry, RedoPosition, RedoQuery, RedoTail};
use crate::{Dot, Feature, KeyspaceKind, PartitionId, Read, Timestamp, Wall};

use super::{local, open_transactions};

/// How long an entry is kept, in microseconds. A reader needs it for one page of the feed, and begins the page again if it is gone.
const KEPT_MICROS: u64 = 30_000_000;
/// The most bytes in an answer, which must fit into a message.
const TAIL_BYTES_MAX: usize = 64 << 20;
/// The most bytes in a partition's log. That is more than in an answer, which leaves out the writes that its reader has.
const LOG_BYTES_MAX: u64 = 128 << 20;

/// A place between two entries: how many entries and bytes the log has ever had before it.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Offset {
    number: u64,
    bytes: u64,
}

/// The bounds of the log. Sweeps do not move its start, so the first entries may be gone.
#[derive(Default, Serialize, Deserialize)]
struct Extent {
    start: Offset,
    end: Offset,
}

#[derive(Serialize, Deserialize)]
struct StoredEntry {
    offset: Offset,
    until: Wall,
    entry: RedoEntry,
}

impl StateMachine {
    /// Adds the items of a write to the redo log, if it has an [`Effect::Redo`].
    pub(in crate::state) fn append_redo(
        &mut self,
        effects: &[Effect],
        dot: Option<Dot>,
        timestamp: Timestamp,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let marker = effects.iter().find(|it| matches!(it, Effect::Redo(_)));
        let Some(&Effect::Redo(id)) = marker else {
            return Ok(());
        };
        let writes = Vec::from_iter(effects.iter().filter_map(Effect::item_write));

        let mut extent = load_extent(self.partition, store)?;
        let offset = extent.end;

        // Without a place, a growth would copy the entry to all children. None of them reads it.
        let first = writes.first();
        let place = first.map_or(0, |(item, _)| KeyspaceKind::Tables.place(&item.key));
        let key = entry_key(self.partition, offset.number);
        let until = Wall(timestamp.micros.saturating_add(KEPT_MICROS));
        self.index_response(until, key, Some(place), store);

        let name = names::idempotency(self.partition, key);
        let entry = RedoEntry { id, dot, writes };
        extent.end.number += 1;
        extent.end.bytes += entry.size() as u64;
        save(
            store,
            ColumnFamily::Meta,
            name,
            &StoredEntry {
                offset,
                until,
                entry,
            },
        );

        self.truncate_redo(&mut extent, store)?;
        save(
            store,
            ColumnFamily::Meta,
            names::redo_extent(self.partition),
            &extent,
        );
        Ok(())
    }

    /// Deletes the oldest entries before their time, until the log is within its limit.
    fn truncate_redo(
        &mut self,
        extent: &mut Extent,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        while extent.end.bytes - extent.start.bytes > LOG_BYTES_MAX {
            let Some(oldest) = load_entry(self.partition, extent.start.number, store)? else {
                extent.start = first_unswept(self.partition, extent, store)?;
                continue;
            };

            let key = entry_key(self.partition, extent.start.number);
            let expiry = names::idempotency_expires(self.partition, oldest.until, key);
            self.garbage.responses.remove(expiry, store);
            store.set(
                ColumnFamily::Meta,
                names::idempotency(self.partition, key),
                None,
            );

            extent.start.number += 1;
            extent.start.bytes += oldest.entry.size() as u64;
        }
        Ok(())
    }
}

/// Answers [`TableRead::Redo`](crate::tables::TableRead::Redo).
pub(super) fn tail(
    partition: PartitionId,
    query: Option<&RedoQuery>,
    store: &dyn Read,
) -> Result<Option<RedoTail>, StoreError> {
    let state = State::load(partition, store)?;
    let end = RedoPosition {
        origin: state.origin,
        number: load_extent(partition, store)?.end.number,
    };
    let from = query.map_or(end, |query| query.from);
    if !Feature::RedoLog.is_in(state.cluster_version)
        || from.origin != end.origin
        || from.number > end.number
    {
        return Ok(None);
    }

    let mut tail = RedoTail {
        entries: Vec::new(),
        end,
        open: Vec::new(),
    };
    for id in open_transactions(partition, store)?.into_keys() {
        let row = local(partition, &LocalKey::Transaction(id), store)?;
        tail.open.extend(row);
    }

    let mut bytes = tail.size();
    for number in from.number..end.number {
        let Some(StoredEntry { mut entry, .. }) = load_entry(partition, number, store)? else {
            return Ok(None);
        };
        if let Some((query, dot)) = query.zip(entry.dot)
            && query.known.covers(dot)
        {
            entry.writes.clear();
        }

        bytes += entry.size();
        if bytes > TAIL_BYTES_MAX {
            break;
        }
        tail.entries.push(entry);
    }
    Ok((bytes <= TAIL_BYTES_MAX).then_some(tail))
}

/// Finds the oldest entry by bisection, because sweeps may have deleted very many.
fn first_unswept(
    partition: PartitionId,
    extent: &Extent,
    store: &dyn Read,
) -> Result<Offset, StoreError> {
    let mut low = extent.start.number;
    let mut first = extent.end;
    while low < first.number {
        let middle = low.midpoint(first.number);
        match load_entry(partition, middle, store)? {
            Some(found) => first = found.offset,
            None => low = middle + 1,
        }
    }
    Ok(first)
}

fn load_extent(partition: PartitionId, store: &dyn Read) -> Result<Extent, StoreError> {
    let stored = load(store, ColumnFamily::Meta, &names::redo_extent(partition))?;
    Ok(stored.unwrap_or_default())
}

fn load_entry(
    partition: PartitionId,
    number: u64,
    store: &dyn Read,
) -> Result<Option<StoredEntry>, StoreError> {
    let name = names::idempotency(partition, entry_key(partition, number));
    load(store, ColumnFamily::Meta, &name)
}

/// The idempotency key of an entry. It depends on the partition, so that a child does not take its parent's entries for its own.
fn entry_key(partition: PartitionId, number: u64) -> u128 {
    xxh3_128(&names::redo_extent(partition)).wrapping_add(number.into())
}
