//! The spare replicas of the partitions that a node leads, and the nodes that are out.

use std::collections::BTreeMap;

use super::{Scrape, ScrapeData};

impl Scrape {
    pub(super) fn spares(&self, data: &ScrapeData<'_>) {
        let mut keyspaces: BTreeMap<&str, (i32, u64)> = BTreeMap::new();
        let groups = data.view.groups.iter();
        for (partition, group) in groups.filter(|(it, _)| data.has_keyspace(it.keyspace)) {
            let name = data.topology.keyspace_name(partition.keyspace);
            let (fewest, without) = keyspaces.entry(name).or_insert((i32::MAX, 0));
            *fewest = group.spare().min(*fewest);
            *without += u64::from(group.has_lost_last_spare());
        }

        for (name, (fewest, without)) in keyspaces {
            let labels = [("keyspace", name)];
            let help = "How many replicas the worst partition that this node leads can still lose.";
            self.gauge("sterna_spare_replicas", help, &labels, fewest.into());

            let help =
                "Partitions that this node leads, and that have lost their last spare replica.";
            self.count("sterna_partitions_without_spare", help, &labels, without);
        }

        let region = data.topology.region_of(data.node).into_iter();
        let nodes = region.flat_map(|it| &it.nodes);
        let out = nodes.filter(|it| data.topology.out.contains(&it.id));
        let help = "Nodes of this node's region that are out: other nodes have got their replicas.";
        self.count("sterna_nodes_out", help, &[], out.count() as u64);
    }
}
