//! Log entries, and the messages between replicas.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Membership;

/// A replica of one partition: a node together with its disk. A node with a new disk is a new replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId(pub u64);

/// Numbers elections. Each term has at most one leader.
pub type Term = u64;

/// The index of an entry in the log, from 1.
pub type LogIndex = u64;

/// An entry's term and index. If two logs have an entry at the same position, they are equal up to it (§5.3).
///
/// Positions are ordered by term first. A log is *at least as up to date* as another if its last position is not
/// smaller (§5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// Its index in the log.
    pub index: LogIndex,
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The term of the leader that created it.
    pub term: Term,
    /// Its content.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// Each leader begins its term with an empty entry, because committing it commits all entries before it.
    Noop,
    /// A command for the state machine.
    Command(Bytes),
    /// New members. They count as soon as the entry is in the log, even before it is committed (§6).
    Membership(Membership),
}

/// The state that must survive a crash, besides the log (§5.1, §5.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The latest term that the replica has seen.
    pub term: Term,
    /// The candidate that it voted for in this term.
    pub voted_for: Option<ReplicaId>,
    /// The end of the log that this replica deleted to make way for a snapshot. Entries that it had acknowledged may be
    /// committed, so it votes only for logs that reach this far.
    pub forgotten: Position,
}

/// A message between two replicas of the same partition. It may be lost, duplicated, delayed or reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The sender's term. A receiver with an older term adopts it.
    pub term: Term,
    /// Its content.
    pub body: Body,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// A candidate asks for a vote.
    RequestVote {
        /// Pre-vote or real vote.
        phase: ElectionPhase,
        /// The end of the candidate's log.
        last: Position,
    },
    /// The sender votes for the receiver.
    VoteGranted {
        /// The phase of the request.
        phase: ElectionPhase,
    },
    /// The leader's entries after `prev`. Without entries it is a heartbeat, or only raises the commit index.
    AppendEntries {
        /// The entry before the first of `entries`. A follower that lacks it rejects the message.
        prev: Position,
        /// Entries to append. They replace entries of other terms.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: LogIndex,
        /// Rises with each heartbeat and each read. A reply with this number proves that the follower still followed this
        /// leader after the round began.
        round: u64,
        /// The last entry that the follower has acknowledged in this term. If its log ends before that, somebody has restored
        /// an old copy of its disk.
        acknowledged: LogIndex,
    },
    /// How much of the leader's log the follower has. A follower sends this after a sync, and in reply to a new
    /// round and to entries that it already has.
    Accepted {
        /// Up to this index, its log equals the leader's.
        accepted: LogIndex,
        /// Up to this index, those entries are synced to its disk.
        durable: LogIndex,
        /// The latest round that it has seen.
        round: u64,
    },
    /// The follower lacks the entry `prev`.
    Rejected {
        /// The index of `prev` in the rejected message.
        prev: LogIndex,
        /// The leader should try this as `prev` next.
        retry_prev: LogIndex,
        /// The round of the rejected message.
        round: u64,
    },
    /// The leader no longer has the entries that the follower needs. The follower has to fetch a snapshot.
    /// This is also a heartbeat.
    SnapshotNeeded {
        /// The leader's heartbeat round, as in [`Body::AppendEntries`].
        round: u64,
        /// The last entry that the leader no longer has. A follower that has this one needs no snapshot.
        log_start: LogIndex,
    },
    /// The leader asks the receiver to start an election at once and take over.
    TimeoutNow,
    /// The reply to a message of an old term. [`Message::term`] has the new one. Without this reply, a leader would not learn
    /// that its followers have seen a later term.
    NewerTerm,
    /// Like [`Body::Accepted`], from a [patient](crate::Raft::set_patient) follower.
    AcceptedPatiently {
        /// As in [`Body::Accepted`].
        accepted: LogIndex,
        /// As in [`Body::Accepted`].
        durable: LogIndex,
        /// As in [`Body::Accepted`].
        round: u64,
    },
}

/// The two phases of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ElectionPhase {
    /// "Would you vote for me?" The sender does not raise its term, and the reply binds nobody. So a replica that returns
    /// from a partition does not depose a working leader (dissertation, §9.6).
    PreVote,
    /// The election of the paper (§5.2).
    Vote,
}
