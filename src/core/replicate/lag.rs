//! What the leader knows of other regions: whether they are reachable, and how far each is behind the other.

use std::collections::VecDeque;

use crate::model::time::micros;
use crate::state::{ReplicationBatch, State};
use crate::{Dot, Duration, RegionId, Time, VersionVector, Wall};

use super::sources::is_current;
use super::{Peer, ReplicationContext, Replicator, Status};

/// A lag is overestimated by at most one part in this many. So a backlog of a day costs about 250 milestones.
const PRECISION: u64 = 16;
/// A lag up to this one may come from a burst or an election, and goes by itself.
const BEHIND_AFTER: Duration = Duration::from_secs(2);

/// When another region made the changes that have not been merged here yet.
#[derive(Debug, Default)]
pub(super) struct Milestones {
    /// From its statuses: by this time, it had made only these changes.
    statuses: VecDeque<(Wall, VersionVector)>,
    /// From the batches that are being merged: a timestamp among their changes, and the last change. After a cut, which had no statuses,
    /// only these show the progress.
    batches: VecDeque<(Wall, Dot)>,
    /// The latest of those timestamps that is merged. It may be ahead of the clock, so no guarantee rests on it.
    merged_until: Wall,
}

impl Milestones {
    pub(super) fn on_status(&mut self, region: RegionId, status: &Status, state: &State) {
        let changes = status.coverage.applied.iter();
        let own = changes.filter(|dot| dot.origin.region == region);
        let missing: VersionVector = own
            .filter(|dot| !state.coverage.applied.covers(*dot))
            .collect();
        if missing.is_empty() {
            self.statuses.clear();
        } else {
            push_spaced(&mut self.statuses, status.sent_at, missing);
        }
    }

    pub(super) fn on_changes(&mut self, page: &ReplicationBatch) {
        let mut latest = 0;
        for record in page.records.iter().flat_map(|(_, record)| record) {
            record.for_each_version(|timestamp, dot| {
                if dot.origin == page.origin && dot.number <= page.upto {
                    latest = latest.max(timestamp.micros);
                }
            });
        }

        let last = Dot {
            origin: page.origin,
            number: page.upto,
        };
        push_spaced(&mut self.batches, Wall(latest), last);
    }

    /// Forgets the milestones that are reached. Returns the time of the last such status.
    fn pass(&mut self, applied: &VersionVector) -> Wall {
        let merged = pop_reached(&mut self.batches, |last| applied.covers(*last));
        self.merged_until = self.merged_until.max(merged);

        pop_reached(&mut self.statuses, |changes| applied.includes(changes))
    }
}

/// Adds a milestone, unless it is too close to the last one for the [`PRECISION`].
fn push_spaced<T>(milestones: &mut VecDeque<(Wall, T)>, at: Wall, changes: T) {
    let since = |(earlier, _): &(Wall, T)| at.0.saturating_sub(earlier.0);
    let spacing = milestones.front().map_or(0, since) / PRECISION;
    if milestones.back().is_none_or(|last| since(last) > spacing) {
        milestones.push_back((at, changes));
    }
}

/// Removes the milestones up to the last that is reached, and returns its time. An earlier one may name changes that were lost for good.
fn pop_reached<T>(milestones: &mut VecDeque<(Wall, T)>, is_reached: impl Fn(&T) -> bool) -> Wall {
    let last = milestones.iter().rposition(|(_, it)| is_reached(it));
    let reached = last.and_then(|last| milestones.drain(..=last).next_back());
    reached.map_or(Wall(0), |(at, _)| at)
}

/// Whether a region has all data that it should have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Completeness {
    /// The region has all data.
    Complete,
    /// This leader must first hear from other regions. Clients wait for that.
    Unknown,
    /// Other regions have data that this one never had, because it is new or has lost its disks. Its clients would not find keys that
    /// exist.
    Missing,
}

impl Replicator {
    /// The last status of a region.
    pub fn status(&self, region: RegionId) -> Option<&Status> {
        self.peers.get(&region)?.status.as_ref()
    }

    /// How long the last status of a region was on its way, if both clocks are right.
    pub fn delay(&self, region: RegionId) -> Option<Duration> {
        let peer = self.peers.get(&region)?;
        peer.status.as_ref().map(|_| peer.delay)
    }

    /// Whether a region is reachable, or this leader is too new to know.
    pub(crate) fn may_be_reachable(&self, now: Time, region: RegionId) -> bool {
        let peer = self.peers.get(&region);
        peer.is_some_and(|peer| peer.is_heard(now, &self.settings))
    }

    /// Whether a region is reachable.
    pub fn is_reachable(&self, now: Time, region: RegionId) -> bool {
        self.may_be_reachable(now, region) && self.status(region).is_some()
    }

    /// Whether a region has been reachable for an interval of statuses. After an election or a cut, the first status may come by any way.
    /// By now, one has come by each way that works.
    pub(crate) fn is_steadily_reachable(&self, now: Time, region: RegionId) -> bool {
        let is_old =
            |peer: &Peer| now.since(peer.reachable_since) >= self.settings.idle_status_every;
        self.is_reachable(now, region) && self.peers.get(&region).is_some_and(is_old)
    }

    /// The replication lag behind another region: the delay of its last status, or the age of the oldest change that may be
    /// missing. `None` while this leader is too new to know.
    ///
    /// If this leader has not yet seen any progress, the lag counts from `last_change`, the last change of it that is here.
    pub fn lag(
        &self,
        now: Time,
        wall: Wall,
        region: RegionId,
        last_change: Wall,
    ) -> Option<Duration> {
        let peer = self.peers.get(&region)?;
        let mut complete_until = peer.as_of.max(peer.milestones.merged_until);
        if complete_until.0 == 0 {
            let since_start = now.since(self.began_at);
            let since_change = wall.0.saturating_sub(last_change.0);
            let is_known = last_change.0 > 0;
            let lag = if is_known {
                since_start.max(Duration::from_micros(since_change))
            } else {
                since_start
            };
            return (since_start >= self.settings.silence_max).then_some(lag);
        }
        let is_current = peer
            .status
            .as_ref()
            .is_some_and(|status| status.sent_at <= peer.as_of);
        if is_current && self.is_reachable(now, region) {
            return Some(peer.delay);
        }

        // An idle region sends few statuses, but one soon after its first change.
        if let Some((announced_at, _)) = peer.milestones.statuses.front()
            && announced_at.0.saturating_sub(peer.as_of.0)
                <= 2 * micros(self.settings.idle_status_every)
        {
            let changed_at = announced_at
                .0
                .saturating_sub(micros(self.settings.status_every));
            complete_until = complete_until.max(Wall(changed_at));
        }
        Some(Duration::from_micros(
            wall.0.saturating_sub(complete_until.0),
        ))
    }

    /// Whether the changes of a region arrive much later than the link's delay explains.
    pub(super) fn is_behind(&self, moment: ReplicationContext, region: RegionId) -> bool {
        let delay = self.delay(region).unwrap_or_default();
        self.lag(moment.time, moment.wall, region, Wall(0))
            .is_none_or(|lag| lag > delay + BEHIND_AFTER)
    }

    /// Whether this region is catching up with any other.
    pub(super) fn has_backlog(&self, moment: ReplicationContext) -> bool {
        let mut reachable = self
            .regions()
            .filter(|it| self.is_reachable(moment.time, **it));
        self.scan_source().is_some() || reachable.any(|it| self.is_behind(moment, *it))
    }

    /// The regions whose changes must wait until their timestamps are no longer far ahead, and for how many milliseconds.
    pub fn clock_waits(&self, now: Time, wall: Wall) -> impl Iterator<Item = (RegionId, i64)> {
        let peers = self.peers.iter();
        peers.filter_map(move |(region, peer)| {
            let (at, latest) = peer.early.too_early()?;
            let left = Duration::from_micros(latest.checked_sub(wall.0)?);
            let wait = now.since(at) + left;

            // The sender repeats refused ones every few seconds.
            let is_current = now.since(at) < self.settings.silence_max || !peer.early.is_empty();
            is_current.then(|| (*region, i64::try_from(wait.as_millis()).unwrap_or(i64::MAX)))
        })
    }

    /// All changes that a region had made by this time have been applied here.
    pub(crate) fn as_of(&self, region: RegionId) -> Wall {
        self.peers.get(&region).map_or(Wall(0), |peer| peer.as_of)
    }

    /// Whether all other regions have all changes that this one has made.
    pub(crate) fn has_handed_over(&self, state: &State) -> bool {
        let own = state.coverage.applied.iter();
        let mut own = own.filter(|dot| dot.origin.region == self.region);
        own.all(|dot| {
            let mut peers = self.peers.values();
            peers.all(|peer| peer.applied(dot.origin) >= dot.number)
        })
    }

    /// Whether this region has all changes that the others had when this leader began, and shows them.
    pub(crate) fn has_caught_up(&self, state: &State) -> bool {
        self.peers.values().all(|peer| peer.status.is_some())
            && state.coverage.applied.includes(&self.first_seen)
            && !self.is_filling()
    }

    /// Whether a new region has all data that it should have. One that `is_joining` must have heard from another region. `may_answer`
    /// says whether a region that this leader has not heard yet is probably there.
    pub(crate) fn completeness(
        &self,
        now: Time,
        is_joining: bool,
        state: &State,
        may_answer: impl Fn(RegionId) -> bool,
    ) -> Completeness {
        let is_silent = |(region, peer): (&RegionId, &Peer)| {
            peer.status.is_none() && self.may_be_reachable(now, *region) && may_answer(*region)
        };
        let mut statuses = self.peers.values().map(|peer| &peer.status);
        let hears_nobody = !self.peers.is_empty() && statuses.all(Option::is_none);
        if !state.coverage.applied.includes(&self.first_seen) || self.awaits_whole_state(now, state)
        {
            Completeness::Missing
        } else if is_joining && hears_nobody || self.peers.iter().any(is_silent) {
            Completeness::Unknown
        } else {
            Completeness::Complete
        }
    }

    /// A new region stops waiting for the changes of an ended incarnation that no region has any more.
    pub(super) fn forget_lost_changes(&mut self, state: &State) {
        if state.coverage.applied.includes(&self.first_seen) {
            return;
        }

        let obtainable = self.first_seen.iter().map(|mut dot| {
            if !is_current(dot.origin, state) {
                let offered = self.peers.values().map(|it| it.applied(dot.origin)).max();
                dot.number = dot.number.min(offered.unwrap_or(0));
            }
            dot
        });
        self.first_seen = obtainable.collect();
    }

    pub(super) fn update_as_of(&mut self, state: &State) {
        for (region, peer) in &mut self.peers {
            peer.as_of = peer
                .as_of
                .max(peer.milestones.pass(&state.coverage.applied));

            let Some(status) = &peer.status else { continue };
            let has_all = state
                .coverage
                .applied
                .includes_region(*region, &status.coverage.applied);
            if status.sent_at > peer.as_of && has_all {
                peer.as_of = status.sent_at;
            }
        }
    }
}
