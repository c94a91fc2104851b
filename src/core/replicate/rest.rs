//! An idle partition *rests* between two statuses. With thousands of partitions, their ticks would take a whole processor.

use sterna_consensus::LogIndex;

use crate::{Duration, Time};

use super::{LocalState, Replicator};

/// A partition is idle when it has applied nothing for this long.
const IDLE_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Rest {
    applied: LogIndex,
    applied_at: Time,
    until: Time,
}

impl Rest {
    pub(super) fn end(&mut self) {
        self.until = Time(0);
    }
}

impl Replicator {
    /// Whether ticks may skip [`Replicator::on_state`]. That delays its timers by one idle status at most.
    pub(crate) fn is_resting(&self, now: Time) -> bool {
        now < self.rest.until
    }

    /// Rests until the next status, if all regions have the same data. A message or an applied entry ends the rest.
    pub(super) fn rest_if_idle(&mut self, now: Time, local: &LocalState<'_>) {
        let state = local.state;
        if self.rest.applied != state.last_applied.index {
            self.rest.applied = state.last_applied.index;
            self.rest.applied_at = now;
        }

        let is_busy = now.since(self.rest.applied_at) < IDLE_AFTER
            || state.staging.has_work()
            || self.comparison.is_some();
        if is_busy {
            return;
        }

        let are_equal = self.peers.iter().all(|(region, peer)| {
            let has_same_data = peer.status.as_ref().is_some_and(|status| {
                status.root == local.root && status.coverage.applied == state.coverage.applied
            });

            has_same_data
                && peer.scan().is_none()
                && self.demand(now, *region, state).is_none()
                && peer.early.is_empty()
                && self.is_reachable(now, *region)
        });
        if are_equal {
            self.rest.until = now.next_multiple_of(self.settings.idle_status_every);
        }
    }
}
