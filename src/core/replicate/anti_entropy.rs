//! Decides when to run anti-entropy, and carries out what the [`Comparison`] asks for.

use crate::state::Command;
use crate::state::ranges::Summaries;
use crate::{RegionId, Time};

use super::{
    CompareResponse, Comparison, Effect, LocalState, Peer, ReplicationContext, Replicator, Status,
    StreamItem, unique_number,
};

impl Replicator {
    /// Handles the result of [`Effect::Summarize`].
    pub fn on_summaries(&mut self, now: Time, summaries: Summaries, effects: &mut Vec<Effect>) {
        if let Some(comparison) = &mut self.comparison
            && let Some(peer) = self.peers.get_mut(&comparison.peer())
        {
            let request = StreamItem::Compare(comparison.on_summaries(now, summaries));
            effects.push(Effect::Send(
                comparison.peer(),
                peer.stream.wrap(now, request),
            ));
            effects.extend(comparison.next_scopes().map(Effect::Summarize));
        }
    }

    /// The region that anti-entropy is comparing with.
    pub(crate) fn comparing_with(&self) -> Option<RegionId> {
        match &self.legacy.comparison {
            Some(legacy) => Some(legacy.peer()),
            None => self.comparison.as_ref().map(Comparison::peer),
        }
    }

    pub(super) fn on_compared(
        &mut self,
        from: RegionId,
        answer: CompareResponse,
        effects: &mut Vec<Effect>,
    ) {
        let Some(comparison) = self.comparison.as_mut().filter(|it| it.peer() == from) else {
            return;
        };

        let records = comparison.on_answer(answer.id, answer.findings);
        if !records.is_empty() {
            effects.push(Effect::Propose(Command::Repair {
                records,
                sender: answer.sender,
                rules: self.rules,
            }));
        }
        effects.extend(comparison.next_scopes().map(Effect::Summarize));
    }

    /// A [`Command::Repair`] has been applied.
    pub(super) fn on_repaired(&mut self) {
        if let Some(comparison) = &mut self.comparison {
            comparison.on_repaired();
        }
        if let Some(comparison) = &mut self.legacy.comparison {
            comparison.on_repaired();
        }
    }

    /// Runs anti-entropy with a region whose digest differs for a while although it has the same changes. If the changes
    /// differ, too, as they do while clients write, it runs less often.
    pub(super) fn compare(
        &mut self,
        moment: ReplicationContext,
        local: &LocalState<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let now = moment.time;
        let comparing = self.comparing_with();
        for (region, peer) in &mut self.peers {
            let is_equal = |status: &Status| status.root == local.root;
            let is_reachable = now.since(peer.heard_at) < self.settings.silence_max;
            if comparing == Some(*region)
                || !is_reachable
                || peer.status.as_ref().is_none_or(is_equal)
            {
                peer.agreed_at = now;
            }
        }

        let mut peers = self.peers.iter();
        if comparing.is_none()
            && let Some((&region, peer)) = peers.find(|(_, peer)| self.is_due(moment, peer, local))
        {
            if peer.streams(local.state) {
                let first_id = unique_number(self.term, now) >> 1;
                self.comparison = Some(Comparison::new(now, region, first_id));
            } else {
                self.begin_legacy_comparison(now, region, effects);
            }
            self.peers.entry(region).and_modify(|it| it.agreed_at = now);
        }

        if let Some(comparison) = &mut self.comparison
            && let Some(peer) = self.peers.get_mut(&comparison.peer())
        {
            if comparison.is_done() || now.since(peer.heard_at) >= self.settings.silence_max {
                self.comparison = None;
                return;
            }

            if let Some(probe) = comparison.probe(now) {
                let probe = peer.stream.wrap(now, StreamItem::Compare(probe));
                effects.push(Effect::Send(comparison.peer(), probe));
            }
            effects.extend(comparison.next_scopes().map(Effect::Summarize));
        }
    }

    fn is_due(&self, moment: ReplicationContext, peer: &Peer, local: &LocalState<'_>) -> bool {
        let every = self.settings.compare_every;
        let differs_for = moment.time.since(peer.agreed_at);
        let Some(status) = &peer.status else {
            return false;
        };
        if status.coverage.applied == local.state.coverage.applied {
            return differs_for >= every;
        }

        // While a region catches up, a comparison would only find the backlog, and send it a second time.
        let is_catching_up = || {
            let mut reachable = self
                .regions()
                .filter(|it| self.is_reachable(moment.time, **it));
            self.scan_source().is_some()
                || peer.scan().is_some()
                || reachable.any(|it| self.is_behind(moment, *it))
        };
        differs_for >= every * 60 && !(peer.streams(local.state) && is_catching_up())
    }
}
