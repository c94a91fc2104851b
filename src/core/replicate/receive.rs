//! Handles the messages of other regions. Those with timestamps that are ahead wait for this region's clock.

use crate::model::time::micros;
use crate::state::{Command, Inbound, ReplicationBatch, State};
use crate::{Dot, Duration, Origin, Record, RecordKey, RegionId, VersionVector};

use super::early::{Horizon, Verdict};
use super::sources::is_current;
use super::{
    Effect, RegionMessage, ReplicationContext, Replicator, Status, StreamItem, StreamMessage,
    Subscription,
};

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
        // Its sender repeats everything by the present protocol, once its partition has risen.
        if message.is_retired() {
            return;
        }

        self.rest.end();
        let horizon = self.horizon(moment);
        // The sender may also relay the changes of all other regions.
        let early_max = self.settings.pages_in_flight_max * (self.peers.len() + 1);
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        // A region that returns must learn what this one wants.
        let has_returned = !peer.is_heard(moment.time, &self.settings);
        peer.is_status_due |= has_returned;
        if has_returned || peer.status.is_none() {
            peer.reachable_since = moment.time;
        }
        peer.heard_at = moment.time;

        let is_page = message.page().is_some();
        let number = message.number();
        match peer.early.admit(moment.time, message, horizon, early_max) {
            Verdict::Accepted(message) => self.handle(moment, from, message, state, effects),
            Verdict::Held => {}
            // The clocks there are or were wrong. The sender repeats pages, and a new comparison begins later.
            Verdict::Refused => {
                if number.is_some() {
                    peer.handled = number;
                    peer.is_status_due = true;
                }
                if !is_page {
                    self.comparison.take_if(|it| it.peer() == from);
                }
            }
        }
    }

    /// A batch was dropped before it was proposed, or could not be merged. The next status shows its sender that.
    pub(crate) fn on_merge_dropped(&mut self) {
        self.proposed = VersionVector::default();
        self.proposed_parts.clear();
        self.scan.proposed = None;
        self.scan.adopting = None;
        self.staging.proposed_step = None;
        self.tell_all();
    }

    /// The last change of an origin that this region has, or is merging.
    pub(super) fn accepted(&self, origin: Origin, state: &State) -> u64 {
        state.received(origin).max(self.proposed.get(origin))
    }

    pub(super) fn handle(
        &mut self,
        moment: ReplicationContext,
        from: RegionId,
        message: RegionMessage,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_given_up(&message, state, effects) {
            return;
        }

        match message {
            RegionMessage::Pinned { asker, round } => self.on_pinned(asker, round, state, effects),
            RegionMessage::StreamStatus(status, mut subscription) => {
                // Only their source can go on with the parts of an entry.
                let parts = &mut subscription.handled.parts;
                parts.retain(|_, it| Some(it.source) == state.origin);

                self.follow_incarnations(moment, &status, state, effects);
                self.on_status(moment, from, status, *subscription, state);
                self.update_snapshots(moment.time, state, effects);
            }
            RegionMessage::Stream(message) => self.on_stream(moment, from, message, state, effects),
            // The first are retired. The others are about evictions and sessions, and change no data.
            RegionMessage::Status(_)
            | RegionMessage::Page(_)
            | RegionMessage::Truncated(_)
            | RegionMessage::DigestRequest(_)
            | RegionMessage::DigestResponse(_)
            | RegionMessage::IdleRequest { .. }
            | RegionMessage::IdleResponse { .. }
            | RegionMessage::Watermark(_)
            | RegionMessage::WantWatermarks { .. } => {}
        }
    }

    fn follow_incarnations(
        &self,
        moment: ReplicationContext,
        status: &Status,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        // This region has lost some of its own changes, although it has applied the whole log. It must not use their numbers again.
        let has_more =
            |own: Origin| status.coverage.applied.get(own) > state.coverage.applied.get(own);
        let has_applied_log = state.last_applied.term == self.term;
        if has_applied_log
            && (state.origin.is_some_and(has_more) || self.must_outnumber_predecessor(state))
        {
            let origin = state.coverage.new_origin(self.region, moment.wall);
            effects.push(Effect::Propose(Command::StartIncarnation { origin }));
        }

        if !state.coverage.knows_incarnations_of(&status.coverage) {
            let incarnations = status.coverage.incarnations.clone();
            effects.push(Effect::Propose(Command::Incarnations(incarnations)));
        }
    }

    /// A region that has returned empty with an earlier clock has a lower incarnation than before, so the others still wait for the
    /// old one. A leader corrects that only once, because two rival groups would outnumber each other for ever.
    fn must_outnumber_predecessor(&self, state: &State) -> bool {
        let is_outnumbered = state.origin.is_some_and(|own| !is_current(own, state));
        is_outnumbered && !state.staging.is_merging() && !self.has_new_origin
    }

    fn on_status(
        &mut self,
        moment: ReplicationContext,
        from: RegionId,
        mut status: Status,
        subscription: Subscription,
        state: &State,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        if peer.status.is_none() {
            self.first_seen.join(&status.coverage.applied);
        }

        // Answer at once if there is a new origin to subscribe to, or if a client there has begun to wait.
        let known = peer.status.as_ref().map(|last| &last.coverage.incarnations);
        peer.is_status_due |= known != Some(&status.coverage.incarnations);
        peer.is_status_due |= subscription.is_waiting && !peer.subscription.is_waiting;

        peer.delay = Duration::from_micros(moment.wall.0.saturating_sub(status.sent_at.0));
        // The status was sent in the past, whatever the sender's clock shows.
        status.sent_at = status.sent_at.min(moment.wall);
        peer.milestones.on_status(from, &status, state);
        peer.status = Some(status);
        peer.subscription = subscription;

        peer.acknowledge(moment.time);
        peer.is_status_due |= peer.unsendable(state) != peer.told_truncated;
        self.update_as_of(state);
    }

    fn on_stream(
        &mut self,
        moment: ReplicationContext,
        from: RegionId,
        message: StreamMessage,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };

        // After a gap, the sender should learn at once what is missing.
        let last = peer.handled.replace(message.number);
        peer.is_status_due |= last != message.number.checked_sub(1);
        peer.unacknowledged_batches += usize::from(message.item.is_batch());

        match message.item {
            StreamItem::Probe => peer.is_status_due = true,
            StreamItem::Changes(page, outlines) => {
                let origin = page.origin;
                self.propose_changes(page, outlines, state, effects);
                self.consider_detour(moment, origin, state);
            }
            StreamItem::Part(page, outlines, part) => {
                self.propose_part(page, outlines, part, state, effects);
            }
            StreamItem::Scan(batch) => self.propose_scan(batch, state, effects),
            StreamItem::Compare(request) => peer.stream.on_request(request),
            StreamItem::Compared(answer) => self.on_compared(from, answer, state, effects),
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
        let horizon = self.horizon(moment);
        self.peers.get_mut(&region)?.early.pop_due(horizon)
    }

    fn horizon(&self, moment: ReplicationContext) -> Horizon {
        Horizon::new(self.timestamp_limit(moment), self.settings.max_offset)
    }

    /// Proposes a batch, unless it would leave a gap or is already proposed.
    fn propose_changes(
        &mut self,
        page: ReplicationBatch,
        outlines: Vec<(RecordKey, Record)>,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let origin = page.origin;
        if !(page.after..page.upto).contains(&self.accepted(origin, state)) {
            return;
        }

        let number = page.upto;
        self.proposed.add(Dot { origin, number });
        self.proposed_parts.remove(&origin);
        if let Some(writer) = self.peers.get_mut(&origin.region) {
            writer.milestones.on_changes(&page);
        }

        self.propose_inbound(Inbound::Changes(page, outlines), effects);
    }
}
