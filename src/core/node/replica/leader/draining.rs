//! Lets the writes at `all_regions` end before a planned transfer of the leadership.
//!
//! Such a write commits here, and then waits until the other regions report that they have it. Only the leader gets those reports, so
//! a leader that steps down must answer it with UNKNOWN. That is right after a fault, but not when leaders only gather or spread.

use crate::node::requests::Pending;
use crate::node::services::StepContext;
use crate::request::Consistency;

use super::Leading;

/// New writes are held back only while the earlier ones have used less than one of so many parts of their timeouts. So a held write
/// keeps enough time for its own wait.
const TIMEOUT_PARTS: u32 = 4;

impl Leading<'_> {
    /// Whether a transfer would leave a write without an outcome.
    pub(crate) fn has_writes_for_regions(&self, step: &StepContext<'_>) -> bool {
        self.writes_for_regions(step).next().is_some()
    }

    /// Accepts no new writes at `all_regions` until the next tick. Their nodes send them again, and other requests go on.
    ///
    /// Returns `false`, and does nothing, while another region is too slow for that.
    pub(crate) fn drain(&mut self, step: &StepContext<'_>) -> bool {
        let is_young = |write: &Pending| {
            let timeout = write.timeout_at.since(write.arrived);
            step.clocks.time.since(write.arrived) < timeout / TIMEOUT_PARTS
        };

        let are_quick = self.writes_for_regions(step).all(is_young);
        self.leader.is_draining = are_quick;
        are_quick
    }

    /// The writes that wait for other regions, or will once they commit. Queued writes do not count: a successor would get them.
    fn writes_for_regions<'a>(
        &'a self,
        step: &'a StepContext<'_>,
    ) -> impl Iterator<Item = &'a Pending> {
        let committed = self.leader.region_waits.committed_writes();
        let proposed = self.proposed.tickets();
        let waiting = proposed.filter(|it| self.awaits_regions(step.request(*it), step));

        committed.chain(waiting).map(|it| step.request(it))
    }

    /// Whether a request is a write that is answered only when other regions have it.
    pub(super) fn awaits_regions(&self, pending: &Pending, step: &StepContext<'_>) -> bool {
        let replicator = self.leader.replicator.as_ref();

        pending.is_write()
            && step.layout().consistency(&pending.request) == Consistency::AllRegions
            && replicator.is_some_and(|it| it.regions().next().is_some())
    }
}
