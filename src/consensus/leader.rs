//! The leader: sends its log to the followers, and commits entries (§5.3, §5.4.2, §6).

use std::collections::BTreeMap;

use crate::log::Log;
use crate::raft::Role;
use crate::{Body, Config, Error, LogIndex, Membership, Payload, Progress, Raft, ReplicaId};

/// The state of a leader (figure 2 of the paper: "volatile state on leaders").
#[derive(Debug)]
pub(crate) struct Leader {
    me: ReplicaId,
    /// The first entry of its own term. All entries that earlier leaders have committed come before it.
    pub(crate) first_index: LogIndex,
    pub(crate) followers: BTreeMap<ReplicaId, Progress>,
    /// See [`Body::AppendEntries`].
    round: u64,
    is_round_sent: bool,
    /// The latest round that any follower has answered, and who was first.
    quickest: Option<(u64, ReplicaId)>,
    /// Whether the current round has gone only to that follower.
    is_round_thrifty: bool,
    pub(crate) transfer: Option<Transfer>,
}

/// A leadership transfer (dissertation, §3.10).
#[derive(Debug)]
pub(crate) struct Transfer {
    pub(crate) to: ReplicaId,
    /// The tick at which the leader gives up and accepts commands again.
    pub(crate) deadline: u64,
    /// Whether the leader has sent [`Body::TimeoutNow`]. It waits until the successor has the whole log.
    pub(crate) is_sent: bool,
}

impl Leader {
    pub(crate) fn new(me: ReplicaId, first_index: LogIndex) -> Self {
        Self {
            me,
            first_index,
            followers: BTreeMap::new(),
            round: 1,
            is_round_sent: false,
            quickest: None,
            is_round_thrifty: false,
            transfer: None,
        }
    }

    /// Tracks exactly these members. New ones get the log from entry `next` on.
    pub(crate) fn set_members(&mut self, membership: &Membership, next: LogIndex, now: u64) {
        let mut members = membership.replicas();
        members.remove(&self.me);
        self.followers.retain(|id, _| members.contains(id));
        for id in members {
            let progress = self.followers.entry(id);
            progress.or_insert_with(|| Progress::new(next, now));
        }
    }

    /// The greatest number that a majority has reached. `own` is the leader's number, `reached` returns a follower's.
    fn reached_by_majority(
        &self,
        membership: &Membership,
        own: u64,
        reached: impl Fn(&Progress) -> u64,
    ) -> u64 {
        membership.reached_by_majority(|id| self.followers.get(&id).map_or(own, &reached))
    }

    /// The latest tick since which a majority has replied.
    pub(crate) fn last_majority_contact(&self, membership: &Membership, now: u64) -> u64 {
        self.reached_by_majority(membership, now, |follower| follower.last_contact)
    }

    /// The latest round that a majority has replied to.
    pub(crate) fn majority_round(&self, membership: &Membership) -> u64 {
        self.reached_by_majority(membership, self.round, |follower| follower.round)
    }

    /// Schedules a heartbeat to every follower. Returns its round. Reads and heartbeats share a round until it is sent.
    pub(crate) fn begin_round(&mut self) -> u64 {
        self.schedule_messages();
        self.unsent_round()
    }

    /// Like [`Self::begin_round`], but only for the quickest follower, if that has answered all rounds and completes a majority.
    pub(crate) fn begin_thrifty_round(&mut self, membership: &Membership) -> u64 {
        let last_sent = self.round - u64::from(!self.is_round_sent);
        if let Some((answered, id)) = self.quickest
            && answered == last_sent
            && membership.is_majority_pair(self.me, id)
            && let Some(follower) = self.followers.get_mut(&id)
        {
            follower.is_message_due = true;
            self.is_round_thrifty = true;
            return self.unsent_round();
        }
        self.begin_round()
    }

    /// Asks all followers if the quickest one has not answered its round.
    pub(crate) fn widen_round(&mut self, membership: &Membership) {
        if self.is_round_thrifty && self.majority_round(membership) < self.round {
            self.schedule_messages();
        }
    }

    fn unsent_round(&mut self) -> u64 {
        if self.is_round_sent {
            self.round += 1;
            self.is_round_sent = false;
        }
        self.round
    }

    fn schedule_messages(&mut self) {
        self.is_round_thrifty = false;
        for follower in self.followers.values_mut() {
            follower.is_message_due = true;
        }
    }

    /// Schedules a message with the commit index for the followers that want it at once.
    fn announce_commit(&mut self) {
        for follower in self.followers.values_mut() {
            follower.is_message_due |= !follower.is_patient;
        }
    }

    /// Records a reply. Returns the follower's progress, or `None` if it is no longer a member.
    fn on_response(
        &mut self,
        from: ReplicaId,
        round: u64,
        now: u64,
    ) -> Result<Option<&mut Progress>, Error> {
        if round > self.round {
            return Err(Error::Invalid("answers a round that has not begun"));
        }
        let mut follower = self.followers.get_mut(&from);
        if let Some(follower) = &mut follower {
            follower.last_contact = now;
            follower.round = follower.round.max(round);

            if self.quickest.is_none_or(|(answered, _)| answered < round) {
                self.quickest = Some((round, from));
            }
        }
        Ok(follower)
    }

    /// The other voter with the longest log on disk.
    pub(crate) fn best_successor(&self, membership: &Membership) -> Option<ReplicaId> {
        let followers = self.followers.iter();
        let voters = followers.filter(|(id, _)| membership.voters.contains(id));
        let best = voters.max_by_key(|(_, follower)| (follower.durable, follower.last_contact));
        best.map(|(id, _)| *id)
    }

    /// The messages that are due.
    pub(crate) fn take_messages(
        &mut self,
        log: &Log,
        commit: LogIndex,
        config: &Config,
    ) -> Vec<(ReplicaId, Body)> {
        let mut messages = Vec::new();
        for (&id, follower) in &mut self.followers {
            while let Some(body) = follower.next_message(log, commit, self.round, config) {
                messages.push((id, body));
            }
        }
        if let Some(transfer) = self.transfer.as_mut().filter(|transfer| !transfer.is_sent) {
            let successor = self.followers.get(&transfer.to);
            if successor.is_some_and(|successor| successor.durable == log.last().index) {
                transfer.is_sent = true;
                messages.push((transfer.to, Body::TimeoutNow));
            }
        }
        self.is_round_sent = true;
        messages
    }
}

impl Raft {
    /// A follower that is no longer patient gets the commit index that it may have missed.
    pub(crate) fn note_patience(&mut self, from: ReplicaId, is_patient: bool) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(follower) = leader.followers.get_mut(&from)
        {
            follower.is_message_due |= follower.is_patient && !is_patient;
            follower.is_patient = is_patient;
        }
    }

    pub(crate) fn on_accepted(
        &mut self,
        from: ReplicaId,
        accepted: LogIndex,
        durable: LogIndex,
        round: u64,
    ) -> Result<(), Error> {
        let Role::Leader(leader) = &mut self.role else {
            return Ok(());
        };
        if accepted > self.log.last().index || durable > accepted {
            return Err(Error::Invalid("acknowledges entries that do not exist"));
        }

        let leader_round = leader.round;
        if let Some(follower) = leader.on_response(from, round, self.now)? {
            follower.on_accepted(accepted, durable, self.log.available_after(), leader_round);
            self.update_commit();
        }
        Ok(())
    }

    pub(crate) fn on_rejected(
        &mut self,
        from: ReplicaId,
        prev: LogIndex,
        retry_prev: LogIndex,
        round: u64,
    ) -> Result<(), Error> {
        let Role::Leader(leader) = &mut self.role else {
            return Ok(());
        };
        if prev > self.log.last().index {
            return Err(Error::Invalid("rejects entries that do not exist"));
        }
        if let Some(follower) = leader.on_response(from, round, self.now)? {
            follower.on_rejected(prev, retry_prev, self.log.available_after(), round);
        }
        Ok(())
    }

    /// Raises the commit index as far as possible, but not beyond the entries on this replica's own disk.
    pub(crate) fn update_commit(&mut self) {
        let durable = self.log.durable();
        let (_, membership) = self.log.membership();
        let commit = match &self.role {
            Role::Leader(leader) => {
                let index =
                    leader.reached_by_majority(membership, durable, |follower| follower.durable);
                // A leader commits entries of earlier terms only together with one of its own (§5.4.2).
                if index.min(durable) < leader.first_index {
                    0
                } else {
                    index
                }
            }
            Role::Follower(follower) => follower.commit.min(follower.accepted),
            Role::Candidate { .. } => 0,
        };
        if commit.min(durable) > self.commit {
            self.commit = commit.min(durable);
            if let Role::Leader(leader) = &mut self.role
                && self.commit == self.log.last().index
            {
                // No later entry will tell the followers soon.
                leader.announce_commit();
            }
            self.continue_membership_change();
        }
    }

    /// Takes the next step of a membership change once the last one is committed (§6).
    fn continue_membership_change(&mut self) {
        let (since, membership) = self.log.membership();
        if !self.is_leader() || since > self.commit {
            return;
        }
        if membership.is_joint() {
            let next = membership.without_old_voters();
            self.append(Payload::Membership(next));
        } else if !membership.voters.contains(&self.me) {
            self.step_down();
        }
    }
}
