//! Sends statuses and pages of the change logs to other regions.

use crate::state::{PageQuery, ReplicationBatch, State};
use crate::{Dot, Origin, RegionId, Time};

use super::{Effect, LocalState, RegionMessage, ReplicationContext, Replicator, Status};

/// The size of the first page, in bytes. Each further one is as large as all that are in flight, as in TCP's slow start.
const FIRST_PAGE: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct SendWindow {
    /// Changes up to this one have been sent.
    upto: u64,
    /// The last change and the size of each unacknowledged page.
    pub(super) pages: Vec<(u64, usize)>,
    /// The change after this one cannot be sent in a page. Finding that out is slow, so it is not read again.
    unsendable_after: Option<u64>,
    /// A page is being read.
    is_reading: bool,
    /// When a page was last acknowledged.
    pub(super) progress_at: Time,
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
            .and_then(|peer| peer.windows.get_mut(&query.origin))
        else {
            return;
        };
        window.is_reading = false;
        match page {
            Some(page) if page.upto > query.after => {
                window.upto = page.upto;
                window.pages.push((page.upto, page.size()));
                effects.push(Effect::Send(to, RegionMessage::Page(page)));
                self.send_changes(moment, to, state, effects);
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
        let windows = self.peers.values().flat_map(|peer| peer.windows.values());
        windows.map(SendWindow::bytes).sum()
    }

    /// Another region has a new leader. It waits for a status, and has perhaps not got what was sent to the last one.
    pub(crate) fn on_new_leader(&mut self, region: RegionId) {
        self.status_at = Time(0);
        let peer = self.peers.get_mut(&region).into_iter();
        for window in peer.flat_map(|peer| peer.windows.values_mut()) {
            window.pages.clear();
        }
    }

    pub(super) fn send_status(
        &mut self,
        moment: ReplicationContext,
        local: &LocalState<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let state = local.state;
        let (median, now) = (moment.median, moment.time);
        let last = self.last_status.as_ref();
        let has_changed = last.is_none_or(|last| {
            last.closed_timestamp != state.closed_timestamp
                || last.root != local.root
                || last.coverage != state.coverage
        });
        // Acknowledge merged changes at once, so that the sender's window moves on.
        let has_merged = last.is_none_or(|last| {
            let mut changes = state.coverage.applied.iter();
            changes
                .any(|dot| dot.origin.region != self.region && !last.coverage.applied.covers(dot))
        });
        // All partitions send their idle status at the same times, so that they share messages.
        let is_over = |interval| now >= self.status_at.next_multiple_of(interval);
        let is_due = is_over(self.settings.idle_status_every)
            || (has_changed && (has_merged || is_over(self.settings.status_every)));
        // A new leader may lack acknowledged writes until it has applied an entry of its own term.
        if !is_due || state.last_applied.term != self.term {
            return;
        }
        self.status_at = now;
        let mut status = Status {
            coverage: state.coverage.clone(),
            closed_timestamp: state.closed_timestamp,
            root: local.root,
            wants: Vec::new(),
            sent_at: median,
        };
        for region in self.peers.keys().copied().collect::<Vec<_>>() {
            status.wants = self.wants_from(now, region, state);
            let message = RegionMessage::Status(status.clone());
            effects.push(Effect::Send(region, message));
        }
        self.last_status = Some(status);
    }

    /// The origins whose changes this region requests from another. Each origin's changes come from its own region, or,
    /// if that is unreachable, from the region that has most of them.
    fn wants_from(&self, now: Time, region: RegionId, state: &State) -> Vec<Origin> {
        let mut origins = state.coverage.applied.clone();
        for peer in self.peers.values().filter_map(|peer| peer.status.as_ref()) {
            origins.join(&peer.coverage.applied);
        }
        let source = |origin: Origin| {
            let is_current = state
                .coverage
                .incarnations
                .get(&origin.region)
                .is_none_or(|current| *current <= origin.incarnation);
            if is_current && self.is_reachable(now, origin.region) {
                return Some(origin.region);
            }
            let peers = self.peers.iter();
            let reachable = peers.filter(|(region, _)| self.is_reachable(now, **region));
            let best = reachable.max_by_key(|(_, peer)| peer.applied(origin));
            best.map(|(region, _)| *region)
        };
        let wanted = origins
            .iter()
            .map(|dot| dot.origin)
            .filter(|origin| state.origin != Some(*origin) && source(*origin) == Some(region));
        wanted.collect()
    }

    /// Reads the next page for another region from the change log, if its window is open.
    pub(super) fn send_changes(
        &mut self,
        moment: ReplicationContext,
        to: RegionId,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let Some(peer) = self.peers.get_mut(&to) else {
            return;
        };
        let Some(status) = &peer.status else { return };
        let pages_max = if moment.is_send_window_full {
            1
        } else {
            self.settings.pages_in_flight_max
        };
        let now = moment.time;
        if now.since(peer.heard_at) >= self.settings.silence_max {
            // The region is unreachable. It will say what it has when it returns.
            peer.windows.clear();
            return;
        }
        // This region's own changes are also sent to a region that has never heard of them.
        let is_unknown =
            |own: &Origin| !status.wants.contains(own) && status.coverage.applied.get(*own) == 0;
        let unknown = state.origin.filter(is_unknown);
        for origin in status.wants.iter().copied().chain(unknown) {
            let applied = status.coverage.applied.get(origin);
            let last = state.coverage.applied.get(origin);
            if now < peer.catch_up_at && last.saturating_sub(applied) >= self.settings.backlog_min {
                continue;
            }
            let window = peer.windows.entry(origin).or_default();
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

/// A message that tells a region to get the change that follows `after` by anti-entropy.
fn truncated(origin: Origin, after: u64) -> RegionMessage {
    let number = after + 1;
    RegionMessage::Truncated(Dot { origin, number })
}
