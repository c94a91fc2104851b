//! The node's part in a purge: its replicas must reach the states that have let go of deleted data, and forget how they got there.

use std::collections::{BTreeMap, BTreeSet};

use sterna_consensus::LogIndex;

use crate::node::Node;
use crate::node::cluster::METADATA;
use crate::node::protocol::ClockReading;
use crate::node::services::StepContext;
use crate::node::status::UnpurgedReplicas;
use crate::{NodeId, PartitionId};

impl Node {
    /// Has the Raft log of each partition compacted up to an entry. Returns the replicas that may still have earlier entries or states.
    ///
    /// A partition that is not in `indexes` may still have deleted data. So its replica counts as purged only if it is empty. And one that
    /// has moved away is not deleted early, because its partition may have no other copy on a living node.
    pub(in crate::node) fn purge_logs(
        &mut self,
        clocks: ClockReading,
        indexes: &BTreeMap<PartitionId, LogIndex>,
    ) -> UnpurgedReplicas {
        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
        let layout = &self.context.config.layout;
        let mut unpurged = UnpurgedReplicas {
            epoch: layout.epoch,
            behind: 0,
            leaving: 0,
        };

        // The topology has no data of clients.
        let replicas = self.replicas.iter_mut();
        for (partition, replica) in replicas.filter(|(it, _)| it.keyspace != METADATA) {
            if !layout.is_own(*partition) {
                if indexes.contains_key(partition) {
                    replica.delete_if_moved(step);
                }
                unpurged.leaving += 1;
                continue;
            }

            let is_purged = match indexes.get(partition) {
                Some(index) => replica.purge_log(*index, step),
                None => replica.is_blank(),
            };
            unpurged.behind += usize::from(!is_purged);
        }
        unpurged
    }

    /// Deletes the log entries that are archived only for these nodes, without which a purge goes on. They may have deleted data.
    pub(in crate::node) fn abandon_archives_for(&mut self, nodes: &BTreeSet<NodeId>) {
        for replica in self.replicas.values_mut() {
            replica.abandon_archive_for(nodes);
        }
    }
}
