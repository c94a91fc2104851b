//! Linearizable reads (dissertation, §6.4). A read is valid if a majority was still in the leader's term after it began.

use serde::{Deserialize, Serialize};

use crate::leader::Leader;
use crate::raft::Role;
use crate::{LogIndex, Membership, Raft, Refused, ReplicaId, Term};

/// A linearizable read that waits for [`ReadState::ReadAt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingRead {
    term: Term,
    round: u64,
    index: LogIndex,
}

/// The state of a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadState {
    /// No majority has confirmed this leader yet, or the leader has not committed an entry of its term yet.
    Waiting,
    /// Read the state machine once it has applied this entry.
    ReadAt(LogIndex),
    /// This replica no longer leads. Retry on the new leader.
    Lost,
}

/// Travels with the result of [`Raft::read_for`]. The follower must [confirm](Raft::confirms) it before a client sees that result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderClaim {
    term: Term,
    leader: ReplicaId,
    follower: ReplicaId,
}

impl Raft {
    /// Starts a linearizable read. Reads that start before the next [`Raft::take_ready`] share one round of heartbeats.
    pub fn read(&mut self) -> Result<PendingRead, Refused> {
        self.begin_read(|leader, _| leader.begin_round())
    }

    /// Like [`Raft::read`], but asks only the quickest follower if that suffices. If it is silent, the next read or tick asks the others.
    pub fn read_thrifty(&mut self) -> Result<PendingRead, Refused> {
        self.begin_read(Leader::begin_thrifty_round)
    }

    /// Starts a read whose result goes to a follower. If the two are a majority, it needs no heartbeat: the follower checks its own term
    /// when the result arrives. `None` if the read needs a round.
    pub fn read_for(&mut self, follower: ReplicaId) -> Option<(PendingRead, LeaderClaim)> {
        let (_, progress) = self.followers().find(|(id, _)| *id == follower)?;

        // A follower that no longer answers heartbeats might reject every result. Safety does not depend on this time.
        let is_answering = self.now - progress.last_contact <= self.config.election_ticks;
        if !is_answering || !self.membership().is_majority_pair(self.me, follower) {
            return None;
        }

        let read = self.begin_read(|_, _| 0).ok()?;
        let claim = LeaderClaim {
            term: read.term,
            leader: self.me,
            follower,
        };
        Some((read, claim))
    }

    /// Whether the result that came with a claim is valid. If not, retry the read.
    pub fn confirms(&self, claim: LeaderClaim) -> bool {
        let still_follows = claim.term == self.term() && Some(claim.leader) == self.leader();
        claim.follower == self.me && still_follows
    }

    /// Whether a read may go ahead.
    pub fn read_state(&self, read: &PendingRead) -> ReadState {
        match &self.role {
            Role::Leader(leader) if read.term == self.term() => {
                let (_, membership) = self.log.membership();
                if leader.majority_round(membership) >= read.round && self.commit >= read.index {
                    ReadState::ReadAt(read.index)
                } else {
                    ReadState::Waiting
                }
            }
            Role::Leader(_) | Role::Follower(_) | Role::Candidate { .. } => ReadState::Lost,
        }
    }

    /// `begin_round` returns the round that a majority must answer.
    fn begin_read(
        &mut self,
        begin_round: fn(&mut Leader, &Membership) -> u64,
    ) -> Result<PendingRead, Refused> {
        let term = self.term();
        let Role::Leader(leader) = &mut self.role else {
            return Err(Refused::NotLeader);
        };

        // A new leader knows the commit index only once it has committed an entry of its own term.
        let index = self.commit.max(leader.first_index);
        let round = begin_round(leader, self.log.membership().1);
        Ok(PendingRead { term, round, index })
    }
}
