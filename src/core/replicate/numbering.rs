//! What the other regions know of this region's change numbers, and the origin with which it begins new ones.

use crate::state::State;
use crate::{Origin, Wall};

use super::{Peer, Replicator};

impl Replicator {
    /// Whether every other region has said that it has no change of this origin, and knows no incarnation, that this state lacks.
    pub(crate) fn is_numbering_confirmed(&self, state: &State, own: Origin) -> bool {
        let last = state.coverage.applied.get(own);
        let confirms = |peer: &Peer| {
            let Some(status) = &peer.status else {
                return false;
            };
            let known = status.coverage.incarnations.get(&own.region);
            let staged = peer
                .subscription
                .as_ref()
                .map_or(0, |it| it.staged.get(own));

            known <= Some(&own.incarnation) && peer.applied(own).max(staged) <= last
        };
        self.peers.values().all(confirms)
    }

    /// The origin for a new numbering that the other regions have not asked for.
    pub(crate) fn next_origin(&self, state: &State, wall: Wall) -> Origin {
        // The others may have given up this copy of a cache, with a number from their clocks. A higher one would hide that from it.
        let wall = if self.may_be_emptied(state) {
            Wall(0)
        } else {
            wall
        };
        state.coverage.new_origin(self.region, wall)
    }
}
