//! Handles the messages of other regions. Those with timestamps that are ahead wait for this region's clock.

use crate::compare::DigestData;
use crate::state::{Command, ReplicationBatch, State};
use crate::time::micros;
use crate::{Duration, Origin, RegionId, Time};

use super::{Effect, RegionMessage, ReplicationContext, Replicator};

impl Replicator {
    /// Handles a message from the leader of another region.
    pub fn on_message(
        &mut self,
        moment: ReplicationContext,
        from: RegionId,
        message: RegionMessage,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        if let RegionMessage::Status(status) = &message {
            self.delay_catch_up(moment.time, from, status, state);
        }
        let limit = self.timestamp_limit(moment);
        let too_far = limit.saturating_add(micros(self.settings.max_offset));
        // The sender may also relay the changes of all other regions.
        let early_max = self.settings.pages_in_flight_max * (self.peers.len() + 1);
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        peer.heard_at = moment.time;
        let latest = latest_timestamp(&message);
        if latest > too_far {
            // The clocks there are or were wrong. The sender repeats pages, and a new comparison begins later.
            peer.refused = Some((moment.time, latest));
            let is_answer = matches!(message, RegionMessage::DigestResponse(_));
            self.comparison
                .take_if(|comparison| is_answer && comparison.peer() == from);
        } else if matches!(message, RegionMessage::Status(_))
            || (latest <= limit && peer.early.is_empty())
        {
            self.handle(moment, from, message, state, effects);
        } else if peer.early.len() < early_max {
            peer.early.push_back((latest, message));
        }
    }

    /// A page was dropped before it was proposed, or could not be merged. It may come again.
    pub(crate) fn on_merge_dropped(&mut self) {
        self.proposed.clear();
    }

    pub(super) fn handle(
        &mut self,
        moment: ReplicationContext,
        from: RegionId,
        message: RegionMessage,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let now = moment.time;
        if self.is_given_up(moment, &message, state, effects) {
            return;
        }
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        match message {
            RegionMessage::Status(mut status) => {
                let has_more = |own: &Origin| {
                    status.coverage.applied.get(*own) > state.coverage.applied.get(*own)
                };
                // This region has lost some of its own changes, although it has applied the whole log. It must not use
                // their numbers again.
                if state.last_applied.term == self.term
                    && state.origin.as_ref().is_some_and(has_more)
                {
                    let origin = state.coverage.new_origin(self.region, moment.wall);
                    effects.push(Effect::Propose(Command::StartIncarnation { origin }));
                }
                if !state.coverage.knows_incarnations_of(&status.coverage) {
                    let incarnations = status.coverage.incarnations.clone();
                    effects.push(Effect::Propose(Command::Incarnations(incarnations)));
                }
                for (origin, window) in &mut peer.windows {
                    let applied = status.coverage.applied.get(*origin);
                    let before = window.pages.len();
                    window.pages.retain(|(upto, _)| *upto > applied);
                    if window.pages.len() < before {
                        window.progress_at = now;
                    }
                }
                if peer.status.is_none() {
                    self.first_seen.join(&status.coverage.applied);
                }
                peer.delay = Duration::from_micros(moment.wall.0.saturating_sub(status.sent_at.0));
                // The status was sent in the past, whatever the sender's clock shows.
                status.sent_at = status.sent_at.min(moment.wall);
                peer.status = Some(status);
                self.update_as_of(state);
                self.send_changes(moment, from, state, effects);
            }
            RegionMessage::Page(page) => self.propose_page(now, page, state, effects),
            RegionMessage::Truncated(next) if state.coverage.applied.covers(next) => {}
            RegionMessage::Truncated(_) => self.begin_comparison(now, from, effects),
            RegionMessage::DigestRequest(request) => {
                peer.requested_at = Some(now);
                effects.push(Effect::ReadAnswer(from, request));
            }
            RegionMessage::DigestResponse(answer) => {
                if let Some(comparison) = &mut self.comparison
                    && comparison.peer() == from
                {
                    comparison.on_answer(now, answer, effects);
                    self.end_comparison();
                }
            }
            // These are about evictions, and change no data.
            RegionMessage::IdleRequest { .. } | RegionMessage::IdleResponse { .. } => {}
        }
    }

    /// The latest timestamp that is accepted from other regions now, in microseconds.
    pub(super) fn timestamp_limit(&self, moment: ReplicationContext) -> u64 {
        let half = micros(self.settings.max_offset / 2);
        moment.wall.0.saturating_add(half)
    }

    /// The next message of a region that no longer has to wait for this region's clock.
    pub(super) fn pop_due(
        &mut self,
        moment: ReplicationContext,
        region: RegionId,
    ) -> Option<RegionMessage> {
        let limit = self.timestamp_limit(moment);
        let early = &mut self.peers.get_mut(&region)?.early;
        let latest = early.front()?.0;
        if latest > limit.saturating_add(micros(self.settings.max_offset)) {
            // This region's clock was set back since. The sender repeats the pages.
            early.clear();
        }
        if latest > limit {
            return None;
        }
        early.pop_front().map(|(_, message)| message)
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
            .proposed
            .get(&origin)
            .filter(|(_, at)| now.since(*at) <= self.settings.silence_max / 2);
        let known = proposed.map_or(applied, |(upto, _)| applied.max(*upto));
        if page.after > known || page.upto <= known {
            return;
        }
        self.proposed.insert(origin, (page.upto, now));
        effects.push(Effect::Propose(Command::Merge {
            page,
            rules: self.rules,
        }));
    }
}

/// The latest timestamp that a message would bring to this region, in microseconds. 0 if it brings none.
fn latest_timestamp(message: &RegionMessage) -> u64 {
    let (records, sender) = match message {
        RegionMessage::Page(page) => (page.records.as_slice(), &page.sender),
        RegionMessage::DigestResponse(answer) => match &answer.found {
            DigestData::Records(records) => (records.as_slice(), &answer.coverage),
            DigestData::Children(_) | DigestData::Leaves(_) => (&[][..], &answer.coverage),
        },
        RegionMessage::Status(_)
        | RegionMessage::Truncated(_)
        | RegionMessage::DigestRequest(_)
        | RegionMessage::IdleRequest { .. }
        | RegionMessage::IdleResponse { .. } => return 0,
    };
    let mut latest = sender.collected_at.micros;
    for record in records.iter().filter_map(|(_, record)| record.as_ref()) {
        record.for_each_version(|timestamp, _| latest = latest.max(timestamp.micros));
    }
    latest
}
