//! What a dispatcher must know of the world around it.

use sterna_core::evaluation::Reply;
use sterna_core::{Time, Wall};

/// The state of a connection and its node.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Circumstances {
    /// For timeouts.
    pub now: Time,
    /// The time of the region.
    pub wall: Wall,
    /// The cluster version of the cluster.
    pub cluster_version: u16,
    /// The memory that the node has left for replies, in bytes.
    pub free_bytes: usize,
    /// The client has closed the connection.
    pub has_left: bool,
    /// The client has sent more after this call, or has begun a transaction.
    pub has_more: bool,
    /// The node stops.
    pub is_stopping: bool,
    /// The client is one of Redis Cluster, and must use another node: this one is cut off.
    pub is_cluster_down: bool,
    /// A blocking command must stop waiting, and get this reply.
    pub unblocked: Option<Reply>,
}
