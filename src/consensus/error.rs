//! Errors and refusals.

use std::fmt;

use crate::membership::MAX_REPLICAS;
use crate::{LogIndex, ReplicaId, Term};

/// A message or a saved state that no correct replica produces. The log is unchanged.
///
/// Stop the replica after [`Error::Diverged`] and [`Error::Damaged`]: its data is wrong, or lacks what it has acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The leader's log contradicts an entry that is committed here: one of the two replicas has lost data.
    Diverged {
        /// The index of that entry.
        index: LogIndex,
    },
    /// Two replicas claim to lead the same term.
    TwoLeaders {
        /// The term.
        term: Term,
        /// The replica that claimed it later.
        other: ReplicaId,
    },
    /// A message with impossible numbers, such as an acknowledgement of entries that do not exist.
    Invalid(&'static str),
    /// A saved state that contradicts itself.
    Damaged(&'static str),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Diverged { index } => {
                write!(
                    f,
                    "the leader's log differs from the committed entry {index}"
                )
            }
            Self::TwoLeaders { term, other } => {
                write!(f, "replica {} also claims to lead term {term}", other.0)
            }
            Self::Invalid(what) => write!(f, "invalid message: {what}"),
            Self::Damaged(what) => write!(f, "damaged saved state: {what}"),
        }
    }
}

impl std::error::Error for Error {}

/// Why a replica refused a request. It appended nothing to its log, so it is safe to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// This replica does not lead. See [`Raft::leader`](crate::Raft::leader).
    NotLeader,
    /// The leader is handing over to another replica, for one election timeout at most.
    Transferring,
    /// There are more uncommitted bytes than [`Config::max_uncommitted_bytes`](crate::Config::max_uncommitted_bytes).
    Overloaded,
    /// An earlier change of the membership is not complete.
    ChangeInProgress,
    /// The requested membership has no voter or too many replicas, or a replica is both voter and learner.
    InvalidMembership,
    /// The successor is not a voter, or is this replica.
    InvalidTarget,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader => f.write_str("this replica is not the leader"),
            Self::Transferring => f.write_str("the leader is handing over to another replica"),
            Self::Overloaded => f.write_str("too many bytes wait to be committed"),
            Self::ChangeInProgress => f.write_str("an earlier membership change is not complete"),
            Self::InvalidMembership => write!(
                f,
                "a membership needs a voter, has at most {MAX_REPLICAS} replicas, and names each once"
            ),
            Self::InvalidTarget => f.write_str("only another voter can take over"),
        }
    }
}

impl std::error::Error for Refused {}
