//! Follows each acknowledged write until the other regions have applied it. That gives the true lag and backlog.

use std::collections::{BTreeMap, VecDeque};

use sterna_core::{Dot, KeyspaceId, PartitionId, RegionId};

/// An acknowledged write.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub(super) dot: Dot,
    pub(super) acknowledged_at: u64,
    /// Of its key and its value.
    pub(super) bytes: u64,
}

/// The writes of other regions that one region has, and those that it lacks.
#[derive(Default)]
pub(super) struct Ledger {
    /// By partition and writing region, the oldest first.
    missing: BTreeMap<(PartitionId, RegionId), VecDeque<Entry>>,
    arrived_bytes: BTreeMap<KeyspaceId, u64>,
    worst_lags: BTreeMap<KeyspaceId, u64>,
}

impl Ledger {
    pub(super) fn add(&mut self, partition: PartitionId, entry: Entry) {
        let missing = self.missing.entry((partition, entry.dot.origin.region));
        missing.or_default().push_back(entry);
    }

    /// Removes the writes that have arrived.
    pub(super) fn update(&mut self, now: u64, is_applied: impl Fn(PartitionId, Dot) -> bool) {
        for (&(partition, _), entries) in &mut self.missing {
            while let Some(oldest) = entries.front() {
                let worst = self.worst_lags.entry(partition.keyspace).or_default();
                *worst = (now - oldest.acknowledged_at).max(*worst);
                if !is_applied(partition, oldest.dot) {
                    break;
                }

                *self.arrived_bytes.entry(partition.keyspace).or_default() += oldest.bytes;
                entries.pop_front();
            }
        }
    }

    /// The age of the oldest write that is missing. `None` if none is.
    pub(super) fn lag(&self, now: u64) -> Option<u64> {
        let oldest = self.missing.values().filter_map(VecDeque::front);
        oldest.map(|entry| now - entry.acknowledged_at).max()
    }

    /// The greatest lag that a keyspace has had.
    pub(super) fn worst_lag(&self, keyspace: KeyspaceId) -> u64 {
        self.worst_lags.get(&keyspace).copied().unwrap_or(0)
    }

    pub(super) fn missing_bytes(&self) -> u64 {
        self.missing
            .values()
            .flatten()
            .map(|entry| entry.bytes)
            .sum()
    }

    pub(super) fn arrived_bytes(&self, keyspace: KeyspaceId) -> u64 {
        self.arrived_bytes.get(&keyspace).copied().unwrap_or(0)
    }
}
