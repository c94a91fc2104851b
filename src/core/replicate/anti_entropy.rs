//! Decides when to run anti-entropy. [`crate::compare`] does it.

use crate::compare::{Comparison, DigestResponse};
use crate::{RegionId, Time};

use super::{Effect, LocalState, Peer, Replicator, Status};

impl Replicator {
    /// Handles the result of [`Effect::ReadOwn`].
    pub fn on_own_answer(&mut self, now: Time, answer: DigestResponse, effects: &mut Vec<Effect>) {
        if let Some(comparison) = &mut self.comparison {
            comparison.on_own_answer(now, answer, effects);
            self.end_comparison();
        }
    }

    /// A [`Command::Repair`](crate::Command::Repair) has been applied.
    pub fn on_repaired(&mut self) {
        if let Some(comparison) = &mut self.comparison {
            comparison.on_repaired();
        }
    }

    /// The region that anti-entropy is comparing with.
    pub(crate) fn comparing_with(&self) -> Option<RegionId> {
        self.comparison.as_ref().map(Comparison::peer)
    }

    /// Runs anti-entropy with a region whose digest differs for a while although it has the same changes. If the changes
    /// differ, too, as they do while clients write, it runs less often.
    pub(super) fn compare(&mut self, now: Time, local: &LocalState<'_>, effects: &mut Vec<Effect>) {
        let comparing = self.comparing_with();
        let silence_max = self.settings.silence_max;
        for (region, peer) in &mut self.peers {
            let is_equal = |status: &Status| status.root == local.root;
            let is_reachable = now.since(peer.heard_at) < silence_max;
            if comparing == Some(*region)
                || !is_reachable
                || peer.status.as_ref().is_none_or(is_equal)
            {
                peer.agreed_at = now;
            }
        }
        if let Some(comparison) = &mut self.comparison {
            comparison.on_tick(now, effects);
            comparison.adopt(local.state, effects);
            self.end_comparison();
            return;
        }
        let every = self.settings.compare_every;
        let is_due = |peer: &Peer| {
            let coverage = peer.status.as_ref().map(|status| &status.coverage);
            let has_same = coverage.is_some_and(|it| it.applied == local.state.coverage.applied);
            now.since(peer.agreed_at) >= if has_same { every } else { every * 60 }
        };
        let due = self.peers.iter().find(|(_, peer)| is_due(peer));
        if let Some((&region, _)) = due {
            self.begin_comparison(now, region, effects);
        }
    }

    pub(super) fn begin_comparison(
        &mut self,
        now: Time,
        region: RegionId,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(peer) = self.peers.get_mut(&region)
            && self.comparison.is_none()
        {
            peer.agreed_at = now;
            self.comparison = Some(Comparison::begin(now, region, self.rules, effects));
        }
    }

    pub(super) fn end_comparison(&mut self) {
        if self.comparison.as_ref().is_some_and(Comparison::is_done) {
            self.comparison = None;
        }
    }
}
