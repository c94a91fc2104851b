//! A parent's list of the rows that change while it is copied. The change log would lack sweeps, repairs and responses.

use serde::{Deserialize, Serialize};

use crate::model::store::{ColumnFamily, Store, StoreError, load, save};
use crate::state::names;
use crate::{PartitionId, Read, RecordKey, Wall};

/// The most entries that one command deletes. There is one command for each page.
pub(super) const TRUNCATED_MAX: u64 = 8_192;

/// The extent of a journal. Its entries are numbered without gaps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Journal {
    /// The epoch of the last command, so that a leader with an old layout cannot stop the journal.
    epoch: u64,
    pub(super) is_recording: bool,
    /// The last entry that was deleted.
    pub(super) start: u64,
    /// The last entry.
    pub(super) end: u64,
}

/// An entry of the journal.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::state) enum RowKey {
    Record(RecordKey),
    /// The time until which a response is kept, and its idempotency key.
    Response(Wall, u128),
}

impl Journal {
    pub(in crate::state) fn load(
        partition: PartitionId,
        store: &impl Read,
    ) -> Result<Self, StoreError> {
        Ok(load(store, ColumnFamily::Meta, &names::journal(partition))?.unwrap_or_default())
    }

    /// Applies [`Command::Journal`](crate::Command::Journal).
    pub(in crate::state) fn keep(
        &mut self,
        partition: PartitionId,
        epoch: u64,
        after: Option<u64>,
        store: &mut impl Store,
    ) {
        if epoch < self.epoch {
            return;
        }
        (self.epoch, self.is_recording) = (epoch, after.is_some());
        let upto = after
            .unwrap_or(u64::MAX)
            .min(self.end)
            .min(self.start + TRUNCATED_MAX);
        while self.start < upto {
            self.start += 1;
            store.set(
                ColumnFamily::Meta,
                names::journal_entry(partition, self.start),
                None,
            );
        }
        save(store, ColumnFamily::Meta, names::journal(partition), self);
    }

    /// Notes that a row has changed, if the partition is being copied.
    pub(in crate::state) fn add(
        &mut self,
        partition: PartitionId,
        row: impl FnOnce() -> RowKey,
        store: &mut impl Store,
    ) {
        if self.is_recording {
            self.end += 1;
            save(
                store,
                ColumnFamily::Meta,
                names::journal_entry(partition, self.end),
                &row(),
            );
        }
    }

    pub(in crate::state) fn save(&self, partition: PartitionId, store: &mut impl Store) {
        if self.is_recording {
            save(store, ColumnFamily::Meta, names::journal(partition), self);
        }
    }

    pub(crate) fn epoch(self) -> u64 {
        self.epoch
    }

    /// Whether it records, or has entries.
    pub fn is_used(self) -> bool {
        self.is_recording || self.start < self.end
    }
}
