//! Decides when to run anti-entropy, and proposes the repairs that the [`Comparison`] finds.

use crate::RegionId;
use crate::state::{Command, State, needs_of_repair};

use super::{
    CompareResponse, Comparison, Effect, LocalState, Peer, ReplicationContext, Replicator,
    Standing, Status, unique_number,
};

impl Replicator {
    /// The region that anti-entropy is comparing with.
    pub(crate) fn comparing_with(&self) -> Option<RegionId> {
        self.comparison.as_ref().map(Comparison::peer)
    }

    pub(super) fn on_compared(
        &mut self,
        from: RegionId,
        answer: CompareResponse,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let Some(comparison) = self.comparison.as_mut().filter(|it| it.peer() == from) else {
            return;
        };

        // A record with changes that have not arrived comes with its log.
        let records = comparison.on_answer(answer.id, answer.findings, |record| {
            let needs = needs_of_repair(record, &answer.sender);
            state.coverage.applied.includes(&needs)
        });
        if !records.is_empty() {
            effects.push(Effect::Propose(Command::Repair {
                records,
                sender: answer.sender,
                rules: self.rules,
            }));
        }
    }

    /// A [`Command::Repair`] has been applied.
    pub(super) fn on_repaired(&mut self) {
        if let Some(comparison) = &mut self.comparison {
            comparison.on_repaired();
        }
    }

    /// Runs anti-entropy with a region whose digest differs for a while although it has the same changes. If the changes
    /// differ, too, as they do while clients write, it runs less often.
    pub(super) fn compare(&mut self, moment: ReplicationContext, local: &LocalState<'_>) {
        let now = moment.time;
        let comparing = self.comparing_with();
        let is_scanning = self.scan_source().is_some();
        for (region, peer) in &mut self.peers {
            // A scan brings records long before the version vector shows them. A comparison would send them a second time.
            if is_scanning || peer.scan().is_some() {
                self.comparison.take_if(|it| it.peer() == *region);
                peer.agreed_at = now;
            }

            // A torn region does not answer, and must not keep this one from comparing with others.
            if peer.is_torn() {
                self.comparison.take_if(|it| it.peer() == *region);
            }

            let is_equal = |status: &Status| status.root == local.root;
            let is_reachable = peer.is_heard(now, &self.settings);
            if comparing == Some(*region)
                || !is_reachable
                || peer.status.as_ref().is_none_or(is_equal)
            {
                peer.agreed_at = now;
            }
        }

        let mut peers = self.peers.iter();
        if comparing.is_none()
            && let Some((&region, _)) = peers.find(|(_, peer)| self.is_due(moment, peer, local))
        {
            let first_id = unique_number(self.term, now) >> 1;
            self.comparison = Some(Comparison::new(now, region, first_id));
            self.peers.entry(region).and_modify(|it| it.agreed_at = now);
        }

        if let Some(comparison) = &self.comparison
            && (comparison.is_done() || !self.may_be_reachable(now, comparison.peer()))
        {
            self.comparison = None;
        }
    }

    fn is_due(&self, moment: ReplicationContext, peer: &Peer, local: &LocalState<'_>) -> bool {
        let every = self.settings.compare_every;
        let differs_for = moment.time.since(peer.agreed_at);
        let Some(status) = &peer.status else {
            return false;
        };
        let has_same_changes = status.coverage.applied == local.state.coverage.applied;
        let patience = if has_same_changes { every } else { every * 60 };

        // While a region catches up, a comparison would only find the backlog, and send it a second time.
        differs_for >= patience
            && peer.subscription.standing == Standing::Current
            && !self.has_backlog(moment)
    }
}
