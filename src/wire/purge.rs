//! The JSON of `/v1/purges`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::wait::Wait;

/// The purges of a cluster. Their ids rise.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Purges {
    /// The id of the last purge that was asked for, or 0.
    pub last_id: u64,
    /// The purge in progress.
    pub running: Option<RunningPurge>,
    /// The id of the purge that begins when the running one ends.
    pub queued: Option<u64>,
    /// The latest complete purges, the last one at the end.
    pub completed: Vec<CompletedPurge>,
    /// The last purge that has ended, if it lacked nodes. It is not among the `completed` ones, because those nodes still have the data.
    #[serde(default)]
    pub partial: Option<CompletedPurge>,
    /// The seconds from one regular purge to the next, if the topology asks for them.
    pub every_s: Option<u64>,
}

/// A purge in progress.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunningPurge {
    /// Its id.
    pub id: u64,
    /// When it began, in milliseconds since 1970.
    pub began_ms: u64,
    /// How far it is.
    #[serde(flatten)]
    pub progress: PurgeProgress,
}

/// How far a purge is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PurgeProgress {
    /// What it does now.
    pub stage: PurgeStage,
    /// How much of the stage is done.
    pub percent: u64,
    /// What it waits for.
    pub waiting: Vec<Wait>,
}

/// The stages of a purge, in their order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PurgeStage {
    /// The partitions let go of deleted data.
    #[default]
    State,
    /// All replicas catch up with that, and shorten their logs.
    Logs,
    /// The nodes replace their older files.
    Files,
}

/// A purge that its `nodes` have completed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CompletedPurge {
    /// Its id.
    pub id: u64,
    /// What was deleted, overwritten or had expired before this time is gone from the `nodes`. In milliseconds since 1970.
    pub began_ms: u64,
    /// When it ended.
    pub ended_ms: u64,
    /// The nodes that have replaced their files.
    pub nodes: Vec<String>,
    /// The nodes that have been removed from the cluster. Nobody has checked their disks.
    pub unchecked_nodes: Vec<String>,
    /// The nodes that were away, and still have the data. When one of them returns, another purge begins.
    #[serde(default)]
    pub missing_nodes: Vec<String>,
    /// For each of the `nodes`, what the purge has left alone in its data directory. Release 0.6.0 does not look, so a node may be absent.
    #[serde(default)]
    pub foreign_files: BTreeMap<String, ForeignFiles>,
}

impl CompletedPurge {
    /// Whether all nodes of the cluster have taken part.
    pub fn is_complete(&self) -> bool {
        self.missing_nodes.is_empty()
    }
}

/// The files and folders in a data directory that are not the node's own, such as an operator's copy of a store.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ForeignFiles {
    /// How many there are. A folder counts as one.
    pub count: usize,
    /// The first few of them.
    pub paths: Vec<String>,
}
