//! Finds the [`Handicap`] of a partition on its leader.

use crate::node::context::Context;
use crate::node::protocol::{ClockReading, DiskSpace};
use crate::node::status::Handicap;
use crate::replicate::Replicator;
use crate::{Duration, RegionId, VersionVector, Wall};

use super::Leading;

/// A region that has returned is far behind while its lag is longer.
const LAG_MAX: Duration = Duration::from_secs(5);

impl Leading<'_> {
    pub(crate) fn handicap(
        &self,
        clocks: ClockReading,
        context: &Context,
        is_region_returning: bool,
    ) -> Option<Handicap> {
        let replicator = self.leader.replicator.as_ref()?;
        let is_behind = |region: &RegionId| self.is_far_behind(*region, replicator, clocks);

        if self.readiness.is_new() {
            Some(Handicap::Filling)
        } else if context.disk_space >= DiskSpace::Low {
            Some(Handicap::NoSpace)
        } else {
            (is_region_returning && replicator.regions().any(is_behind)).then_some(Handicap::Behind)
        }
    }

    fn is_far_behind(
        &self,
        region: RegionId,
        replicator: &Replicator,
        clocks: ClockReading,
    ) -> bool {
        let status = replicator.status(region);
        let Some(status) = status.filter(|_| replicator.is_reachable(clocks.time, region)) else {
            return false;
        };

        let state = &self.applied.state;
        let last_change = state.complete_until.get(&region).map(|at| Wall(at.micros));
        let lag = replicator.lag(
            clocks.time,
            clocks.wall,
            region,
            last_change.unwrap_or_default(),
        );

        // After a cut, each side is behind the other. Clients must not be sent away from both.
        let here = &state.coverage.applied;
        let there = &status.coverage.applied;
        lag.is_none_or(|lag| lag > LAG_MAX) && missing(here, there) > 2 * missing(there, here)
    }
}

/// How many of the changes in `other` are not in `own`.
fn missing(own: &VersionVector, other: &VersionVector) -> u128 {
    let counts = other
        .iter()
        .map(|dot| dot.number.saturating_sub(own.get(dot.origin)));
    counts.map(u128::from).sum()
}
