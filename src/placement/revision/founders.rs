//! Names the disks that found the Raft groups of a new keyspace. `src/core/node/replica/group/founding.rs` says why that is safe.

use std::collections::BTreeMap;

use sterna_core::node::DiskId;
use sterna_core::{KeyspaceId, NodeId};

use crate::{Revision, TopologyError};

impl Revision {
    /// Sets the founders of a revision that is about to be stored after `before`. `disks` are the last known disks of the nodes.
    ///
    /// Every change must call this, because any of them may move replicas, and must then withdraw their founders.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn name_founders(
        &mut self,
        before: &Self,
        disks: &BTreeMap<NodeId, DiskId>,
    ) -> Result<(), TopologyError> {
        // A change is complete when its new keyspaces work, so these need no founders any more.
        self.founders.clear();
        if self.unfinished.is_empty() {
            return Ok(());
        }

        // Founders are the same in the layouts of all nodes.
        let any = NodeId(0);
        let old = before.layout(&before.topology()?, any);
        let mut new = self.layout(&self.topology()?, any);
        new.inherit_founders(&old);

        // A keyspace that returns with its data has no time of creation.
        let mut disks = disks.clone();
        disks.retain(|node, _| new.nodes.contains_key(node));
        for id in new.created_at.keys() {
            if !old.keyspaces.contains_key(id) {
                new.founders.insert(*id, disks.clone());
            }
        }

        for (keyspace, disks) in new.founders {
            let disks = disks.iter().map(|(node, disk)| (node.0, disk.0));
            self.founders.insert(keyspace.0, disks.collect());
        }
        Ok(())
    }

    /// The founders, as a layout has them.
    pub(crate) fn founders_by_id(&self) -> BTreeMap<KeyspaceId, BTreeMap<NodeId, DiskId>> {
        let founders = self.founders.iter().map(|(keyspace, disks)| {
            let disks = disks
                .iter()
                .map(|(node, disk)| (NodeId(*node), DiskId(*disk)));
            (KeyspaceId(*keyspace), disks.collect())
        });
        founders.collect()
    }
}
