//! Writes are proposed in rounds: while one round is being committed, new writes wait for the next. The busier a node is, the more
//! writes share log entries, messages and syncs.
//!
//! A strong partition takes part until its leader's own disk has the writes, so that the others do not wait for other regions.

use std::collections::BTreeSet;

use crate::{Duration, PartitionId, Time};

/// After this time the next round begins anyway, because a partition may have lost its quorum.
const ROUND_MAX: Duration = Duration::from_millis(10);

/// See the module.
#[derive(Debug)]
pub(super) struct WriteRounds {
    started_at: Time,
    /// Partitions whose writes of this round are not committed yet.
    uncommitted: BTreeSet<PartitionId>,
    /// Partitions with writes for the next round.
    waiting: BTreeSet<PartitionId>,
}

impl WriteRounds {
    pub(super) fn new(now: Time) -> Self {
        Self {
            started_at: now,
            uncommitted: BTreeSet::new(),
            waiting: BTreeSet::new(),
        }
    }

    /// Begins the next round if this one is over. Returns the partitions that have waited for it, or `None` if it is not.
    pub(super) fn begin(
        &mut self,
        now: Time,
        is_committing: impl Fn(&PartitionId) -> bool,
    ) -> Option<BTreeSet<PartitionId>> {
        self.uncommitted.retain(is_committing);
        let is_over = self.uncommitted.is_empty() || now.since(self.started_at) >= ROUND_MAX;
        is_over.then(|| {
            self.uncommitted.clear();
            self.started_at = now;
            std::mem::take(&mut self.waiting)
        })
    }

    /// A partition has proposed writes in this round.
    pub(super) fn on_proposed(&mut self, partition: PartitionId) {
        self.uncommitted.insert(partition);
    }

    /// A partition has writes for the next round.
    pub(super) fn wait(&mut self, partition: PartitionId) {
        self.waiting.insert(partition);
    }
}
