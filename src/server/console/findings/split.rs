//! Nodes of another cluster look as if they were down, but need another remedy.

use std::collections::BTreeSet;

use crate::console::cluster::Cluster;

use super::Finding;
use super::Severity::Critical;

/// The topic of a node's warning that it has met another cluster.
pub(super) const TOPIC: &str = "apart";

/// Their usual advice is to check the network, or to recover without a quorum.
const OUTAGES: [&str; 3] = ["region_unreachable", "node_unreachable", "no_majority"];
const ADVICE: &str = "Nodes with the data of another cluster count as down, and their data never merges. See `Two clusters have met` in \
                      docs/recovery.md first.";

/// If nodes have met another cluster, puts that first, and corrects the advice for its consequences. These stay, since scripts watch for them.
pub(super) fn explain(cluster: &Cluster<'_>, found: &mut Vec<Finding>) {
    let reports = Vec::from_iter(cluster.reports());
    let Some(warning) = reports.iter().find_map(|it| it.warnings.get(TOPIC)) else {
        return;
    };

    let others = BTreeSet::from_iter(reports.iter().flat_map(|it| it.apart_from.clone()));
    let regions = cluster.topology.regions.iter();
    let regions = regions.filter(|it| it.nodes.iter().any(|node| others.contains(&node.name)));

    let summary = "Two clusters have met.".to_owned();
    let mut split = Finding::new(Critical, "cluster_split", summary, super::sentence(warning))
        .in_regions(regions.map(|region| region.name.as_str()));
    split.nodes.extend(others);

    for finding in found.iter_mut().filter(|it| follows_from(it, &split)) {
        ADVICE.clone_into(&mut finding.advice);
    }
    found.insert(0, split);
}

fn follows_from(finding: &Finding, split: &Finding) -> bool {
    let is_about_others = if finding.nodes.is_empty() {
        !finding.regions.is_disjoint(&split.regions)
    } else {
        finding.nodes.iter().any(|node| split.nodes.contains(node))
    };
    finding.kind == "cut_off" || OUTAGES.contains(&finding.kind) && is_about_others
}
