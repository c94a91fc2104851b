//! What nodes send and store about the partitions that have witnesses. `context/witness.rs` has the rules.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{NodeId, PartitionId, RegionId};

/// For each partition and region: the earliest incarnation in the data that it had there.
type Marks = BTreeMap<(PartitionId, RegionId), u32>;

/// What a node tells the other regions about the partitions that have witnesses.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Inventory {
    /// The partitions that the sender leads and whose keyspace has data, each with its earliest incarnation.
    pub(crate) present: BTreeMap<PartitionId, u32>,
    /// The partitions that the sender leads and that go on after a loss, each with the mark that no longer holds.
    pub(crate) accepted: BTreeMap<PartitionId, u32>,
    /// The marks of the sender.
    pub(crate) marks: Marks,
}

/// What a node must remember across restarts about partitions that have witnesses.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WitnessRecord {
    /// The marks that this node keeps as a witness, and those that it has received for its own region.
    pub(crate) marks: Marks,
    /// The marks of this region whose loss is accepted. A witness that was away may still have them.
    pub(crate) accepted: BTreeMap<PartitionId, u32>,
}

/// What a node knows as a witness, and from witnesses.
#[derive(Debug, Default)]
pub(crate) struct Witnessing {
    pub(crate) record: WitnessRecord,
    /// The last inventory of each node. It outlasts the connection, so that a partition goes on waiting if its witnesses stop.
    pub(crate) received: BTreeMap<NodeId, Inventory>,
    /// The marks in `received`, and those that `record` has for this region, with the latest incarnation of each.
    pub(crate) received_marks: Marks,
    /// The last inventory that was sent to all, and in which tick.
    pub(crate) sent: Option<(Inventory, u64)>,
    /// If this node began empty: the nodes that may have the data of its cluster.
    pub(crate) roster: BTreeSet<NodeId>,
    /// The tick in which the wait for silent witnesses began.
    pub(crate) waits_since: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyspaceId;
    use crate::model::codec;

    #[test]
    fn the_stored_and_sent_bytes_never_change() {
        let partition = PartitionId {
            keyspace: KeyspaceId(2),
            index: 3,
        };
        let record = WitnessRecord {
            marks: Marks::from([((partition, RegionId(4)), 5)]),
            accepted: BTreeMap::from([(partition, 6)]),
        };
        assert_eq!(codec::encode(1, &record), [1, 1, 2, 3, 4, 5, 1, 2, 3, 6]);

        let inventory = Inventory {
            present: BTreeMap::from([(partition, 7)]),
            accepted: record.accepted,
            marks: record.marks,
        };
        let bytes = codec::encode(1, &inventory);
        assert_eq!(bytes, [1, 1, 2, 3, 7, 1, 2, 3, 6, 1, 2, 3, 4, 5]);
    }
}
