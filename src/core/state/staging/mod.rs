//! Keeps batches of other regions out of sight until they add up to a state that has existed.
//!
//! A batch has the current versions of its records, which may come from later changes, or from those of another origin. It *needs* these
//! changes. If the region lacks any, the batch is *staged* in a [`Queue`]. A *frontier* through the queues is *closed* if it includes all that
//! its batches need. Such a frontier is *revealed*. A small one is merged by one command. A large one is sorted by keys, and then each request
//! waits until its own keys are merged.

mod buckets;
mod by_key;
mod incarnations;
mod invariants;
mod needs;
mod parts;
mod queues;
mod receive;
mod reveal;
mod rows;
mod scans;
mod sort;

use crate::PartitionId;

use super::Rules;
use super::merge::Merger;
use super::partition::PartitionData;

use rows::Rows;

pub(crate) use buckets::Reach;
pub use buckets::{Bucket, Unmerged};
pub(super) use incarnations::{learn_incarnations, merge_incarnations};
pub(crate) use needs::needs_of_repair;
pub(super) use parts::drop_overtaken_parts;
pub use queues::{Queue, Staging};
pub use receive::{Inbound, StagingLimits, StagingMode};
pub use reveal::Step;

/// Applies one [`Command::Receive`](crate::Command::Receive): it decides when batches are merged, and a [`Merger`] merges them.
pub(super) struct Receiver<'a> {
    partition: PartitionId,
    data: &'a mut PartitionData,
    rules: &'a Rules,
    limits: StagingLimits,
}

impl<'a> Receiver<'a> {
    pub(super) fn new(
        data: &'a mut PartitionData,
        rules: &'a Rules,
        limits: StagingLimits,
    ) -> Self {
        Self {
            partition: data.id(),
            data,
            rules,
            limits,
        }
    }

    fn staging(&self) -> &Staging {
        &self.data.state().staging
    }

    fn rows(&self) -> Rows {
        self.staging().rows(self.partition)
    }

    fn merger(&mut self) -> Merger<'_> {
        Merger::new(self.data, self.rules).with_filling(self.limits.mode.is_filling)
    }
}
