//! What identifies one attempt of a request. `node/fence.rs` has the rules.

use serde::{Deserialize, Serialize};
use sterna_consensus::Term;

use crate::{NodeId, Timestamp};

/// A random number that a node draws at each start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ProcessId(pub u64);

/// Says who may begin an attempt, and until when.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fence {
    /// The node of the client.
    pub(crate) node: NodeId,
    pub(crate) process: ProcessId,
    /// An earlier process of that node, if the leader has named one.
    pub(crate) replaces: Option<ProcessId>,
    pub(crate) term: Term,
    pub(crate) generation: u64,
}

/// A forwarded write that can be traced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attempt {
    pub(crate) fence: Fence,
    /// The clock of the client's node. No log entry with an earlier clock has effects of the attempt.
    pub(crate) sent: Timestamp,
}

/// Names an [`Attempt`] in the log. A process stamps no two attempts with the same clock. Older attempts sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct AttemptId {
    pub(crate) sent: Timestamp,
    node: NodeId,
    process: ProcessId,
}

impl Attempt {
    pub(crate) fn id(self) -> AttemptId {
        AttemptId {
            sent: self.sent,
            node: self.fence.node,
            process: self.fence.process,
        }
    }
}
