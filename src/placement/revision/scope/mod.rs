//! What an unfinished change of the topology waits for.
//!
//! A change is complete when its partitions are settled, and a partition cannot settle while one of its voters is down. That is needed if
//! its replicas move: a voter with an older layout could move them back, onto a node that is gone by then. A partition that the change
//! does not move has the same place in all these layouts, so the change does not wait for it.
//!
//! Every change still waits until each region has got it. An operator who is told that it is complete relies on that.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_core::node::{Layout, METADATA, SettledReport};
use sterna_core::{NodeId, PartitionId, RegionId};

use crate::{Region, Revision, Topology, TopologyError};

/// The replicas that the unfinished changes may move.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    /// The ids of the regions whose nodes, zones or weights have changed.
    regions: BTreeSet<u32>,
    /// The ids of the keyspaces that are new or back, or whose regions or replication have changed.
    keyspaces: BTreeSet<u32>,
}

/// What holds up a change.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outstanding {
    /// The partitions that have yet to settle, by region. Strong ones are under [`RegionId::ALL`]. Without any, the change is complete.
    pub unsettled: BTreeMap<RegionId, BTreeSet<PartitionId>>,
    /// The nodes that these wait for, and that have not reported since the change.
    pub awaited: BTreeSet<NodeId>,
}

impl Scope {
    /// This scope and that of one more change. `None` if that change concerns all partitions.
    fn with_change(mut self, before: &Topology, next: &Topology) -> Option<Self> {
        if before.regions.len() != next.regions.len()
            || before.even_placement != next.even_placement
        {
            return None;
        }

        for region in &next.regions {
            if shares(before.region(region.id)?) != shares(region) {
                self.regions.insert(region.id.0);
            }
        }

        for keyspace in &next.keyspaces {
            let stays = before.keyspace(keyspace.id).is_some_and(|old| {
                old.regions == keyspace.regions && old.has_replication_of(keyspace)
            });
            if !stays {
                self.keyspaces.insert(keyspace.id.0);
            }
        }
        Some(self)
    }

    fn has(&self, group: RegionId, partition: PartitionId, layout: &Layout) -> bool {
        let mut members = layout.replicas(partition, group).iter();
        let is_in_changed_region = |node| {
            let region = layout.nodes.get(node);
            region.is_some_and(|it| self.regions.contains(&it.0))
        };
        self.keyspaces.contains(&partition.keyspace.0) || members.any(is_in_changed_region)
    }
}

/// All that the placement uses of a region.
fn shares(region: &Region) -> BTreeSet<(NodeId, &str, u32)> {
    let nodes = region.nodes.iter();
    nodes.map(|it| (it.id, &*it.zone, it.weight)).collect()
}

impl Revision {
    /// Sets the scope of a revision that is about to be stored after `before`. A forced change waits for all partitions.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn set_scope(&mut self, before: &Self, is_forced: bool) -> Result<(), TopologyError> {
        if self.unfinished.is_empty() || is_forced {
            self.scope = None;
            return Ok(());
        }

        // Self-healing leaves the text alone, and no change waits for its copies.
        if self.text == before.text {
            self.scope.clone_from(&before.scope);
            return Ok(());
        }

        let earlier = if before.unfinished.is_empty() {
            Some(Box::default())
        } else {
            before.scope.clone()
        };
        let (before, next) = (before.target()?, self.target()?);
        self.scope = earlier.and_then(|it| it.with_change(&before, &next).map(Box::new));
        Ok(())
    }

    /// The topology without the nodes and regions that are leaving.
    fn target(&self) -> Result<Topology, TopologyError> {
        let mut topology = self.with_defaults(Topology::parse("topology", &self.text)?);
        topology.leave_out(self.out_names());
        Ok(topology)
    }

    /// What holds up the last change. `layout` is that of this revision, and `reports` are those of its epoch.
    pub fn outstanding(
        &self,
        layout: &Layout,
        reports: &BTreeMap<NodeId, SettledReport>,
    ) -> Outstanding {
        let mut unsettled = layout.unsettled(reports);
        let mut awaited = BTreeSet::from_iter(layout.nodes.keys().copied());
        awaited.retain(|node| !reports.contains_key(node));

        let Some(scope) = &self.scope else {
            awaited.retain(|node| !layout.out.contains(node));
            return Outstanding { unsettled, awaited };
        };

        for (group, partitions) in &mut unsettled {
            // The topology's own partition stands for a region that has not heard of the change at all.
            let has_heard = reports.keys().any(|it| layout.nodes.get(it) == Some(group));
            partitions.retain(|partition| {
                scope.has(*group, *partition, layout)
                    || partition.keyspace == METADATA && !has_heard
            });
        }
        unsettled.retain(|_, partitions| !partitions.is_empty());

        let silent = awaited.clone();
        awaited.retain(|node| {
            unsettled.iter().any(|(group, partitions)| {
                let mut partitions = partitions.iter();
                partitions.any(|it| waits_for((*group, *it), *node, &silent, layout))
            })
        });
        Outstanding { unsettled, awaited }
    }
}

/// Whether an unsettled Raft group waits for one of the `silent` nodes.
fn waits_for(
    (group, partition): (RegionId, PartitionId),
    node: NodeId,
    silent: &BTreeSet<NodeId>,
    layout: &Layout,
) -> bool {
    let members = layout.replicas(partition, group);
    if layout.named_founders(partition, group).is_some() {
        let absent = members.iter().filter(|it| silent.contains(it));
        return members.contains(&node) && absent.count() * 2 >= members.len();
    }

    let (Some(region), Some(keyspace)) = (
        layout.nodes.get(&node),
        layout.keyspaces.get(&partition.keyspace),
    ) else {
        return false;
    };
    let is_out = layout.out.contains(&node);

    // A group without named founders begins when all nodes have answered, even those that are out.
    if group == RegionId::ALL || group == *region {
        let is_new =
            keyspace.joining.contains(&group) || layout.founders.contains_key(&partition.keyspace);
        return is_new || !is_out;
    }

    // It must also hear the other regions of its keyspace, but any of their nodes will do.
    let mut neighbours = layout.nodes.iter().filter(|(_, of)| *of == region);
    !is_out
        && !layout.replicas(partition, *region).is_empty()
        && neighbours.all(|(it, _)| silent.contains(it))
}

#[cfg(test)]
mod tests;
