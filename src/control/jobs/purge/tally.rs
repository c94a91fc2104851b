//! Adds up the progress of the partitions in the first stage of a purge.

use std::collections::BTreeMap;
use std::sync::Mutex;

use sterna_core::PartitionId;

use crate::state::lock;
use crate::wait::Wait;

/// How many percent each partition has done, and what it waits for.
#[derive(Debug, Default)]
pub(super) struct Tally(Mutex<BTreeMap<PartitionId, (u64, Vec<Wait>)>>);

impl Tally {
    pub(super) fn note(&self, partition: PartitionId, percent: u64, waits: Vec<Wait>) {
        lock(&self.0).insert(partition, (percent, waits));
    }

    /// Forgets the partitions for which `is_wanted` is false.
    pub(super) fn retain(&self, is_wanted: impl Fn(PartitionId) -> bool) {
        lock(&self.0).retain(|partition, _| is_wanted(*partition));
    }

    /// The mean of the percents, and all waits.
    pub(super) fn sum(&self) -> (u64, Vec<Wait>) {
        let partitions = lock(&self.0);
        let sum: u64 = partitions.values().map(|(percent, _)| percent).sum();
        let waits = partitions.values().flat_map(|(_, waits)| waits).cloned();

        (sum / partitions.len().max(1) as u64, waits.collect())
    }
}
