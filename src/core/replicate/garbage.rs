//! Decides when tombstones and expired data can be deleted, and proposes that.

use std::collections::BTreeMap;

use crate::model::time::micros;
use crate::replicate::expired::ExpiredValues;
use crate::state::{Command, ExpiredPage, SWEEP_BUDGET, State, SweepProgress, Sweepable};
use crate::{
    COMMAND_MICROS_MAX, Coverage, Duration, RegionId, Rules, Time, Timestamp, VersionVector, Wall,
};

use super::absence::GivenUp;
use super::{Effect, LocalState, Peer, ReplicationContext, STEPS_MAX, Settings};

/// The interval between sweeps, unless the last one left garbage that is due.
const SWEEP_EVERY: Duration = Duration::from_millis(50);
/// The interval between garbage collections, in microseconds.
const COLLECT_EVERY: u64 = 1_000_000;
/// If garbage is not collected after this time, at least the space of expired values is freed.
const GARBAGE_OVERDUE: Duration = Duration::from_secs(5);

/// The first of the two steps of a garbage collection; see `state/garbage/mod.rs`.
#[derive(Debug)]
struct Candidate {
    /// Every region has these changes.
    all_have: VersionVector,
    /// When this was known.
    at: Timestamp,
    /// At least one region had these changes.
    any_has: VersionVector,
    incarnations: BTreeMap<RegionId, u32>,
}

/// Paces [`Command::Sweep`]. While garbage is left, the next sweep follows when the last is applied. More follow in proportion to what
/// is written meanwhile, so that garbage goes as fast as it comes, and takes about half of the writer's time at most.
#[derive(Debug, Default)]
struct Sweeps {
    /// The number of sweeps that are proposed, but not applied.
    unapplied: usize,
    proposed_at: Time,
    /// The progress at the last call of [`Sweeps::next`].
    seen: Option<SweepProgress>,
    /// The sweep cost of what was written during a backlog, and has not yet earned a sweep.
    owed: usize,
}

impl Sweeps {
    /// How many sweeps to propose now.
    fn next(&mut self, now: Time, is_due: bool, progress: SweepProgress) -> usize {
        let seen = self.seen.replace(progress).unwrap_or(progress);
        let applied = progress.sweeps.saturating_sub(seen.sweeps);
        self.unapplied = self.unapplied.saturating_sub(applied);
        self.owed += progress.written.saturating_sub(seen.written);
        if !is_due || !progress.is_behind {
            self.owed = 0;
        }
        let is_paused = !progress.is_behind && now.since(self.proposed_at) < SWEEP_EVERY;
        let first = usize::from(is_due && !is_paused && self.unapplied == 0);
        let count = (first + self.owed / SWEEP_BUDGET).min(STEPS_MAX - self.unapplied);
        self.owed %= SWEEP_BUDGET;
        self.unapplied += count;
        if count > 0 {
            self.proposed_at = now;
        }
        count
    }
}

/// What a [`Collector`] reads about the other regions.
pub(super) struct Regions<'a> {
    pub(super) peers: &'a BTreeMap<RegionId, Peer>,
    pub(super) given_up: &'a BTreeMap<RegionId, GivenUp>,
    pub(super) settings: &'a Settings,
    /// A later timestamp, in microseconds, is from a clock that is ahead.
    pub(super) timestamp_limit: u64,
}

/// The garbage collection of one partition, on its leader.
#[derive(Debug, Default)]
pub(super) struct Collector {
    candidate: Option<Candidate>,
    expired: ExpiredValues,
    sweeps: Sweeps,
}

impl Collector {
    /// Begins anew, except that the proposed sweeps will still be applied.
    pub(super) fn for_new_origin(self) -> Self {
        Self {
            sweeps: self.sweeps,
            ..Self::default()
        }
    }

    pub(super) fn on_proposal_rejected(&mut self) {
        self.sweeps.unapplied = 0;
        self.expired = ExpiredValues::default();
    }

    pub(super) fn on_expired(
        &mut self,
        now: Time,
        page: ExpiredPage,
        own: &Coverage,
        rules: Rules,
        effects: &mut Vec<Effect>,
    ) {
        self.expired.on_page(now, page, own, rules, effects);
    }

    /// Sweeps what is collected, and collects what is due. Returns whether it has proposed a collection of its own.
    pub(super) fn collect(
        &mut self,
        moment: ReplicationContext,
        local: &LocalState<'_>,
        regions: &Regions<'_>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let garbage_at = local.garbage_at.unwrap_or(Wall(u64::MAX));
        let is_due = garbage_at.0 <= local.state.coverage.collected_at.micros;
        self.sweep(moment.time, is_due, local, effects);

        // Expired keys wait for a collection, too.
        let deadline = local.earliest_expiry.unwrap_or(Wall(u64::MAX));
        let due_at = garbage_at
            .0
            .min(deadline.0.saturating_add(COMMAND_MICROS_MAX));
        if due_at == u64::MAX {
            return false;
        }

        let is_overdue = moment.wall.0.saturating_sub(garbage_at.0) > micros(GARBAGE_OVERDUE);
        if is_due {
            self.expired = ExpiredValues::default();
        } else if is_overdue {
            // A region that is away holds up the collection.
            let peers = regions.peers.values();
            let reachable = peers.filter(|peer| peer.is_heard(moment.time, regions.settings));
            let clocks = reachable.filter_map(|peer| Some(peer.status.as_ref()?.sent_at));
            self.expired
                .search(moment, clocks, regions.peers.len() + 1, effects);
        }

        self.advance(moment.clock, Wall(due_at), local.state, regions, effects)
    }

    /// Takes the next of the two steps of a collection. Returns whether that was the second.
    fn advance(
        &mut self,
        clock: Timestamp,
        due_at: Wall,
        state: &State,
        regions: &Regions<'_>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let own = &state.coverage;
        let is_garbage = |at: Timestamp| due_at.0 <= at.micros;

        let mut all_have = own.applied.clone();
        let mut any_has = own.applied.clone();
        let mut collectable = own.applied.clone();
        // A time that every region has reached, so that a wrong clock expires no values. No change in `all_have` is later.
        let mut at = clock;
        for (region, peer) in regions.peers {
            let given_up = regions.given_up.get(region);
            if let Some(changes) = given_up.and_then(|it| it.collectable_without(*region, state)) {
                collectable = collectable.meet(changes);
                continue;
            }

            // Collect nothing until every region knows the same incarnations.
            let status = peer.status.as_ref();
            let Some(status) = status.filter(|it| it.coverage.knows_incarnations_of(own)) else {
                return false;
            };

            let coverage = &status.coverage;
            let sent_at = Timestamp::at(status.sent_at);
            at = at.min(sent_at.max(status.closed_timestamp));
            all_have = all_have.meet(&coverage.applied);
            any_has.join(&coverage.applied);

            // Adopt the collection of another region, unless its clock is ahead: values would expire too early.
            if is_garbage(coverage.collected_at)
                && coverage.collected_at > own.collected_at
                && coverage.collected_at.micros <= regions.timestamp_limit
            {
                effects.push(Effect::Propose(Command::Collect {
                    collected: coverage.collected.clone(),
                    at: coverage.collected_at,
                }));
                return false;
            }
        }

        match self.candidate.take() {
            // Start again after a recovery: some changes in `any_has` may be lost, so that no region ever gets them.
            Some(candidate) if candidate.incarnations == own.incarnations => {
                if all_have.includes(&candidate.any_has) {
                    effects.push(Effect::Propose(Command::Collect {
                        collected: candidate.all_have,
                        at: candidate.at,
                    }));
                    return true;
                }
                self.candidate = Some(candidate);
            }
            // Limit the rate of collections, because each one costs a log entry.
            Some(_) | None
                if is_garbage(at) && at.micros > own.collected_at.micros + COLLECT_EVERY =>
            {
                self.candidate = Some(Candidate {
                    all_have: all_have.meet(&collectable),
                    at,
                    any_has,
                    incarnations: own.incarnations.clone(),
                });
            }
            Some(_) | None => {}
        }
        false
    }

    /// Proposes the next sweeps.
    pub(super) fn sweep(
        &mut self,
        now: Time,
        is_due: bool,
        local: &LocalState<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let sweeps = self.sweeps.next(now, is_due, local.sweeps);
        effects.extend(std::iter::repeat_n(Effect::Propose(Command::Sweep), sweeps));
    }
}

/// The expired keys that can be deleted, if there may be any: all regions have everything that any of them wrote before their
/// deadlines, so none has given such a key more time. A region may apply a command long after it has evaluated it.
pub(super) fn sweepable(is_alone: bool, now: Wall, local: &LocalState<'_>) -> Option<Sweepable> {
    let coverage = &local.state.coverage;
    let (until, stable) = if is_alone {
        (now.0, &coverage.applied)
    } else {
        let collected_at = coverage.collected_at.micros;
        (
            collected_at.saturating_sub(COMMAND_MICROS_MAX),
            &coverage.collected,
        )
    };
    let deadlines = local.earliest_expiry?..=Wall(until).min(now);
    (!deadlines.is_empty()).then(|| Sweepable {
        deadlines,
        stable: stable.clone(),
    })
}
