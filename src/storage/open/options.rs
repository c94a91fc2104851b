//! How to open and run a store.

use sterna_core::{Limits, NodeId, PartitionId};

use crate::CacheSize;
use crate::threads::{Cores, OnFailure};

/// What to do with a damaged store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WhenDamaged {
    /// Refuse to open it, because no other node has all of its data.
    Refuse,
    /// Set it aside and begin with an empty one, which other nodes fill. An intact Raft log is kept.
    Replace,
    /// Replace it even if no other node has the data: an operator has accepted the loss.
    StartEmpty {
        /// Whether other nodes have replicas of all its partitions. Their groups may need the Raft log, so an intact one is kept.
        has_other_replicas: bool,
    },
}

impl WhenDamaged {
    /// Whether an operator has accepted the loss of data.
    pub fn is_loss_accepted(self) -> bool {
        matches!(self, Self::StartEmpty { .. })
    }

    /// Whether the node goes on with its Raft log, if that is intact.
    pub(super) fn keeps_log(self) -> bool {
        match self {
            Self::Refuse => false,
            Self::Replace => true,
            Self::StartEmpty { has_other_replicas } => has_other_replicas,
        }
    }
}

/// How to open and run a store.
#[derive(Clone)]
pub struct StoreOptions {
    /// The node that owns the store.
    pub node: NodeId,
    /// The default number of partitions of a keyspace.
    pub partitions: u16,
    /// The partitions that the node has replicas of.
    pub own_partitions: Vec<PartitionId>,
    /// Limits.
    pub limits: Limits,
    /// The memory for caches.
    pub cache: CacheSize,
    /// The cores for its threads.
    pub cores: Cores,
    /// What to do with a damaged store.
    pub when_damaged: WhenDamaged,
    /// Called when the store fails.
    pub on_failure: OnFailure,
}
