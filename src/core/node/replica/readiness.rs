//! Whether a replica has all data of its region, so that clients can be served. A new region must get its data first.

use crate::node::context::Context;
use crate::replicate::{Completeness, Replicator};
use crate::state::State;
use crate::{Duration, PartitionId, Time};

/// Clients wait for missing data for this long before they are refused. Pages that the last leader got are sent again sooner.
const MISSING_MAX: Duration = Duration::from_secs(2);
/// A region that knows of a silent one may have only just heard it. Then this region hears it, too, within this time.
const HEARSAY_WAIT: Duration = Duration::from_secs(3);
/// A node that has run for this many ticks has heard from the other regions, if they can be reached.
const STARTING_TICKS: u64 = 100;

#[derive(Debug)]
pub(crate) struct Readiness {
    /// The region is new, or has lost all its disks, and no leader has said yet that it has the data of the other regions.
    is_new: bool,
    /// Whether this leader has all data of its region. Followers do not know.
    completeness: Completeness,
    /// If data is missing: since when.
    missing_since: Time,
    /// If every other region must be accounted for before this one serves: the last time at which one was not.
    pub(crate) unaccounted_at: Option<Time>,
}

/// What a leader does with a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadinessVerdict {
    Serve,
    /// Data has been missing for long.
    Refuse,
    /// Try again soon.
    Wait,
}

impl Readiness {
    pub(crate) fn new(is_new: bool) -> Self {
        Self {
            is_new,
            completeness: Completeness::Complete,
            missing_since: Time(0),
            unaccounted_at: None,
        }
    }

    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    /// The region may lack data of other regions from now on.
    pub(crate) fn begin_anew(&mut self) {
        self.is_new = true;
    }

    pub(crate) fn admit(&self, now: Time) -> ReadinessVerdict {
        match self.completeness {
            Completeness::Complete => ReadinessVerdict::Serve,
            Completeness::Missing if now.since(self.missing_since) > MISSING_MAX => {
                ReadinessVerdict::Refuse
            }
            // A new leader may have heard of a change before it arrives.
            Completeness::Unknown | Completeness::Missing => ReadinessVerdict::Wait,
        }
    }

    /// Updates the state on a follower. `leader_serves` says whether the leader has the data, if there is one.
    pub(crate) fn follow(&mut self, leader_serves: Option<bool>) {
        self.completeness = Completeness::Complete;
        self.is_new &= leader_serves != Some(true);
    }

    /// Whether a silent region may be the only one with data: no other has ever heard of it.
    fn misses_region(
        &mut self,
        now: Time,
        partition: PartitionId,
        replicator: &Replicator,
        applied: &State,
        context: &Context,
    ) -> bool {
        let keyspace = context.config.layout.keyspaces.get(&partition.keyspace);
        let (Some(unaccounted_at), Some(keyspace)) = (&mut self.unaccounted_at, keyspace) else {
            return false;
        };

        let mut has_silent = false;
        for region in replicator.regions() {
            if replicator.status(*region).is_some() || keyspace.joining.contains(region) {
                continue;
            }
            has_silent = true;

            let statuses = replicator.regions().filter_map(|it| replicator.status(*it));
            let mut known = statuses.map(|it| &it.coverage).chain([&applied.coverage]);
            if !known.any(|it| it.incarnations.contains_key(region)) {
                *unaccounted_at = now;
            }
        }
        has_silent && now.since(*unaccounted_at) < HEARSAY_WAIT
    }

    /// Updates the state on the leader.
    pub(crate) fn update(
        &mut self,
        now: Time,
        partition: PartitionId,
        replicator: &Replicator,
        applied: &State,
        context: &Context,
    ) {
        let is_starting = context.ticks < STARTING_TICKS;
        let may_answer = |region| is_starting || context.is_connected(region);
        let found = if self.is_new {
            let is_joining = context.config.layout.is_joining(partition);
            replicator.completeness(now, is_joining, applied, may_answer)
        } else {
            Completeness::Complete
        };
        // If the clocks here are wrong, the other regions would get the writes late.
        let mut regions = replicator.regions();
        let may_learn_time = context.awaits_time()
            && regions.any(|region| replicator.may_be_reachable(now, *region));
        let must_wait = self.is_new
            && self.misses_region(now, partition, replicator, applied, context)
            || may_learn_time;
        self.completeness = if must_wait && found == Completeness::Complete {
            Completeness::Unknown
        } else {
            found
        };
        self.is_new &= self.completeness != Completeness::Complete;
        if self.completeness != Completeness::Missing {
            self.missing_since = now;
        }
    }
}
