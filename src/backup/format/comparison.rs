//! What a backup has found out about the state before a flush or a `DeleteTable`: whether it has all that was deleted.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The result of comparing a saved state with what a deletion has found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Comparison {
    /// The folder of the backup or the segments with that state.
    pub(crate) folder: String,
    /// The result holds for the states with at least so many lines there.
    pub(crate) lines_min: u64,
    /// The worst verdict of all partitions.
    pub(crate) verdict: Verdict,
    /// The last writes, if a follower has got any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) saved: Option<SavedWrites>,
    #[serde(skip)]
    pub(crate) partition_count: u16,
    /// The partitions that have answered.
    #[serde(skip)]
    pub(crate) partitions: BTreeMap<u16, Verdict>,
}

/// A track of the segments with the last writes before a deletion.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SavedWrites {
    pub(crate) track: u64,
    pub(crate) lines: u64,
    pub(crate) bytes: u64,
}

/// Whether an undo brings everything back. The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    Complete,
    /// The cluster has no version vector of the deletion: it had an earlier cluster version then, or the keyspace has grown since.
    NotLogged,
    /// The deletion has not ended, or the cluster has not answered.
    #[default]
    Unconfirmed,
    /// A flush has also deleted what clients wrote while it ran.
    LacksWritesDuring,
    /// The state lacks changes from before the deletion.
    LacksWritesBefore,
}

impl Comparison {
    /// A comparison that no partition has answered yet.
    pub(crate) fn new(folder: String, partition_count: u16) -> Self {
        Self {
            folder,
            partition_count,
            ..Self::default()
        }
    }
}
