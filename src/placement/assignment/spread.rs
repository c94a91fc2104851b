//! Whether a region can do without some of its nodes.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::NodeId;

use super::replicas::metadata_replicas;
use crate::{NodeDescriptor, Region, Topology};

/// Whether each partition of a region keeps its number of replicas, and their spread over zones, without these nodes.
///
/// This needs no placement, because both kinds of it fill the zones in turn.
pub(crate) fn keeps_spread(
    topology: &Topology,
    region: &Region,
    without: &BTreeSet<NodeId>,
) -> bool {
    let all = region.nodes.iter();
    let all = all.filter(|node| !topology.leaving.contains(&node.id));
    let left = all.clone().filter(|node| !without.contains(&node.id));

    let keyspaces = topology.keyspaces.iter();
    let local = keyspaces.filter(|it| it.regions.contains(&region.id));
    let counts = local.map(|it| usize::from(it.replication_in(region.id)));

    let mut counts = counts.chain([metadata_replicas(all.clone().count())]);
    counts.all(|count| spread(left.clone(), count) == spread(all.clone(), count))
}

/// For each replica of a partition, how many of the earlier ones share its zone.
fn spread<'a>(nodes: impl Iterator<Item = &'a NodeDescriptor>, replicas: usize) -> Vec<usize> {
    let mut in_zone: BTreeMap<&str, usize> = BTreeMap::new();
    let mut places = Vec::new();
    for node in nodes {
        let count = in_zone.entry(&node.zone).or_default();
        places.push(*count);
        *count += 1;
    }

    places.sort_unstable();
    places.truncate(replicas);
    places
}
