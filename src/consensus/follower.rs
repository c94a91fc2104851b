//! The follower: appends the leader's entries (§5.3).

use crate::raft::Role;
use crate::{Body, Entry, Error, LogIndex, Position, Raft, ReplicaId};

/// The state of a follower.
#[derive(Debug, Default)]
pub(crate) struct Follower {
    pub(crate) leader: Option<ReplicaId>,
    /// The tick of the leader's last message.
    pub(crate) last_contact: u64,
    /// Up to this index, the log equals the leader's.
    pub(crate) accepted: LogIndex,
    /// The leader's commit index.
    pub(crate) commit: LogIndex,
    /// The leader's latest round.
    round: u64,
    /// The last entry that the follower has acknowledged as durable.
    acknowledged: LogIndex,
}

impl Follower {
    /// Assumes that the leader's log is equal up to `commit`: every later leader has all committed entries (§5.4.3).
    pub(crate) fn new(commit: LogIndex) -> Self {
        Self {
            accepted: commit,
            commit,
            ..Self::default()
        }
    }

    /// Resets what the follower knows of the leader's log, after [`Raft::forget_log`].
    pub(crate) fn forget_log(&mut self) {
        (self.accepted, self.commit, self.acknowledged) = (0, 0, 0);
    }
}

impl Raft {
    /// A *patient* follower learns the commit index only with the next entries or heartbeat, which saves a message for each commit.
    /// When its patience ends, it asks for the index at once.
    pub fn set_patient(&mut self, is_patient: bool) {
        let must_ask = !is_patient && self.untold_commit().is_some();
        self.is_patient = is_patient;

        if must_ask {
            self.send_accepted();
        }
    }

    /// The last entry that the leader may have committed without telling this follower, if that is patient.
    pub fn untold_commit(&self) -> Option<LogIndex> {
        let Role::Follower(follower) = &self.role else {
            return None;
        };
        (self.is_patient && follower.commit < follower.accepted).then_some(follower.accepted)
    }

    /// Accepts the sender as leader of the current term.
    fn follow(&mut self, from: ReplicaId) -> Result<&mut Follower, Error> {
        if let Some(other) = self.leader()
            && other != from
        {
            return Err(Error::TwoLeaders {
                term: self.term(),
                other: from,
            });
        }
        if let Role::Candidate { .. } = self.role {
            self.become_follower();
        }
        self.failed_elections = 0;
        self.reset_election_timer();
        let Role::Follower(follower) = &mut self.role else {
            // Unreachable: a leader has returned an error above.
            return Err(Error::Invalid("a replica sends entries to itself"));
        };
        follower.leader = Some(from);
        follower.last_contact = self.now;
        Ok(follower)
    }

    pub(crate) fn on_append_entries(
        &mut self,
        from: ReplicaId,
        prev: Position,
        entries: Vec<Entry>,
        commit: LogIndex,
        round: u64,
    ) -> Result<(), Error> {
        let terms = [prev.term]
            .into_iter()
            .chain(entries.iter().map(|entry| entry.term));
        if !terms.chain([self.term()]).is_sorted() {
            return Err(Error::Invalid("terms decrease"));
        }
        self.follow(from)?;
        let has_entries = !entries.is_empty();
        let last = self.log.last();
        let Some(end) = self.log.accept(prev, entries, self.commit)? else {
            let retry_prev = self.log.retry_prev(prev.index).max(self.commit);
            let reply = Body::Rejected {
                prev: prev.index,
                retry_prev,
                round,
            };
            self.send(from, reply);
            return Ok(());
        };
        let is_changed = self.log.last() != last;
        let Role::Follower(follower) = &mut self.role else {
            return Ok(());
        };
        follower.accepted = follower.accepted.max(end);
        follower.commit = follower.commit.max(commit);
        // Acknowledge new entries once they are synced. Reply at once to a new round, and to entries that were sent again. A
        // message that only raises the commit index needs no reply.
        let is_repeated = has_entries && !is_changed;
        let reply_now = is_repeated || round > follower.round;
        follower.round = follower.round.max(round);
        self.update_commit();
        if reply_now {
            self.send_accepted();
        }
        Ok(())
    }

    pub(crate) fn on_snapshot_needed(
        &mut self,
        from: ReplicaId,
        round: u64,
        log_start: LogIndex,
    ) -> Result<(), Error> {
        let follower = self.follow(from)?;
        follower.round = follower.round.max(round);
        if follower.accepted < log_start {
            self.snapshot_from = Some(from);
        }
        self.send_accepted();
        Ok(())
    }

    /// Tells the leader how much of its log this replica has.
    fn send_accepted(&mut self) {
        let Role::Follower(follower) = &mut self.role else {
            return;
        };
        let Some(leader) = follower.leader else {
            return;
        };
        let durable = follower.accepted.min(self.log.durable());
        follower.acknowledged = durable;

        let (accepted, round) = (follower.accepted, follower.round);
        let reply = if self.is_patient {
            Body::AcceptedPatiently {
                accepted,
                durable,
                round,
            }
        } else {
            Body::Accepted {
                accepted,
                durable,
                round,
            }
        };
        self.send(leader, reply);
    }

    /// After a sync, acknowledges the entries that are newly on disk.
    pub(crate) fn acknowledge_durable(&mut self) {
        if let Role::Follower(follower) = &self.role
            && follower.accepted.min(self.log.durable()) > follower.acknowledged
        {
            self.send_accepted();
        }
    }
}
