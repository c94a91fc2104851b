//! What operators see of a copy that lacks disk space.

use serde::{Deserialize, Serialize};

/// A copy that waits for room on this node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyPause {
    /// It goes on when so many bytes are free on the disk.
    pub needed_bytes: u64,
    /// Whether what it had copied was deleted.
    pub is_deleted: bool,
}
