//! Reads a backlog from a snapshot when the other region asks for that, so that its batches add up to a whole state.
//!
//! This only serves progress. If the snapshot is lost, the stream reads the newest state, and the region asks again.

use crate::state::{ChangesQuery, State};
use crate::{Coverage, Origin, Pinned, RegionId, Time, VersionVector};

use super::{Effect, Peer, RegionMessage, Replicator, StreamQuery};

/// The state of a partition at one instant.
#[derive(Clone, PartialEq, Debug)]
pub struct StreamSnapshot {
    /// The store.
    pub store: Pinned,
    /// The changes in it.
    pub coverage: Coverage,
}

impl Peer {
    /// Reads a batch from the snapshot if that has its first change.
    pub(super) fn query_for(&self, query: ChangesQuery) -> StreamQuery {
        match &self.snapshot {
            Some(snapshot)
                if snapshot.coverage.applied.get(query.page.origin) > query.page.after =>
            {
                StreamQuery::PinnedChanges(query, snapshot.store.clone())
            }
            Some(_) | None => StreamQuery::Changes(query),
        }
    }

    fn lacks_snapshot(&self, state: &State) -> bool {
        self.snapshot.is_none() && self.awaits_any(&state.coverage.applied, state)
    }

    /// Whether the region waits for any of these changes from a log here.
    fn awaits_any(&self, changes: &VersionVector, state: &State) -> bool {
        let is_awaited = |origin: &Origin| {
            let start = state.log_start(*origin);
            (start..changes.get(*origin)).contains(&self.received(*origin))
        };
        self.status.iter().flat_map(|it| &it.wants).any(is_awaited)
    }
}

impl Replicator {
    /// Takes the snapshots that regions have asked for, and releases those that are of no more use.
    pub(super) fn update_snapshots(&mut self, now: Time, state: &State, effects: &mut Vec<Effect>) {
        let mut pinned = Vec::new();
        for (region, peer) in &mut self.peers {
            let is_reachable = peer.is_heard(now, &self.settings);
            let is_useful = |snapshot: &StreamSnapshot| {
                is_reachable
                    && snapshot.store.get().is_some()
                    && snapshot.coverage.knows_incarnations_of(&state.coverage)
                    && peer.awaits_any(&snapshot.coverage.applied, state)
            };
            if peer.snapshot.as_ref().is_some_and(|it| !is_useful(it)) {
                peer.snapshot = None;
            }

            let round = peer.subscription.snapshot_round;
            let is_asked = std::mem::replace(&mut peer.snapshot_round, round) < round;
            if is_asked && peer.lacks_snapshot(state) {
                effects.push(Effect::Pin(*region));
                pinned.push((*region, round));
            }
        }

        // Like a marker of Chandy and Lamport: the other sources pin before they merge a change that this snapshot lacks.
        if self.staging.is_causal {
            for (asker, round) in pinned {
                let sources = self.peers.keys().filter(|region| **region != asker);
                effects.extend(
                    sources.map(|to| Effect::Send(*to, RegionMessage::Pinned { asker, round })),
                );
            }
        }
    }

    /// Handles [`RegionMessage::Pinned`], unless the request itself has come first.
    pub(super) fn on_pinned(
        &self,
        asker: RegionId,
        round: u64,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let peer = self.peers.get(&asker);
        if peer.is_some_and(|it| it.snapshot_round < round && it.lacks_snapshot(state)) {
            effects.push(Effect::Pin(asker));
        }
    }
}
