//! The disk space that the copies of a node share, and the replicas of other nodes that have none. `replica/room` has the rules.

use std::collections::BTreeMap;

use crate::{Duration, NodeId, PartitionId, Time};

/// A replica that lacks room says so every second. After this time without that, it has room again, or its node is down.
const LACK_LASTS: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Room {
    /// The free bytes that the running copies will leave. Counted anew at each tick.
    pub(crate) unclaimed_bytes: u64,
    /// When each replica of another node has last said that it lacks room.
    lacking: BTreeMap<(PartitionId, NodeId), Time>,
}

impl Room {
    pub(crate) fn on_tick(&mut self, now: Time, unclaimed_bytes: u64) {
        self.unclaimed_bytes = unclaimed_bytes;
        self.lacking.retain(|_, at| now.since(*at) < LACK_LASTS);
    }

    pub(crate) fn on_lack(&mut self, now: Time, partition: PartitionId, node: NodeId) {
        self.lacking.insert((partition, node), now);
    }

    pub(crate) fn is_lacking(&self, partition: PartitionId, node: NodeId) -> bool {
        self.lacking.contains_key(&(partition, node))
    }

    /// Whether any other node lacks room for its replica of this partition.
    pub(crate) fn is_any_lacking(&self, partition: PartitionId) -> bool {
        let mut from_first = self.lacking.range((partition, NodeId(0))..);
        from_first
            .next()
            .is_some_and(|((found, _), _)| *found == partition)
    }
}
