//! Lets the writes at `all_regions` end before a planned transfer of the leadership.
//!
//! Such a write commits here, and then waits until the other regions report that they have it. Only the leader gets those reports, so
//! a leader that steps down must answer it with UNKNOWN. That is right after a fault, but not when leaders only gather or spread.

use crate::node::requests::Pending;
use crate::node::services::StepContext;
use crate::request::Consistency;

use super::Leading;

impl Leading<'_> {
    /// Whether a transfer would leave a write without an outcome. Queued writes do not count: the successor gets them.
    pub(crate) fn has_writes_for_regions(&self, step: &StepContext<'_>) -> bool {
        let mut proposed = self.proposed.tickets().map(|it| step.request(it));

        self.leader.region_waits.has_committed_writes()
            || proposed.any(|pending| self.awaits_regions(pending, step))
    }

    /// Accepts no new writes at `all_regions` until the next tick. Their nodes send them again, and other requests go on.
    pub(crate) fn drain(&mut self) {
        self.leader.is_draining = true;
    }

    /// Whether a request is a write that is answered only when other regions have it.
    pub(super) fn awaits_regions(&self, pending: &Pending, step: &StepContext<'_>) -> bool {
        let replicator = self.leader.replicator.as_ref();

        pending.is_write()
            && step.layout().consistency(&pending.request) == Consistency::AllRegions
            && replicator.is_some_and(|it| it.regions().next().is_some())
    }
}
