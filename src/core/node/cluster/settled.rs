//! The end of a change of the layout.
//!
//! Nodes and regions that leave may have data that others need, so they stay in the layout until all partitions are *settled*. The
//! leader of a partition finds out whether it is (`Replica::is_settled`). Every node reports what it has found, and whoever has the
//! reports of all nodes knows when the change is complete.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::layout::Layout;
use crate::{NodeId, PartitionId, RegionId};

/// The partitions that a node has found settled.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SettledReport {
    /// The epoch of the layout that the node uses.
    pub epoch: u64,
    /// The settled partitions among those that the node has led under this layout.
    pub partitions: BTreeSet<PartitionId>,
}

impl SettledReport {
    pub(crate) fn new(epoch: u64) -> Self {
        Self {
            epoch,
            ..Self::default()
        }
    }
}

impl Layout {
    /// The partitions in each region that hold up the change to this layout, given the reports of nodes. If there are none, what is
    /// leaving can be dropped. Those of strong keyspaces are under [`RegionId::ALL`].
    pub fn unsettled(
        &self,
        reports: &BTreeMap<NodeId, SettledReport>,
    ) -> BTreeMap<RegionId, BTreeSet<PartitionId>> {
        let mut unsettled: BTreeMap<RegionId, BTreeSet<PartitionId>> = BTreeMap::new();
        for (&keyspace, placed) in &self.keyspaces {
            for (&index, regions) in &placed.replicas {
                for region in regions.keys() {
                    let partition = PartitionId { keyspace, index };
                    unsettled.entry(*region).or_default().insert(partition);
                }
            }
        }
        let current = reports
            .iter()
            .filter(|(_, report)| report.epoch == self.epoch);
        for (node, report) in current {
            let region = self.nodes.get(node).into_iter();
            for group in region.chain([&RegionId::ALL]) {
                if let Some(left) = unsettled.get_mut(group) {
                    left.retain(|partition| !report.partitions.contains(partition));
                }
            }
        }
        unsettled.retain(|_, left| !left.is_empty());
        unsettled
    }
}
