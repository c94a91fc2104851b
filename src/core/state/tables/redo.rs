//! Stores and reads the [redo log](crate::tables::RedoEntry). Its entries are stored as responses, so sweeps delete them in the same way.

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

        let number = length(self.partition, store)?;
        let name = names::redo_length(self.partition);
        save(store, ColumnFamily::Meta, name, &(number + 1));

        // Without a place, a growth would copy the entry to all children. None of them reads it.
        let first = writes.first();
        let place = first.map_or(0, |(item, _)| KeyspaceKind::Tables.place(&item.key));
        let key = entry_key(self.partition, number);
        let until = Wall(timestamp.micros.saturating_add(KEPT_MICROS));
        self.index_response(until, key, Some(place), store);

        let name = names::idempotency(self.partition, key);
        let entry = RedoEntry { id, dot, writes };
        save(store, ColumnFamily::Meta, name, &entry);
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
        number: length(partition, store)?,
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
        let name = names::idempotency(partition, entry_key(partition, number));
        let entry: Option<RedoEntry> = load(store, ColumnFamily::Meta, &name)?;
        let Some(mut entry) = entry else {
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

fn length(partition: PartitionId, store: &dyn Read) -> Result<u64, StoreError> {
    let stored = load(store, ColumnFamily::Meta, &names::redo_length(partition))?;
    Ok(stored.unwrap_or(0))
}

/// The idempotency key of an entry. It depends on the partition, so that a child does not take its parent's entries for its own.
fn entry_key(partition: PartitionId, number: u64) -> u128 {
    xxh3_128(&names::redo_length(partition)).wrapping_add(number.into())
}
