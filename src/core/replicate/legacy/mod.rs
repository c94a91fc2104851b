//! The protocol of cluster versions 1 to 8, which a cluster uses until its upgrade is finished.
//!
//! Each partition pushes pages by itself, and repeats pages and requests by timers, all of which are in this file. After an outage, the
//! partitions of a keyspace take turns. A region that is behind the change log [compares](compare) its records.

mod compare;
mod read;

use std::collections::BTreeMap;

use crate::state::{Command, PageQuery, ReplicationBatch, State};
use crate::{Coverage, Dot, Duration, Origin, RegionId, Time};

use super::{Effect, RegionMessage, ReplicationContext, Replicator, Status};
use compare::{Comparison, Stage};

pub use compare::{DigestData, DigestRequest, DigestResponse};
pub(crate) use read::read_digests;

/// A request without an answer is repeated after this time.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// The comparison is given up after this many repetitions.
const RETRIES_MAX: u32 = 5;
/// All turns together take the length of the outage divided by this.
const OUTAGE_SHARE: u32 = 10;
/// The time limit for all turns together. Large backlogs overlap, and go as fast as the other region merges them.
const TURNS_MAX: Duration = Duration::from_secs(6);
/// The size of the first page, in bytes. Each further one is as large as all that are in flight, as in TCP's slow start.
const FIRST_PAGE: usize = 16 << 10;

/// What a leader keeps for this protocol.
#[derive(Debug, Default)]
pub(super) struct Legacy {
    pub(super) comparison: Option<Comparison>,
    /// For each origin, the last change that this leader has proposed to merge, and when it did.
    pub(super) proposed: BTreeMap<Origin, (u64, Time)>,
}

/// What it keeps for each other region.
#[derive(Debug, Default)]
pub(super) struct LegacyPeer {
    /// When it is this partition's turn after the last outage.
    catch_up_at: Time,
    /// The changes in flight to the region, by origin.
    windows: BTreeMap<Origin, SendWindow>,
    /// When the region last sent a request for anti-entropy.
    requested_at: Option<Time>,
}

impl LegacyPeer {
    pub(super) fn rewind(&mut self) {
        for window in self.windows.values_mut() {
            window.pages.clear();
        }
    }

    pub(super) fn on_status(&mut self, now: Time, status: &Status) {
        for (origin, window) in &mut self.windows {
            let applied = status.coverage.applied.get(*origin);
            let before = window.pages.len();
            window.pages.retain(|(upto, _)| *upto > applied);
            if window.pages.len() < before {
                window.progress_at = now;
            }
        }
    }
}

#[derive(Debug, Default)]
struct SendWindow {
    /// Changes up to this one have been sent.
    upto: u64,
    /// The last change and the size of each unacknowledged page.
    pages: Vec<(u64, usize)>,
    /// The change after this one cannot be sent in a page. Finding that out is slow, so it is not read again.
    unsendable_after: Option<u64>,
    /// A page is being read.
    is_reading: bool,
    /// When a page was last acknowledged.
    progress_at: Time,
}

impl SendWindow {
    /// The size of the unacknowledged pages.
    fn bytes(&self) -> usize {
        self.pages.iter().map(|(_, bytes)| bytes).sum()
    }
}

impl Replicator {
    /// Handles the result of [`Effect::ReadPage`]; `None` if the next change was truncated, or does not fit into a message.
    pub fn on_page(
        &mut self,
        moment: ReplicationContext,
        to: RegionId,
        query: PageQuery,
        page: Option<ReplicationBatch>,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let Some(window) = self
            .peers
            .get_mut(&to)
            .and_then(|peer| peer.legacy.windows.get_mut(&query.origin))
        else {
            return;
        };
        window.is_reading = false;
        match page {
            Some(page) if page.upto > query.after => {
                window.upto = page.upto;
                window.pages.push((page.upto, page.size()));
                effects.push(Effect::Send(to, RegionMessage::Page(page)));
                self.send_legacy_pages(moment, to, state, effects);
            }
            Some(_) => {}
            None => {
                window.unsendable_after = Some(query.after);
                effects.push(Effect::Send(to, truncated(query.origin, query.after)));
            }
        }
    }

    /// How many bytes of changes are on their way to other regions.
    pub(crate) fn unacknowledged(&self) -> usize {
        let windows = self
            .peers
            .values()
            .flat_map(|peer| peer.legacy.windows.values());
        windows.map(SendWindow::bytes).sum()
    }

    /// Repeats what is overdue.
    pub(super) fn run_legacy_timers(
        &mut self,
        moment: ReplicationContext,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let mut regions = Vec::new();
        for (region, peer) in &mut self.peers {
            if peer.streams(state) {
                // The upgrade is finished. A scan takes over from a comparison.
                peer.legacy = LegacyPeer::default();
                self.legacy.comparison.take_if(|it| it.peer() == *region);
            } else {
                regions.push(*region);
            }
        }
        for region in regions {
            self.send_legacy_pages(moment, region, state, effects);
        }

        if let Some(comparison) = &mut self.legacy.comparison {
            comparison.on_tick(moment.time, effects);
            comparison.adopt(state, effects);
        }
        self.legacy.comparison.take_if(|it| it.is_done());
    }

    pub(super) fn on_legacy_message(
        &mut self,
        now: Time,
        from: RegionId,
        message: RegionMessage,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        match message {
            RegionMessage::Page(page) => self.propose_page(now, page, state, effects),
            RegionMessage::Truncated(next) if state.coverage.applied.covers(next) => {}
            RegionMessage::Truncated(_) => self.begin_legacy_comparison(now, from, effects),
            RegionMessage::DigestRequest(request) => {
                if let Some(peer) = self.peers.get_mut(&from) {
                    peer.legacy.requested_at = Some(now);
                }
                effects.push(Effect::ReadAnswer(from, request));
            }
            RegionMessage::DigestResponse(answer) => {
                if let Some(comparison) = &mut self.legacy.comparison
                    && comparison.peer() == from
                {
                    comparison.on_answer(now, answer, effects);
                }
                self.legacy.comparison.take_if(|it| it.is_done());
            }
            RegionMessage::Status(_)
            | RegionMessage::StreamStatus(..)
            | RegionMessage::Pinned { .. }
            | RegionMessage::Stream(_)
            | RegionMessage::IdleRequest { .. }
            | RegionMessage::IdleResponse { .. }
            | RegionMessage::Watermark(_)
            | RegionMessage::WantWatermarks { .. } => {}
        }
    }

    /// Handles the result of [`Effect::ReadOwn`].
    pub fn on_own_answer(&mut self, now: Time, answer: DigestResponse, effects: &mut Vec<Effect>) {
        if let Some(comparison) = &mut self.legacy.comparison {
            comparison.on_own_answer(now, answer, effects);
        }
        self.legacy.comparison.take_if(|it| it.is_done());
    }

    pub(super) fn begin_legacy_comparison(
        &mut self,
        now: Time,
        region: RegionId,
        effects: &mut Vec<Effect>,
    ) {
        if self.legacy.comparison.is_none() {
            // Its repairs would be taken for those of this comparison.
            self.comparison = None;
            self.legacy.comparison = Some(Comparison::begin(now, region, self.rules, effects));
        }
    }

    /// Whether a status has waited behind a backlog while those of the new protocol overtook it. A region with empty or old disks may
    /// really come back to this protocol.
    pub(super) fn is_overtaken(&self, now: Time, region: RegionId, status: &Status) -> bool {
        self.peers.get(&region).is_some_and(|peer| {
            let last = peer.status.as_ref();
            let is_known =
                last.is_some_and(|it| it.coverage.knows_incarnations_of(&status.coverage));
            is_known
                && peer.subscription.is_some()
                && now.since(peer.status_at) < self.settings.silence_max
        })
    }

    /// Whether another region is comparing its records. It will need the changes that follow.
    pub(super) fn is_being_compared(&self, now: Time) -> bool {
        let mut requests = self.peers.values().filter_map(|it| it.legacy.requested_at);
        requests.any(|at| now.since(at) < self.settings.silence_max)
    }

    /// Proposes a page, unless it would leave a gap or is already proposed.
    fn propose_page(
        &mut self,
        now: Time,
        page: ReplicationBatch,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let origin = page.origin;
        let applied = state.coverage.applied.get(origin);
        // A proposal that is not applied after a while was lost or ignored.
        let proposed = self
            .legacy
            .proposed
            .get(&origin)
            .filter(|(_, at)| now.since(*at) <= self.settings.silence_max / 2);
        let known = proposed.map_or(applied, |(upto, _)| applied.max(*upto));
        if page.after > known || page.upto <= known {
            return;
        }
        self.legacy.proposed.insert(origin, (page.upto, now));
        effects.push(Effect::Propose(Command::Merge {
            page,
            rules: self.rules,
        }));
    }

    /// Sets this partition's turn, if a status ends the silence of a region.
    pub(super) fn delay_catch_up(
        &mut self,
        now: Time,
        from: RegionId,
        status: &Status,
        state: &State,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let silence = now.since(peer.heard_at);
        if silence < self.settings.silence_max {
            return;
        }
        // A third region may have relayed the changes meanwhile.
        let latest = |it: &Coverage| it.latest.get(&self.region).map_or(0, |at| at.micros);
        let missed = latest(&state.coverage).saturating_sub(latest(&status.coverage));
        let turns = (silence.min(Duration::from_micros(missed)) / OUTAGE_SHARE).min(TURNS_MAX);
        let (number, count) = self.settings.place;
        peer.legacy.catch_up_at = now.after(turns * number.into() / count.max(1).into());
    }

    /// Whether a region is reachable, but its changes of the last seconds are missing. They may be waiting for their turn.
    pub(crate) fn is_catching_up(&self, now: Time, region: RegionId) -> bool {
        let sent_at = self.status(region).map_or(0, |status| status.sent_at.0);
        let missing = Duration::from_micros(sent_at.saturating_sub(self.as_of(region).0));
        self.is_reachable(now, region) && missing >= self.settings.silence_max
    }

    /// Sends the backlog without further delay, because a client waits for replication.
    pub(super) fn end_catch_up_delay(&mut self) {
        for peer in self.peers.values_mut() {
            peer.legacy.catch_up_at = Time(0);
        }
    }

    /// Reads the next page for another region from the change log, if its window is open.
    pub(super) fn send_legacy_pages(
        &mut self,
        moment: ReplicationContext,
        to: RegionId,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let Some(peer) = self.peers.get_mut(&to).filter(|it| !it.streams(state)) else {
            return;
        };
        let Some(status) = &peer.status else { return };
        let pages_max = if moment.is_send_window_full {
            1
        } else {
            self.settings.pages_in_flight_max
        };
        let now = moment.time;
        if !peer.is_heard(now, &self.settings) {
            // The region is unreachable. It will say what it has when it returns.
            peer.legacy.windows.clear();
            return;
        }
        // This region's own changes are also sent to a region that has never heard of them.
        let is_unknown =
            |own: &Origin| !status.wants.contains(own) && status.coverage.applied.get(*own) == 0;
        let unknown = state.origin.filter(is_unknown);
        for origin in status.wants.iter().copied().chain(unknown) {
            let applied = status.coverage.applied.get(origin);
            let last = state.coverage.applied.get(origin);
            if now < peer.legacy.catch_up_at
                && last.saturating_sub(applied) >= self.settings.backlog_min
            {
                continue;
            }
            let window = peer.legacy.windows.entry(origin).or_default();
            // Without an acknowledgement for a while, the pages were lost.
            let is_lost = !window.pages.is_empty()
                && now.since(window.progress_at) > self.settings.silence_max / 2;
            if window.upto < applied || is_lost {
                window.pages.clear();
            }
            if window.pages.is_empty() {
                // The region may have fewer changes than before, if it was recovered.
                window.upto = applied;
                window.progress_at = now;
            }
            if last > window.upto && !window.is_reading && window.pages.len() < pages_max {
                if window.unsendable_after == Some(window.upto) {
                    effects.push(Effect::Send(to, truncated(origin, window.upto)));
                    continue;
                }
                window.is_reading = true;
                let query = PageQuery {
                    origin,
                    after: window.upto,
                    bytes_max: window
                        .bytes()
                        .max(FIRST_PAGE)
                        .min(self.settings.page_bytes_max),
                };
                effects.push(Effect::ReadPage(to, query));
            }
        }
    }
}

impl Comparison {
    fn on_tick(&mut self, now: Time, effects: &mut Vec<Effect>) {
        let Some(request) = &self.request else {
            if self.is_repaired && self.stage == Stage::Comparing {
                self.ask_next(now, effects);
            }
            return;
        };
        if now.since(self.sent_at) < RETRY_AFTER {
            return;
        }
        self.sent_at = now;
        self.retries += 1;
        if self.retries > RETRIES_MAX {
            self.stage = Stage::Done;
        }
        if self.theirs.is_none() {
            let message = RegionMessage::DigestRequest(request.clone());
            effects.push(Effect::Send(self.peer, message));
        }
    }
}

/// A message that tells a region to get the change that follows `after` by anti-entropy.
fn truncated(origin: Origin, after: u64) -> RegionMessage {
    let number = after + 1;
    RegionMessage::Truncated(Dot { origin, number })
}
