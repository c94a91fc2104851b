//! Why the topology was not changed.

use sterna_placement::healing::HEALING_AUTHOR;
use sterna_placement::{ChangeError, Revision};

/// Why the topology was not changed.
#[derive(Debug, thiserror::Error)]
pub enum TopologyChangeError {
    /// The new topology is invalid, or a running cluster cannot change to it.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// Somebody else has changed the topology meanwhile.
    #[error("the topology was changed meanwhile, by {by}: look at it, and try again")]
    Conflict {
        /// The author of that change.
        by: String,
    },
    /// A step of self-healing came between the read of the topology and the write.
    #[error("the cluster has just put a node out, or taken one back in: try again")]
    Overtaken,
    /// Leaving nodes or regions still have data that is needed.
    #[error(
        "data is still moving. When it is where it belongs, the cluster completes the change by itself"
    )]
    Moving,
    /// The home region does not answer.
    #[error(
        "region `{home}` decides about changes and does not answer: try again, or use --force with `sterna topology apply` if it is lost for good"
    )]
    Unreachable {
        /// The home region.
        home: String,
    },
    /// A region that a forced change keeps does not answer.
    #[error(
        "nothing was changed: region `{region}` does not answer, and may know later keyspaces and tokens. Try again when it is back or recovered. Only if its nodes are stopped for good, remove it from the file, too: a region that is merely cut off goes on serving"
    )]
    SurvivorSilent {
        /// That region.
        region: String,
    },
    /// The home region has new disks, and may have forgotten its own changes.
    #[error(
        "nothing was changed: region `{home}` decides about changes, but has new disks, and must first hear from half of the nodes of each other region. Try again then, or remove a region that is lost for good with `sterna topology apply --force`"
    )]
    HomeIsNew {
        /// The home region.
        home: String,
    },
    /// The change would undo changes that another node has.
    #[error(
        "nothing was changed: node `{node}` has later keyspaces or tokens than the region that decides. Try again when `sterna topology status` shows the same change at both"
    )]
    Behind {
        /// That node.
        node: String,
    },
    /// The author may have got in with a certificate that is revoked by now.
    #[error(
        "nothing was changed: a certificate was revoked, and this node did not know that when it accepted the request: try again"
    )]
    NewRevocation,
    /// This node is not sure of its cluster, or of the cluster version.
    #[error("nothing was changed: {0}")]
    NotReady(String),
    /// The write may have succeeded.
    #[error("the outcome is unknown: look at the topology, and try again")]
    Unknown,
    /// The stored topology cannot be read.
    #[error("{0}")]
    Damaged(String),
}

/// The error for a change that was based on an outdated revision.
pub(super) fn conflict(newest: &Revision) -> TopologyChangeError {
    let last = newest.history.iter().rfind(|it| it.by != HEALING_AUTHOR);
    let by = last.map_or_else(|| "somebody".to_owned(), |entry| entry.by.clone());
    TopologyChangeError::Conflict { by }
}
