//! Has this region filled by a [scan](crate::state::ScanBatch) while it is behind a change log: chooses the source, proposes the batches,
//! and adopts their changes at the end.

use std::collections::BTreeMap;

use crate::state::{Inbound, ScanBatch, ScanCursor, ScanProgress, State};
use crate::{Coverage, Dot, Duration, Origin, RegionId, Time};

use super::truncate::may_adopt;
use super::{Effect, LinkLoad, Peer, ReplicationContext, Replicator, ScanStatus};

/// Links of this many bytes per second count as equally quick, and so does one that has not been tried. It is 40 Mbit/s.
const QUICK_RATE: u64 = 5_000_000;
/// A source is judged by its rate after this time. A shorter scan is not worth a switch.
const TRIAL: Duration = Duration::from_secs(5);

/// What the leader knows about the scan, beside its [stored progress](State::scan).
#[derive(Debug, Default)]
pub(super) struct Scan {
    /// `None` unless a scan is needed, and a region can send it.
    source: Option<RegionId>,
    source_since: Time,
    /// The bytes per second of the sources whose links this scan has filled.
    rates: BTreeMap<RegionId, u64>,
    /// The end of the last batch that was proposed.
    pub(super) proposed: Option<ScanCursor>,
    /// The changes whose adoption was proposed.
    pub(super) adopting: Option<Coverage>,
    /// The last cursor of which the source was told.
    acknowledged: Option<ScanCursor>,
}

impl Replicator {
    /// The region that fills this one.
    pub fn scan_source(&self) -> Option<RegionId> {
        self.scan.source
    }

    pub(super) fn continue_scan(&mut self, now: Time, state: &State, effects: &mut Vec<Effect>) {
        self.measure_scan_source(now);
        let source = self.choose_scan_source(now, state);
        if source != self.scan.source {
            self.scan.source = source;
            self.scan.source_since = now;
            self.tell_all();
        }

        let merged = state.scan.as_ref().map(|scan| scan.cursor.clone());
        if merged != self.scan.acknowledged {
            self.scan.acknowledged = merged;
            if let Some(peer) = source.and_then(|source| self.peers.get_mut(&source)) {
                peer.is_status_due = true;
            }
        }

        // A scan is over, too, if logs have brought its changes meanwhile.
        let is_over = |scan: &&ScanProgress| {
            scan.cursor == ScanCursor::End || state.has_received(&scan.target.applied)
        };
        let Some(scan) = state.scan.as_ref().filter(is_over) else {
            self.scan.adopting = None;
            return;
        };
        self.scan.proposed = None;

        let may_end = state.has_received(&scan.target.applied) || may_adopt(&scan.target, state);
        if may_end && self.scan.adopting.as_ref() != Some(&scan.target) {
            self.scan.adopting = Some(scan.target.clone());
            self.propose_inbound(Inbound::EndScan, effects);
        }
    }

    /// Proposes a batch, unless it would leave a gap or is already proposed. One of an earlier source is as good as any.
    pub(super) fn propose_scan(
        &mut self,
        batch: Box<ScanBatch>,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        if self.scan.source.is_some() && batch.continues(&self.accepted_cursor(state)) {
            self.scan.proposed = Some(batch.to.clone());
            self.propose_inbound(Inbound::Scan(batch), effects);
        }
    }

    pub(super) fn scan_status(&self, to: RegionId, state: &State) -> Option<ScanStatus> {
        let source = self.scan.source?;
        let target = state.scan.as_ref().map(|scan| scan.target.applied.clone());
        Some(ScanStatus {
            is_source: source == to,
            merged: state.scan_cursor(),
            accepted: self.accepted_cursor(state),
            target: target.unwrap_or_default(),
        })
    }

    /// Whether the scan will bring most changes of an origin, as in a new region, so that its log would send them twice. Other logs keep
    /// flowing, because sessions may wait for them.
    pub(super) fn is_left_to_scan(
        &self,
        moment: ReplicationContext,
        origin: Origin,
        state: &State,
    ) -> bool {
        let (Some(scan), Some(_)) = (&state.scan, self.scan.source) else {
            return false;
        };

        let accepted = self.accepted(origin, state);
        let backlog = scan.target.applied.get(origin).saturating_sub(accepted);
        backlog >= self.settings.backlog_min.max(accepted) && self.is_behind(moment, origin.region)
    }

    pub(super) fn accepted_cursor(&self, state: &State) -> ScanCursor {
        let proposed = self.scan.proposed.clone().unwrap_or(ScanCursor::START);
        proposed.max(state.scan_cursor())
    }

    fn measure_scan_source(&mut self, now: Time) {
        let Some(source) = self.scan.source else {
            return self.scan.rates.clear();
        };

        if now.since(self.scan.source_since) >= TRIAL
            && let Some(LinkLoad::Full(rate)) = self.peers.get(&source).map(Peer::inbound_load)
        {
            self.scan.rates.insert(source, rate);
        }
    }

    /// Of the regions that have the changes which the logs no longer have, the nearest one that is not much slower than another.
    fn choose_scan_source(&self, now: Time, state: &State) -> Option<RegionId> {
        let missing = self.sources.iter().filter_map(|(&origin, source)| {
            let truncated = self.peers.get(source)?.truncated(origin);
            let number = truncated.max(self.oversized_entry(origin, state).unwrap_or(0));
            (number > self.accepted(origin, state)).then_some(Dot { origin, number })
        });
        let missing: Vec<Dot> = missing.collect();
        if missing.is_empty() {
            return None;
        }

        let candidates = self.peers.iter().filter_map(|(&region, peer)| {
            let has = |dot: &Dot| peer.applied(dot.origin) >= dot.number;
            if !self.is_reachable(now, region) || !missing.iter().any(has) {
                return None;
            }

            // A source that lacks a part of the target lowers it. The current one may be ahead of its last status.
            let is_current = self.scan.source == Some(region);
            let mut target = state.scan.iter().flat_map(|it| it.target.applied.iter());
            let lowers_target = !is_current
                && target.any(|dot| !has(&dot) && dot.number > state.received(dot.origin));
            let lacking = missing.iter().filter(|dot| !has(dot)).count();

            // A switch repeats what is in flight, so it must be worth it.
            let round_trip = peer.link.round_trip.unwrap_or(Duration::MAX);
            let distance = if is_current {
                round_trip / 2
            } else {
                round_trip
            };

            let limits = [self.scan.rates.get(&region).copied(), peer.link.inbound_cap];
            Some(Candidate {
                region,
                shortfall: (lowers_target, lacking, peer.is_torn()),
                rate: limits.into_iter().flatten().fold(QUICK_RATE, u64::min),
                distance,
            })
        });
        self.best_of(candidates.collect())
    }

    fn best_of(&self, mut candidates: Vec<Candidate>) -> Option<RegionId> {
        let least = candidates.iter().map(|it| it.shortfall).min()?;
        candidates.retain(|it| it.shortfall == least);

        // The current source may be slower than a new one, so that a rate near the limit causes no switches to and fro.
        let quickest = candidates.iter().map(|it| it.rate).max()?;
        candidates.retain(|it| {
            let is_current = self.scan.source == Some(it.region);
            let percent = if is_current { 50 } else { 75 };
            it.rate * 100 >= quickest * percent
        });

        let nearest = candidates.iter().min_by_key(|it| it.distance);
        nearest.map(|it| it.region)
    }
}

/// A region that could send a scan.
struct Candidate {
    region: RegionId,
    /// Whether it would lower the target, of how many origins it lacks changes, and whether it is torn.
    shortfall: (bool, usize, bool),
    /// The expected bytes per second.
    rate: u64,
    distance: Duration,
}
