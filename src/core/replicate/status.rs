//! Tells the other regions what this one has, and what it wants from each.

use crate::state::State;
use crate::{RegionId, Time, VersionVector};

use super::{
    Effect, Handled, LocalState, Peer, RegionMessage, ReplicationContext, Replicator, Standing,
    Status, Subscription,
};

impl Replicator {
    /// Whether [`Replicator::on_state`] would send a status that should not wait.
    pub(crate) fn has_status_due(&self) -> bool {
        self.peers.values().any(|peer| peer.is_status_due)
    }

    /// A client waits until other regions have some changes.
    pub(crate) fn on_client_waiting(&mut self, now: Time) {
        if now >= self.waiting_until {
            self.tell_all();
        }
        self.waiting_until = now.after(self.settings.idle_status_every);
    }

    /// Whether a client of another region waits until this one has some changes.
    pub(crate) fn is_waited_for(&self) -> bool {
        self.peers.values().any(|peer| peer.subscription.is_waiting)
    }

    /// Sends the next status to all regions without waiting for the interval.
    pub(super) fn tell_all(&mut self) {
        for peer in self.peers.values_mut() {
            peer.is_status_due = true;
        }
    }

    pub(super) fn send_status(
        &mut self,
        moment: ReplicationContext,
        local: &LocalState<'_>,
        effects: &mut Vec<Effect>,
    ) {
        // A new leader may lack acknowledged writes until it has applied an entry of its own term.
        let state = local.state;
        if state.last_applied.term != self.term {
            return;
        }

        self.acknowledge_merges(state);
        let is_periodic = self.is_interval_over(moment.time, local);
        if !is_periodic && !self.has_status_due() {
            return;
        }

        self.choose_sources(moment, state);
        let status = Status {
            coverage: state.coverage.clone(),
            closed_timestamp: state.closed_timestamp,
            root: local.root,
            wants: Vec::new(),
            sent_at: moment.median,
        };
        for (&region, peer) in &self.peers {
            if is_periodic || peer.is_status_due {
                let status = Status {
                    wants: self.wants_from(moment, region, state),
                    ..status.clone()
                };
                let subscription = self.subscription(moment, region, peer, state);
                let message = RegionMessage::StreamStatus(status, Box::new(subscription));
                effects.push(Effect::Send(region, message));
            }
        }

        let is_merging = !self.merging(state).is_empty();
        for peer in self.peers.values_mut() {
            if std::mem::take(&mut peer.is_status_due) || is_periodic {
                peer.told_truncated = peer.unsendable(state);

                // The batches that are being merged are still in flight for their sender.
                if !is_merging {
                    peer.unacknowledged_batches = 0;
                }
            }
        }
        if is_periodic {
            self.status_at = moment.time;
            self.last_status = Some(status);
        }
    }

    /// All partitions send their periodic statuses at the same times, so that they share packets.
    fn is_interval_over(&self, now: Time, local: &LocalState<'_>) -> bool {
        let Some(last) = &self.last_status else {
            return true;
        };

        let is_over = |interval| now >= self.status_at.next_multiple_of(interval);
        let has_changed = || {
            last.closed_timestamp != local.state.closed_timestamp
                || last.root != local.root
                || last.coverage != local.state.coverage
        };
        is_over(self.settings.idle_status_every)
            || is_over(self.settings.status_every) && has_changed()
    }

    /// The periodic status acknowledges merged changes. Only regions with a waiting client hear of them at once, and their sender if it
    /// might soon have to stop. Otherwise, the acknowledgements of small writes would take nearly as many bytes as the writes.
    fn acknowledge_merges(&mut self, state: &State) {
        let staged = state.staging.changes();
        for dot in staged.iter() {
            let source = self.sources.get(&dot.origin);
            if let Some(peer) = source.and_then(|it| self.peers.get_mut(it)) {
                peer.is_status_due |= !self.staging.acknowledged.covers(dot);
            }
        }
        self.staging.acknowledged = staged;

        // Parts are large, so these statuses are rare.
        let part_bytes = state.staging.incomplete_bytes();
        if self.staging.acknowledged_part_bytes != part_bytes {
            self.staging.acknowledged_part_bytes = part_bytes;
            self.tell_all();
        }

        for dot in state.coverage.applied.iter() {
            if Some(dot.origin) == state.origin || self.acknowledged.covers(dot) {
                continue;
            }

            self.acknowledged.add(dot);
            let source = self.sources.get(&dot.origin);
            for (region, peer) in &mut self.peers {
                let may_be_waiting = peer.status.is_none() || peer.subscription.is_waiting;
                let is_half_used =
                    2 * peer.unacknowledged_batches >= self.settings.pages_in_flight_max;
                peer.is_status_due |= may_be_waiting || source == Some(region) && is_half_used;
            }
        }
    }

    fn standing(&self, moment: ReplicationContext, state: &State) -> Standing {
        if self.is_filling() || self.may_become_whole(moment.time, state) {
            Standing::Torn
        } else if self.has_backlog(moment) {
            Standing::Behind
        } else {
            Standing::Current
        }
    }

    /// See [`Subscription::merging`].
    fn merging(&self, state: &State) -> VersionVector {
        let proposed = self.proposed.iter();
        let merging = proposed.filter(|dot| dot.number > state.received(dot.origin));
        merging.collect()
    }

    fn subscription(
        &self,
        moment: ReplicationContext,
        region: RegionId,
        peer: &Peer,
        state: &State,
    ) -> Subscription {
        Subscription {
            handled: Handled {
                message: peer.handled,
                parts: self.parts_status(state),
            },
            merging: self.merging(state),
            staged: state.staging.changes(),
            snapshot_round: self.staging.snapshot_round,
            has_snapshot: peer.snapshot.is_some(),
            scan: self.scan_status(region, state),
            scanned: state.scanned.clone(),
            truncated: peer.unsendable(state),
            load: peer.link.load,
            is_waiting: moment.time < self.waiting_until,
            standing: self.standing(moment, state),
        }
    }
}
