//! Group commit across partitions: while one group of writes is being committed, new writes wait for the next. The busier a node is, the
//! more writes share log entries, messages and syncs.
//!
//! A strong partition takes part until its leader's own disk has the writes, so that the others do not wait for other regions.

use std::collections::BTreeSet;

use crate::{Duration, PartitionId, Time};

/// After this time the next group begins anyway, because a partition may have lost its quorum.
const WAIT_MAX: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct GroupCommit {
    started_at: Time,
    /// Partitions whose writes in the current group are not committed yet.
    uncommitted: BTreeSet<PartitionId>,
    /// Partitions with writes for the next group.
    waiting: BTreeSet<PartitionId>,
}

impl GroupCommit {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            started_at: now,
            uncommitted: BTreeSet::new(),
            waiting: BTreeSet::new(),
        }
    }

    /// Starts the next group commit, and returns the partitions that have waited for it. `None` if the current one is not over.
    pub(crate) fn begin(
        &mut self,
        now: Time,
        is_committing: impl Fn(&PartitionId) -> bool,
    ) -> Option<BTreeSet<PartitionId>> {
        self.uncommitted.retain(is_committing);
        let is_over = self.uncommitted.is_empty() || now.since(self.started_at) >= WAIT_MAX;
        is_over.then(|| {
            self.uncommitted.clear();
            self.started_at = now;
            std::mem::take(&mut self.waiting)
        })
    }

    /// A partition has proposed writes in the current group.
    pub(crate) fn on_proposed(&mut self, partition: PartitionId) {
        self.uncommitted.insert(partition);
    }

    /// A partition has writes for the next group.
    pub(crate) fn wait(&mut self, partition: PartitionId) {
        self.waiting.insert(partition);
    }
}
