//! After an outage, the partitions of a keyspace take turns to send what a region has missed. All at once, they would take the
//! processors of both regions from the clients.

use crate::{Duration, Time};

use super::{Peer, Replicator};

/// All turns together take this part of the outage.
const OUTAGE_SHARE: u32 = 10;
/// And no longer than this. Large backlogs overlap, and go as fast as the other region merges them.
const TURNS_MAX: Duration = Duration::from_secs(6);

impl Peer {
    /// The region is heard again. The partition has this [place](super::Settings::place) in its keyspace.
    pub(super) fn on_return(&mut self, now: Time, (number, count): (u16, u16)) {
        let turns = (now.since(self.heard_at) / OUTAGE_SHARE).min(TURNS_MAX);
        self.turn_at = now.after(turns * number.into() / count.max(1).into());
    }
}

impl Replicator {
    /// A client waits for the replication, so no changes wait for their turn any longer.
    pub fn hurry(&mut self) {
        for peer in self.peers.values_mut() {
            peer.turn_at = Time(0);
        }
    }
}
