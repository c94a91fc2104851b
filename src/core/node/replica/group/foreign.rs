//! Keeps apart the Raft groups of one partition that were bootstrapped separately, as when a region has started without its volumes.
//!
//! Raft takes two logs for equal if they have an entry with the same term and index. So each group begins at a term of its own, far from
//! that of any other. Logs, snapshots and messages all have terms, and thereby name their group.

use sterna_consensus::{Body, Membership, Message, ReplicaId, Term};
use xxhash_rust::xxh3::xxh3_64;

use crate::node::replica::Replica;
use crate::{Duration, Time};

/// Terms that are this far apart belong to different groups. Pre-votes keep the terms from rising while a group has no majority.
const GROUP_DISTANCE: Term = 1 << 17;
/// The groups of earlier releases begin at term 1, and stay far below this.
const FIRST_TERM_MIN: Term = 1 << 28;
/// Lower terms are encoded in five bytes.
const FIRST_TERM_END: Term = 1 << 35;
/// A foreign group that has been silent for this long has lost its leader.
const SILENT_AFTER: Duration = Duration::from_secs(5);

/// The term of a new group's first election. All founders get the same one, and it is as random as the ids of their disks.
pub(in crate::node::replica) fn first_term(founders: &Membership) -> Term {
    let ids = founders.voters.iter().flat_map(|id| id.0.to_le_bytes());
    let hash = xxh3_64(&Vec::from_iter(ids));

    FIRST_TERM_MIN + hash % (FIRST_TERM_END - FIRST_TERM_MIN)
}

impl Replica {
    /// Whether a message is from a group that was bootstrapped separately. Its leader takes this disk for a new one, and wants to fill it.
    pub(in crate::node::replica) fn is_foreign(&self, from: ReplicaId, message: &Message) -> bool {
        let Some(raft) = &self.raft else { return false };

        // An empty replica may join any group, and must be able to tell the leader of a higher term that it has kept.
        let has_joined = raft.last().term > 0 || self.snapshot_fetch.is_some();
        if !has_joined || message.body == Body::NewerTerm {
            return false;
        }

        // Founders of different releases choose different first terms, so voters are trusted. A learner may be foreign.
        message.term.abs_diff(raft.term()) >= GROUP_DISTANCE && !raft.membership().is_voter(from)
    }

    /// Only a leader is a reason to warn here. A candidate may be all that is left of its group, while this replica's group works.
    pub(in crate::node::replica) fn on_foreign_message(&mut self, message: &Message, now: Time) {
        if matches!(
            message.body,
            Body::AppendEntries { .. } | Body::SnapshotNeeded { .. }
        ) {
            self.foreign_heard_at = Some(now);
        }
    }

    /// Whether a foreign group keeps trying to add this replica.
    pub(crate) fn hears_foreign_group(&self, now: Time) -> bool {
        self.foreign_heard_at
            .is_some_and(|at| now.since(at) < SILENT_AFTER)
    }
}
