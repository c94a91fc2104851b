//! Stores and reads the [redo log](crate::model::tables::RedoEntry).

use crate::model::store::{ColumnFamily, Store, StoreError, save};
use crate::model::tables::{Effect, LocalKey, RedoEntry, RedoPosition, RedoQuery, RedoTail};
use crate::state::{State, names};
use crate::{Dot, KeyspaceKind, PartitionId, Read, Timestamp, Wall};

use super::bounded_log::{BoundedLog, Entry};
use super::{Tables, local, open_transactions};

/// How long an entry is kept, in microseconds. A reader needs it for one page of the feed, and begins the page again if it is gone.
const KEPT_MICROS: u64 = 30_000_000;
/// The most bytes in an answer, which must fit into a message.
const TAIL_BYTES_MAX: usize = 64 << 20;
/// The most bytes in a partition's log. That is more than in an answer, which leaves out the writes that its reader has.
const LOG_BYTES_MAX: u64 = 128 << 20;

impl Entry for RedoEntry {
    fn bytes(&self) -> usize {
        self.size()
    }
}

impl Tables<'_> {
    /// Adds the items of a write to the redo log, if it has an [`Effect::Redo`].
    pub(super) fn append_redo(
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

        // Without a place, a growth would copy the entry to all children. None of them reads it.
        let first = writes.first();
        let place = first.map_or(0, |(item, _)| KeyspaceKind::Tables.place(&item.key));
        let until = Wall(timestamp.micros.saturating_add(KEPT_MICROS));

        let name = names::redo_extent(self.partition);
        let mut log = BoundedLog::open(self.partition, &name, store)?;
        log.append(RedoEntry { id, dot, writes }, until, place, self, store);
        log.trim(LOG_BYTES_MAX, self, store)?;

        save(store, ColumnFamily::Meta, name, &log.extent);
        Ok(())
    }
}

/// Answers [`TableRead::Redo`](crate::model::tables::TableRead::Redo).
pub(super) fn tail(
    partition: PartitionId,
    query: Option<&RedoQuery>,
    store: &dyn Read,
) -> Result<Option<RedoTail>, StoreError> {
    let state = State::load(partition, store)?;
    let log = BoundedLog::<RedoEntry>::open(partition, &names::redo_extent(partition), store)?;
    let end = RedoPosition {
        origin: state.origin,
        number: log.extent.end.number,
    };
    let from = query.map_or(end, |query| query.from);
    if from.origin != end.origin || from.number > end.number {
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
        let Some(mut entry) = log.get(number, store)? else {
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
