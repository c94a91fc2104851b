//! Decides when the partitions of a node *close time*, that is, make a new [`Watermark`](crate::Watermark).
//!
//! A session's timestamps count for all partitions, also for idle ones. So once an answer has given a client a new timestamp, all
//! partitions of the region close it: those of the same keyspace at once, the others within a second. Otherwise nothing happens.

use std::collections::BTreeMap;

use crate::node::cluster::{Layout, METADATA};
use crate::{KeyspaceId, PartitionId, Time, Timestamp};

/// Which timestamps the clients of a node have got, and which are closed.
#[derive(Debug, Default)]
pub(crate) struct Closing {
    pub(crate) keyspaces: BTreeMap<KeyspaceId, Progress>,
    /// Whether any keyspace has closed time since all last did.
    pub(crate) are_others_due: bool,
    pub(crate) others_closed_at: Time,
    /// For each partition: a time by which this node had all the changes that it shows.
    pub(super) changed_at: BTreeMap<PartitionId, Timestamp>,
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) wanted: Timestamp,
    pub(crate) closed: Timestamp,
    /// The keyspace does not close time again before this.
    pub(crate) pauses_until: Time,
}

impl Closing {
    pub(crate) fn follow_layout(&mut self, layout: &Layout) {
        self.keyspaces
            .retain(|id, _| layout.keyspaces.contains_key(id));
        self.changed_at.retain(|id, _| layout.is_own(*id));
    }
}

impl Layout {
    /// Whether sessions rely on watermarks for what they see in a keyspace.
    pub(crate) fn has_watermarks(&self, keyspace: KeyspaceId) -> bool {
        keyspace != METADATA
            && self.nodes.values().any(|region| *region != self.region)
            && !self.is_strong(keyspace)
    }
}
