//! What the other members of a Raft group have said about their logs. Any replica may be the next leader, so each keeps what they lack.

use std::collections::BTreeMap;

use sterna_consensus::{LogIndex, ReplicaId};

use crate::node::cluster::node_of;
use crate::node::protocol::LogPosition;
use crate::node::replica::snapshot::BREAK_MAX;
use crate::{Duration, NodeId, Time};

/// A member that has not repeated its position for this long is away.
const AWAY_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct MemberPositions(BTreeMap<ReplicaId, LastReport>);

#[derive(Debug, Default)]
struct LastReport {
    position: LogPosition,
    at: Time,
    /// The highest index since the member last had no log. A restart lowers its commit index, but its log still has those entries.
    highest: LogIndex,
    /// Its node has connected again at `at`, and has not reported since.
    is_unconfirmed: bool,
}

impl MemberPositions {
    pub(crate) fn record(&mut self, now: Time, member: ReplicaId, position: LogPosition) {
        let heard = self.0.entry(member).or_default();
        heard.position = position;
        heard.at = now;
        heard.is_unconfirmed = false;
        heard.highest = match position.index {
            0 => 0,
            index => index.max(heard.highest),
        };
    }

    pub(crate) fn on_connected(&mut self, now: Time, node: NodeId) {
        for (_, heard) in self.0.iter_mut().filter(|(id, _)| node_of(**id) == node) {
            heard.at = now;
            heard.is_unconfirmed = true;
        }
    }

    /// Forgets the members whose nodes have come back with another disk.
    pub(crate) fn forget_unconfirmed(&mut self, now: Time) {
        self.0
            .retain(|_, heard| !heard.is_unconfirmed || now.since(heard.at) < AWAY_AFTER);
    }

    /// `None` if the member has reported nothing since this node started.
    pub(crate) fn of(&self, member: ReplicaId) -> Option<LogPosition> {
        self.0.get(&member).map(|heard| heard.position)
    }

    /// The member may need the entries after this one. `None` if it is away, and will need a snapshot anyway.
    pub(crate) fn needed_after(
        &self,
        now: Time,
        member: ReplicaId,
        available_after: LogIndex,
    ) -> Option<LogIndex> {
        let Some(heard) = self.0.get(&member) else {
            return Some(0);
        };

        // One that is here is about to fetch its snapshot, which may end at any entry that is still there.
        let is_here = now.since(heard.at) < AWAY_AFTER;
        (is_here || heard.highest >= available_after).then_some(heard.highest)
    }

    pub(crate) fn is_any_copying(&self, now: Time) -> bool {
        self.0
            .values()
            .any(|heard| heard.position.is_copying && now.since(heard.at) < BREAK_MAX)
    }
}
