//! Findings about partitions that cannot lose another replica, and about nodes that are out although they run.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::{NodeId, RegionId};
use sterna_placement::{NodeDescriptor, Region};

use crate::console::healing::outlook;

use super::Severity::{Info, Warning};
use super::{Cluster, Finding, names};

/// One finding for each region, and one for the strong keyspaces. Partitions without a majority have findings of their own.
pub(super) fn of_last_spares(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut regions: BTreeMap<RegionId, (usize, BTreeSet<NodeId>)> = BTreeMap::new();
    for ((region, _), group) in cluster.visible_groups() {
        if group.leader.is_some() && group.view.spare() == 0 && group.view.has_lost_last_spare() {
            let (count, failed) = regions.entry(*region).or_default();
            *count += 1;
            failed.extend(group.view.failed());
        }
    }

    let of_region = |(region, (count, failed)): (RegionId, (usize, BTreeSet<NodeId>))| {
        let nodes = cluster.topology.nodes();
        let nodes: Vec<&NodeDescriptor> = nodes.filter(|it| failed.contains(&it.id)).collect();

        let place = cluster.topology.region(region);
        let place = place.map_or("strong keyspaces", |it| it.name.as_str());
        let partitions = match count {
            1 => "a partition has".to_owned(),
            _ => format!("{count} partitions have"),
        };
        let summary = format!(
            "In {place}, {partitions} no spare replica, for lack of {}.",
            names(&nodes)
        );

        let advice = "They work, but another failure would stop them. Ask `sterna node may-stop NODE` before you stop a node.";
        Finding::new(Warning, "no_spare", summary, advice).at_nodes(cluster, &nodes)
    };
    regions.into_iter().map(of_region).collect()
}

pub(super) fn of_returned_nodes(cluster: &Cluster<'_>, region: &Region) -> Vec<Finding> {
    let out = region.nodes.iter();
    let out = out.filter(|it| cluster.topology.out.contains(&it.id));
    let returned = out.filter(|it| !cluster.survey.is_silent(it.id));

    let of_node = |node: &NodeDescriptor| {
        let summary = format!("Node {} runs, but is out.", node.name);
        let finding = Finding::new(Info, "node_out", summary, outlook(cluster, node)?);
        Some(finding.at_nodes(cluster, &[node]))
    };
    returned.filter_map(of_node).collect()
}
