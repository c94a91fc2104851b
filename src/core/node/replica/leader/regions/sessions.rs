//! Decides whether a partition has all that a session has seen.
//!
//! If the watermarks of a region cannot be trusted, the leader asks that region. It then commits an empty entry with the session's
//! timestamp, and answers with its version vector.

use crate::model::watermarks::Watermarks;
use crate::node::services::StepContext;
use crate::node::store::Applied;
use crate::replicate::Replicator;
use crate::{Dependency, Duration, RegionId, State, Time, Timestamp};

/// If the statuses of a region seem to take longer than this, its clocks are behind.
const DELAY_MAX: Duration = Duration::from_secs(3);

/// What a leader knows about the changes of other regions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Knowledge<'a> {
    pub(crate) state: &'a State,
    pub(crate) replicator: &'a Replicator,
    pub(crate) watermarks: &'a Watermarks,
    /// A later timestamp comes from a wrong clock.
    pub(crate) timestamp_limit: Timestamp,
    /// The keyspace did not exist before this time.
    pub(crate) empty_until: Option<Timestamp>,
}

impl<'a> Knowledge<'a> {
    pub(crate) fn new(
        applied: &'a Applied,
        replicator: &'a Replicator,
        watermarks: &'a Watermarks,
        step: &StepContext<'_>,
    ) -> Self {
        Self {
            state: &applied.state,
            replicator,
            watermarks,
            timestamp_limit: step.timestamp_limit(),
            empty_until: step.empty_until(applied.partition.keyspace),
        }
    }

    /// Either the region that has made the changes or the one that has shown them can vouch for them.
    pub(super) fn has(&self, dependency: &Dependency) -> bool {
        self.has_all_of_origin(dependency)
            || self.has_all_of_visit(dependency)
            || self.is_before_keyspace(dependency)
    }

    /// A region that was lost before the keyspace was created has made no watermark in it. This relies on the clocks of two
    /// regions, so it holds only until the partition hears of that region.
    fn is_before_keyspace(&self, dependency: &Dependency) -> bool {
        Some(dependency.timestamp) < self.empty_until
            && !self
                .state
                .coverage
                .incarnations
                .contains_key(&dependency.origin)
    }

    /// Whether the clocks of a region may have been set back below its watermarks. Then it must be asked for each session.
    pub(super) fn is_clock_behind(&self, now: Time, region: RegionId) -> bool {
        self.replicator.is_reachable(now, region) && self.replicator.delay(region) > Some(DELAY_MAX)
    }

    fn has_all_of_origin(&self, dependency: &Dependency) -> bool {
        let origin = dependency.origin;
        let stored = self.state.complete_until.get(&origin).copied();
        let stored = stored.filter(|it| *it <= self.timestamp_limit);
        let reached = self.watermarks.last_reached(origin, &self.state.shown());

        let complete_until = stored.max(reached.map(|it| it.timestamp));
        complete_until >= Some(dependency.timestamp) && !self.lacks_earlier_incarnation(origin)
    }

    fn has_all_of_visit(&self, dependency: &Dependency) -> bool {
        let Some(time) = dependency.visited else {
            return false;
        };

        let shown = self.state.shown();
        self.watermarks.of(dependency.at).any(|it| {
            (it.since..=it.timestamp).contains(&time) && it.is_reached(dependency.origin, &shown)
        })
    }

    /// A recovered region may get its own earlier changes back after it has made a watermark.
    fn lacks_earlier_incarnation(&self, region: RegionId) -> bool {
        let Some(status) = self.replicator.status(region) else {
            return false;
        };

        let current = status.coverage.incarnations.get(&region);
        status.coverage.applied.iter().any(|dot| {
            dot.origin.region == region
                && Some(&dot.origin.incarnation) != current
                && !self.state.shown().covers(dot)
        })
    }
}
