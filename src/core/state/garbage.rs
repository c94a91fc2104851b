//! The indexes of what may be deleted later.

use crate::model::store::{Span, StoreError};
use crate::{PartitionId, Read, Wall};

use super::index::Index;
use super::names;

/// How many cleared collections are indexed in memory. They are ordered by hash, so a search must pass over deleted entries.
const CLEARED_IN_MEMORY: usize = 4_096;
/// How many responses and deadlines are indexed in memory. Each write may remove the oldest one, and must not cost a search.
const TIMED_IN_MEMORY: usize = 128;

#[derive(Clone, Debug)]
pub(super) struct GarbageIndexes {
    /// Records with garbage.
    pub(super) records: Index,
    /// Cleared collections that may still have members.
    pub(super) cleared: Index,
    /// Responses to writes with idempotency keys.
    pub(super) responses: Index,
    /// Redis keys and items that expire.
    pub(super) deadlines: Index,
    /// Tables that are being rebuilt or purged.
    pub(super) tables: Index,
}

impl GarbageIndexes {
    pub(super) fn load(partition: PartitionId, store: &impl Read) -> Result<Self, StoreError> {
        let [records, responses, deadlines] = names::timed_indexes(partition);
        Ok(Self {
            records: Index::load(records, 1, store)?,
            cleared: Index::load(names::all_cleared(partition), CLEARED_IN_MEMORY, store)?,
            responses: Index::load(responses, TIMED_IN_MEMORY, store)?,
            deadlines: Index::load(deadlines, TIMED_IN_MEMORY, store)?,
            tables: Index::load(
                Span::prefix(&names::unfinished_table(partition, &[])),
                1,
                store,
            )?,
        })
    }

    /// Finds the first entries again, if they were removed.
    pub(super) fn refill(&mut self, store: &impl Read) -> Result<(), StoreError> {
        self.records.refill(store)?;
        self.cleared.refill(store)?;
        self.responses.refill(store)?;
        self.tables.refill(store)?;
        self.deadlines.refill(store)
    }

    /// When [`Command::Sweep`](super::Command::Sweep) has something to do: once
    /// [`Coverage::collected_at`](crate::Coverage) has reached this time. `None` if there is no garbage. Cleared collections, tables, and
    /// responses up to `responses_until`, are due now.
    pub(super) fn due_at(&self, responses_until: Wall) -> Option<Wall> {
        let record = self.records.first().map(names::time_of);
        let cleared = self
            .cleared
            .first()
            .or(self.tables.first())
            .map(|_| Wall(0));
        let response = self.responses.first().map(names::time_of);
        let response = response.map(|at| if at <= responses_until { Wall(0) } else { at });
        [record, cleared, response].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::Bytes;

    use super::*;
    use crate::{ColumnFamily, KeyspaceId, Memory, Order, Visit};

    struct CountedScans<'a>(&'a Memory, &'a Cell<usize>);

    impl Read for CountedScans<'_> {
        fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.0.get(space, name)
        }

        fn scan(
            &self,
            space: ColumnFamily,
            span: &Span,
            order: Order,
            visit: Visit<'_>,
        ) -> Result<(), StoreError> {
            self.1.set(self.1.get() + 1);
            self.0.scan(space, span, order, visit)
        }
    }

    #[test]
    fn writes_that_each_remove_the_oldest_entry_seldom_search_the_store() {
        let partition = PartitionId {
            keyspace: KeyspaceId(1),
            index: 0,
        };
        let response = |at| names::idempotency_expires(partition, Wall(at), 7);
        let deadline = |at| names::deadline(partition, Wall(at), b"key");

        let mut store = Memory::default();
        let mut indexes = GarbageIndexes::load(partition, &store).unwrap();
        let scans = Cell::new(0);
        for at in 0..2_000_u64 {
            indexes.responses.add(response(at), &mut store);
            indexes.deadlines.add(deadline(at), &mut store);

            if let Some(oldest) = at.checked_sub(1_000) {
                indexes.responses.remove(response(oldest), &mut store);
                indexes.deadlines.remove(deadline(oldest), &mut store);
            }
            indexes.refill(&CountedScans(&store, &scans)).unwrap();
        }
        assert!(scans.get() < 20, "{scans:?}");
    }
}
