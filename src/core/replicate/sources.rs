//! Chooses the region from which the changes of each origin come.
//!
//! That is their own region. If it is unreachable, another one relays them. If its link is too slow, they take a detour.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::State;
use crate::{Duration, Origin, RegionId, Time};

use super::{LinkLoad, Peer, ReplicationContext, Replicator, Standing};

/// A detour that works lasts at least this long. Only a new try shows whether the direct link has recovered.
const DETOUR_MIN: Duration = Duration::from_secs(10);
/// A single change is probably on its way. A higher limit would keep partitions with few but large values on a slow link.
const MISSING_MIN: u64 = 2;
/// A detour begins through a region that has this percentage of the missing changes.
const LEAD_TO_BEGIN: u64 = 75;
/// It ends if that region has less than this.
const LEAD_TO_KEEP: u64 = 25;

/// The changes of a reachable region come through another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Detour {
    via: RegionId,
    since: Time,
}

impl Peer {
    /// Whether the records of the region may have parts of transactions.
    pub(super) fn is_torn(&self) -> bool {
        self.subscription.standing == Standing::Torn
    }

    /// The link from the region to this one.
    pub(super) fn inbound_load(&self) -> LinkLoad {
        self.subscription.load
    }
}

impl Replicator {
    /// The origins whose changes this region requests from another.
    pub(super) fn wants_from(
        &self,
        moment: ReplicationContext,
        region: RegionId,
        state: &State,
    ) -> Vec<Origin> {
        let served = self.sources.iter().filter(|(_, source)| **source == region);
        let origins = served.map(|(origin, _)| *origin);
        origins
            .filter(|origin| !self.is_left_to_scan(moment, *origin, state))
            .filter(|origin| self.oversized_entry(*origin, state).is_none())
            .collect()
    }

    pub(super) fn choose_sources(&mut self, moment: ReplicationContext, state: &State) {
        let mut origins = BTreeSet::new();
        for (&region, peer) in &self.peers {
            let Some(status) = &peer.status else { continue };
            origins.extend(status.coverage.applied.iter().map(|dot| dot.origin));

            // The first change of a region should not wait for a subscription.
            let current = status.coverage.incarnations.get(&region);
            origins.extend(current.map(|&incarnation| Origin {
                region,
                incarnation,
            }));
        }
        origins.retain(|origin| state.origin != Some(*origin));

        let mut sources = BTreeMap::new();
        for origin in origins {
            let source = if self.is_direct(moment.time, origin, state) {
                Some(
                    self.continue_detour(moment, origin, state)
                        .unwrap_or(origin.region),
                )
            } else {
                self.relay(moment.time, origin, state)
            };
            sources.extend(source.map(|source| (origin, source)));
        }

        if sources != self.sources {
            self.sources = sources;
            self.tell_all();
        }
    }

    /// Begins a detour if that promises to be much faster. Call it when a batch has arrived, so that no large one is given up halfway.
    pub(super) fn consider_detour(
        &mut self,
        moment: ReplicationContext,
        origin: Origin,
        state: &State,
    ) {
        let Some(direct) = self.peers.get(&origin.region) else {
            return;
        };
        let LinkLoad::Full(direct_rate) = direct.inbound_load() else {
            return;
        };
        let missing = direct
            .applied(origin)
            .saturating_sub(self.accepted(origin, state));
        if direct.detour.is_some()
            || missing < MISSING_MIN
            || !self.is_direct(moment.time, origin, state)
            || !self.is_behind(moment, origin.region)
        {
            return;
        }

        let candidates = self.peers.iter().filter(|(region, peer)| {
            let is_faster = match peer.inbound_load() {
                LinkLoad::Spare => true,
                LinkLoad::Full(rate) => rate / 2 > direct_rate,
                LinkLoad::Capped => false,
            };
            is_faster
                && !peer.is_torn()
                && self.is_reachable(moment.time, **region)
                && self.lead(peer, origin, state) >= LEAD_TO_BEGIN
        });
        let nearest =
            candidates.min_by_key(|(_, peer)| peer.link.round_trip.unwrap_or(Duration::MAX));

        if let Some((&via, _)) = nearest
            && let Some(direct) = self.peers.get_mut(&origin.region)
        {
            let since = moment.time;
            direct.detour = Some(Detour { via, since });
            direct.is_status_due = true;
        }
    }

    /// The region of a detour that is still of use. Ends any other.
    fn continue_detour(
        &mut self,
        moment: ReplicationContext,
        origin: Origin,
        state: &State,
    ) -> Option<RegionId> {
        let direct = self.peers.get(&origin.region)?;
        let detour = direct.detour?;
        let via = self.peers.get(&detour.via)?;

        let is_fast = match (direct.inbound_load(), via.inbound_load()) {
            (LinkLoad::Capped, _) | (_, LinkLoad::Capped) => false,
            (LinkLoad::Full(direct), LinkLoad::Full(via)) => via >= direct / 2,
            (LinkLoad::Spare, _) | (_, LinkLoad::Spare) => true,
        };
        let is_needed = if self.is_behind(moment, origin.region) {
            self.lead(via, origin, state) >= LEAD_TO_KEEP
        } else {
            moment.time.since(detour.since) < DETOUR_MIN
        };
        if is_fast && is_needed && !via.is_torn() && self.is_reachable(moment.time, detour.via) {
            return Some(detour.via);
        }

        self.peers.get_mut(&origin.region)?.detour = None;
        None
    }

    /// The percentage of the missing changes of an origin that a region can send from its log.
    fn lead(&self, peer: &Peer, origin: Origin, state: &State) -> u64 {
        if peer.truncated(origin) > self.accepted(origin, state) {
            return 0;
        }

        let ahead = |peer: &Peer| peer.applied(origin).saturating_sub(state.received(origin));
        let missing = self.peers.get(&origin.region).map_or(0, ahead);
        ahead(peer).saturating_mul(100) / missing.max(1)
    }

    /// Whether an origin is the current one of a reachable region.
    pub(super) fn is_direct(&self, now: Time, origin: Origin, state: &State) -> bool {
        is_current(origin, state) && self.is_reachable(now, origin.region)
    }

    /// The region that has most changes of an origin. The last one stays while it has any to give, because a switch repeats what is in flight.
    fn relay(&self, now: Time, origin: Origin, state: &State) -> Option<RegionId> {
        let received = state.received(origin);
        let last = self.sources.get(&origin);

        // The origin's own region may be about to answer. Then both would send the same changes.
        let may_answer = is_current(origin, state) && self.peers.contains_key(&origin.region);
        let reachable = self.peers.iter().filter(|(region, _)| {
            if may_answer {
                self.is_steadily_reachable(now, **region)
            } else {
                self.is_reachable(now, **region)
            }
        });
        let best = reachable.max_by_key(|(region, peer)| {
            let has_more = peer.applied(origin) > received;
            let has_log = peer.truncated(origin) <= received;
            (
                has_more,
                !peer.is_torn(),
                has_log,
                last == Some(region),
                peer.applied(origin),
            )
        });
        best.map(|(region, _)| *region)
    }
}

/// Whether no later incarnation of an origin's region is known.
pub(super) fn is_current(origin: Origin, state: &State) -> bool {
    let current = state.coverage.incarnations.get(&origin.region);
    current.is_none_or(|current| *current <= origin.incarnation)
}
