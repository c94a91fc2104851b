//! The members of a group, and its majorities.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Refused, ReplicaId};

/// The most replicas that a group may have, learners included.
pub(crate) const MAX_REPLICAS: usize = 32;

/// The members of a group. While the voters change, a majority of both the old and the new ones is needed (joint consensus, §6).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The replicas that elect the leader and commit entries.
    pub voters: BTreeSet<ReplicaId>,
    /// The previous voters while they change, otherwise empty.
    pub old_voters: BTreeSet<ReplicaId>,
    /// Replicas that receive the log, but do not vote.
    pub learners: BTreeSet<ReplicaId>,
}

impl Membership {
    /// A group with these voters and no learners.
    pub fn of(voters: impl IntoIterator<Item = ReplicaId>) -> Self {
        Self {
            voters: voters.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Whether the voters are changing.
    pub fn is_joint(&self) -> bool {
        !self.old_voters.is_empty()
    }

    /// Whether the replica is an old or a new voter.
    pub fn is_voter(&self, id: ReplicaId) -> bool {
        self.voters.contains(&id) || self.old_voters.contains(&id)
    }

    /// All replicas that receive the log.
    pub fn replicas(&self) -> BTreeSet<ReplicaId> {
        let all = self
            .voters
            .iter()
            .chain(&self.old_voters)
            .chain(&self.learners);
        all.copied().collect()
    }

    /// The greatest number that a majority of the voters has reached. While the voters change, a majority of the old ones must
    /// have reached it, too.
    pub(crate) fn reached_by_majority(&self, reached: impl Fn(ReplicaId) -> u64) -> u64 {
        let of = |voters: &BTreeSet<ReplicaId>| {
            let mut numbers: Vec<u64> = voters.iter().map(|&id| reached(id)).collect();
            numbers.sort_unstable();
            let minority = numbers.len().saturating_sub(1) / 2;
            numbers.get(minority).copied()
        };
        let joint = [of(&self.voters), of(&self.old_voters)];
        joint.into_iter().flatten().min().unwrap_or(0)
    }

    /// Whether these replicas are a majority.
    pub(crate) fn is_majority(&self, who: &BTreeSet<ReplicaId>) -> bool {
        self.reached_by_majority(|id| u64::from(who.contains(&id))) == 1
    }

    /// Whether these two replicas are a majority.
    pub(crate) fn is_majority_pair(&self, one: ReplicaId, other: ReplicaId) -> bool {
        self.reached_by_majority(|id| u64::from(id == one || id == other)) == 1
    }

    /// The first step of a change. If the voters stay the same, it is the only one.
    pub(crate) fn change_to(
        &self,
        voters: BTreeSet<ReplicaId>,
        learners: BTreeSet<ReplicaId>,
    ) -> Result<Self, Refused> {
        let old_voters = if voters == self.voters {
            BTreeSet::new()
        } else {
            self.voters.clone()
        };
        let next = Self {
            voters,
            old_voters,
            learners,
        };
        if next.voters.is_empty()
            || next.replicas().len() > MAX_REPLICAS
            || !next.voters.is_disjoint(&next.learners)
        {
            return Err(Refused::InvalidMembership);
        }
        Ok(next)
    }

    /// The second step of a change: removes the old voters.
    pub(crate) fn without_old_voters(&self) -> Self {
        Self {
            old_voters: BTreeSet::new(),
            ..self.clone()
        }
    }
}
