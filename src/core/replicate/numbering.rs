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
            let staged = peer.subscription.staged.get(own);

            known <= Some(&own.incarnation) && peer.applied(own).max(staged) <= last
        };
        self.peers.values().all(confirms)
    }

    /// The origin for a new numbering that the other regions have not asked for.
    pub(crate) fn next_origin(&self, state: &State, wall: Wall) -> Origin {
        if !self.may_be_emptied(state) {
            return state.coverage.new_origin(self.region, wall);
        }

        // The others may have given up this copy of a cache, with a number from their clocks. A higher one would hide that from it. They
        // had not done so when they made the last change that it has, so any number up to that time is safe. Among these, the clock
        // chooses at random, because the next one may have been taken after the copy of the disks was made.
        let next = state.coverage.new_origin(self.region, Wall(0));
        let latest = state.coverage.latest.iter();
        let of_others = latest.filter(|(region, _)| **region != self.region);
        let heard_s = of_others.map(|(_, it)| it.micros / 1_000_000).max();

        // Half of the range stays for later restarts.
        let room = heard_s.unwrap_or(0).saturating_sub(next.incarnation.into()) / 2;
        let skipped = u32::try_from(wall.0 % (room + 1)).unwrap_or(0);
        Origin {
            incarnation: next.incarnation.saturating_add(skipped),
            ..next
        }
    }
}
