//! After an outage, the partitions of a keyspace take turns to send what a region has missed. All at once, they would starve the clients of
//! both regions of CPU time.

use crate::state::State;
use crate::{Coverage, Duration, RegionId, Time};

use super::{Replicator, Status};

/// All turns together take the length of the outage divided by this.
const OUTAGE_SHARE: u32 = 10;
/// The time limit for all turns together. Large backlogs overlap, and go as fast as the other region merges them.
const TURNS_MAX: Duration = Duration::from_secs(6);

impl Replicator {
    /// Sets this partition's turn, if a status ends the silence of a region.
    pub(super) fn delay_catch_up(
        &mut self,
        now: Time,
        from: RegionId,
        status: &Status,
        state: &State,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let silence = now.since(peer.heard_at);
        if silence < self.settings.silence_max {
            return;
        }
        // A third region may have relayed the changes meanwhile.
        let latest = |it: &Coverage| it.latest.get(&self.region).map_or(0, |at| at.micros);
        let missed = latest(&state.coverage).saturating_sub(latest(&status.coverage));
        let turns = (silence.min(Duration::from_micros(missed)) / OUTAGE_SHARE).min(TURNS_MAX);
        let (number, count) = self.settings.place;
        peer.catch_up_at = now.after(turns * number.into() / count.max(1).into());
    }

    /// Whether a region is reachable, but its changes of the last seconds are missing. They may be waiting for their turn.
    pub(crate) fn is_catching_up(&self, now: Time, region: RegionId) -> bool {
        let sent_at = self.status(region).map_or(0, |status| status.sent_at.0);
        let missing = Duration::from_micros(sent_at.saturating_sub(self.as_of(region).0));
        self.is_reachable(now, region) && missing >= self.settings.silence_max
    }

    /// Sends the backlog without further delay, because a client waits for replication.
    pub(crate) fn end_catch_up_delay(&mut self) {
        for peer in self.peers.values_mut() {
            peer.catch_up_at = Time(0);
        }
    }
}
