//! A parent's list of the rows that change while it is copied. The change log would lack sweeps, repairs and responses.

use serde::{Deserialize, Serialize};

use crate::model::store::{ColumnFamily, Store, StoreError, load, save};
use crate::state::{StateMachine, names};
use crate::{PartitionId, Read, RecordKey, Wall};

/// The most entries that one command deletes. There is one command for each page.
pub(super) const TRUNCATED_MAX: u64 = 8_192;

/// The extent of a journal. Its entries are numbered without gaps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Journal {
    /// The epoch of the last command, so that a leader with an old layout cannot stop the journal.
    pub(crate) epoch: u64,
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

    /// Whether it records, or has entries.
    pub fn is_used(self) -> bool {
        self.is_recording || self.start < self.end
    }
}

impl StateMachine {
    /// The extent of the journal.
    pub fn journal(&self) -> Journal {
        self.journal
    }

    /// Applies [`Command::Journal`](crate::Command::Journal).
    pub(in crate::state) fn keep_journal(
        &mut self,
        epoch: u64,
        after: Option<u64>,
        store: &mut impl Store,
    ) {
        let journal = &mut self.journal;
        if epoch < journal.epoch {
            return;
        }
        (journal.epoch, journal.is_recording) = (epoch, after.is_some());
        let upto = after
            .unwrap_or(u64::MAX)
            .min(journal.end)
            .min(journal.start + TRUNCATED_MAX);
        while journal.start < upto {
            journal.start += 1;
            store.set(
                ColumnFamily::Meta,
                names::journal_entry(self.partition, journal.start),
                None,
            );
        }
        save(
            store,
            ColumnFamily::Meta,
            names::journal(self.partition),
            journal,
        );
    }

    /// Notes that a row has changed, if the partition is being copied.
    pub(in crate::state) fn add_to_journal(
        &mut self,
        row: impl FnOnce() -> RowKey,
        store: &mut impl Store,
    ) {
        if self.journal.is_recording {
            self.journal.end += 1;
            save(
                store,
                ColumnFamily::Meta,
                names::journal_entry(self.partition, self.journal.end),
                &row(),
            );
        }
    }

    pub(in crate::state) fn save_journal(&self, store: &mut impl Store) {
        if self.journal.is_recording {
            save(
                store,
                ColumnFamily::Meta,
                names::journal(self.partition),
                &self.journal,
            );
        }
    }
}
