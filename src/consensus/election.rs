//! Elections (§5.2, §5.4.1).

use std::collections::BTreeSet;

use crate::follower::Follower;
use crate::leader::Leader;
use crate::raft::Role;
use crate::{Body, ElectionPhase, Payload, Position, Raft, ReplicaId};

/// Each failed election gives the next one a further timeout, up to so many.
const BACKOFF_MAX: u64 = 4;

impl Raft {
    /// Starts an election when the timeout has passed.
    pub(crate) fn tick_election(&mut self) {
        // Nobody can answer a replica whose messages still wait for its own disk.
        if !self.is_hard_state_durable() {
            self.election_at += 1;
            return;
        }

        let is_candidate = self.is_in_election();
        let has_voted = self.voted_for().is_some_and(|id| id != self.me);
        let awaits_result = matches!(&self.role, Role::Follower(it) if it.leader.is_none());
        let allowance = if is_candidate || has_voted && awaits_result {
            let backoff = self.failed_elections.min(BACKOFF_MAX) * self.config.election_ticks;
            backoff + self.disk_allowance()
        } else {
            0
        };

        if self.now >= self.election_at + allowance {
            self.failed_elections += u64::from(is_candidate);
            self.campaign(ElectionPhase::PreVote);
        }
    }

    /// Whether this replica asks for real votes.
    fn is_in_election(&self) -> bool {
        matches!(self.role, Role::Candidate { phase, .. } if phase == ElectionPhase::Vote)
    }

    /// Asks all other replicas for their votes. Only voters count.
    pub(crate) fn campaign(&mut self, phase: ElectionPhase) {
        self.reset_election_timer();
        if !self.log.may_lead(self.me, self.commit) {
            return;
        }
        let mut others = self.log.membership().1.replicas();
        others.remove(&self.me);
        let since = match &self.role {
            Role::Candidate { since, .. } => *since,
            Role::Follower(_) | Role::Leader(_) => self.now,
        };
        self.role = Role::Candidate {
            phase,
            since,
            votes: BTreeSet::new(),
        };
        match phase {
            // Pre-votes disturb nobody, so repeat them soon.
            ElectionPhase::PreVote => self.election_at = self.now + self.retry_ticks(),
            ElectionPhase::Vote => self.set_term_and_vote(self.next_term(), Some(self.me)),
        }
        let last = self.log.last();
        for id in others {
            self.send(id, Body::RequestVote { phase, last });
        }
        if phase == ElectionPhase::PreVote {
            self.on_vote_granted(self.me, phase);
        }
    }

    pub(crate) fn on_request_vote(
        &mut self,
        from: ReplicaId,
        phase: ElectionPhase,
        last: Position,
    ) {
        let may_vote = match phase {
            ElectionPhase::PreVote => self.would_grant_pre_vote(from, last),
            ElectionPhase::Vote => self.voted_for().is_none_or(|candidate| candidate == from),
        };
        if !may_vote || last < self.log.last().max(self.forgotten()) {
            return;
        }
        match phase {
            // Let the other candidate go first, so that the two do not split the votes.
            ElectionPhase::PreVote if self.yields_to(from, last) => {
                let next = self.now + self.retry_ticks();
                self.election_at = self.election_at.max(next);
                if let Role::Candidate {
                    phase: ElectionPhase::PreVote,
                    votes,
                    ..
                } = &mut self.role
                {
                    votes.clear();
                }
            }
            ElectionPhase::PreVote => {}
            ElectionPhase::Vote => {
                self.set_term_and_vote(self.term(), Some(from));
                self.become_follower();
            }
        }
        self.send(from, Body::VoteGranted { phase });
    }

    /// Whether this replica supports an election by the candidate.
    fn would_grant_pre_vote(&self, candidate: ReplicaId, last: Position) -> bool {
        match &self.role {
            Role::Leader(_) => false,
            Role::Follower(follower) => {
                let silence = self.now - follower.last_contact;
                follower.leader.is_none() || silence >= self.config.election_ticks
            }
            // Of two candidates, only one supports the other, so that they do not split the votes. After a timeout both do,
            // because one of them may not reach a majority.
            Role::Candidate { phase, since, .. } => {
                let has_waited = self.now - since >= self.config.election_ticks;
                *phase == ElectionPhase::Vote || has_waited || self.yields_to(candidate, last)
            }
        }
    }

    /// Whether the other candidate goes first: it has a longer log, or a higher rank.
    fn yields_to(&self, candidate: ReplicaId, last: Position) -> bool {
        (last, self.rank(candidate)) > (self.log.last(), self.rank(self.me))
    }

    /// Counts a vote. In a real election, [`Raft::on_synced`] counts the replica's own one.
    pub(crate) fn on_vote_granted(&mut self, from: ReplicaId, answered: ElectionPhase) {
        let Role::Candidate { phase, votes, .. } = &mut self.role else {
            return;
        };
        if *phase != answered {
            return;
        }
        votes.insert(from);
        if self.log.membership().1.is_majority(votes) {
            match answered {
                ElectionPhase::PreVote => self.campaign(ElectionPhase::Vote),
                ElectionPhase::Vote => self.become_leader(),
            }
        }
    }

    fn become_leader(&mut self) {
        self.failed_elections = 0;

        let first_index = self.log.last().index + 1;
        self.role = Role::Leader(Leader::new(self.me, first_index));
        self.update_followers(first_index);
        self.append(Payload::Noop);
    }

    /// Becomes a follower, with no known leader yet.
    pub(crate) fn become_follower(&mut self) {
        self.role = Role::Follower(Follower::new(self.commit));
        self.reset_election_timer();
    }

    /// Starts an election because the leader hands over to this replica.
    pub(crate) fn on_timeout_now(&mut self) {
        if !self.is_leader() && !self.is_in_election() {
            self.campaign(ElectionPhase::Vote);
        }
    }

    /// Stops leading, and asks the best successor to start an election at once.
    pub(crate) fn step_down(&mut self) {
        if let Role::Leader(leader) = &self.role {
            if let Some(successor) = leader.best_successor(self.log.membership().1) {
                self.send(successor, Body::TimeoutNow);
            }
            self.become_follower();
        }
    }

    /// Chooses a new pseudo-random timeout, derived from the replica's id, the partition's seed and a counter.
    pub(crate) fn reset_election_timer(&mut self) {
        self.timer_resets += 1;
        let variation = match self.role {
            // If two followers time out together, their ranks decide. So a small variation is enough, or none.
            Role::Follower(_) | Role::Leader(_) => self.retry_ticks(),
            // If two candidates split the votes, one has to be first the next time.
            Role::Candidate { .. } => (self.config.election_ticks / 2).max(2),
        };
        let extra = splitmix64(self.rank(self.me) ^ self.timer_resets) % variation;
        self.election_at = self.now + self.config.election_ticks + extra;
    }

    /// A pre-vote without a majority is repeated after this many ticks.
    fn retry_ticks(&self) -> u64 {
        (self.config.election_ticks / 4).max(1)
    }

    /// A pseudo-random order of the replicas, different in each partition.
    fn rank(&self, id: ReplicaId) -> u64 {
        splitmix64(id.0 ^ self.config.seed)
    }
}

/// The output function of SplitMix64 (Steele et al., 2014).
fn splitmix64(number: u64) -> u64 {
    let mut hash = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}
