//! How many replicas a keyspace has in a region, as a command can tell from a status.

use sterna_wire::json::KeyspaceEntry;

/// The replicas of each partition in a region with so many nodes.
///
/// If these are fewer than `replication`, a strong keyspace has a replica on each. Any other then has the default, which is one.
pub fn replicas_among(keyspace: &KeyspaceEntry, nodes: usize) -> usize {
    if keyspace.strong || nodes >= keyspace.replication {
        nodes.min(keyspace.replication)
    } else {
        nodes.min(1)
    }
}
