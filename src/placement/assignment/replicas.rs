//! Which nodes have replicas of which partition: weighted rendezvous hashing (Thaler and Ravishankar, 1998) over the nodes of each
//! region, spread over zones.
//!
//! For each partition, every node gets a score, and the nodes with the best scores have the replicas. The score depends only on the
//! node's id, its weight and the partition's index. So a new or removed node moves only its own share of the data, and partitions with
//! the same index in different keyspaces are on the same nodes.
//!
//! That holds for Redis keyspaces without `partitions`, and for HTTP keyspaces that are older than cluster version 12 and have neither
//! their own `partitions` nor `even_placement`. All others are placed by [`even`].

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::{KeyspaceId, KeyspaceKind, NodeId, PartitionId, RegionId, Token};

use super::even;
use super::score::Score;
use crate::file::topology::{Keyspace, NodeDescriptor, Region, Topology};

/// The replicas of every partition, computed from a topology.
#[derive(Debug)]
pub struct Placement {
    nodes: BTreeMap<NodeId, RegionId>,
    replicas: BTreeMap<PartitionId, Vec<(RegionId, Vec<NodeId>)>>,
    partitions: BTreeMap<NodeId, Vec<PartitionId>>,
    /// The keyspaces that [`even`] has placed, and whose leaders it has chosen.
    even: BTreeSet<KeyspaceId>,
}

impl Placement {
    /// Computes the replicas of every partition of every keyspace, in each of its regions.
    pub fn new(topology: &Topology) -> Self {
        let mut replicas = BTreeMap::new();
        let mut partitions: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        let mut rankings = Vec::new();
        for region in &topology.regions {
            let ranked = (0..topology.partitions).map(|index| rank(region, index));
            rankings.push((region.id, ranked.collect()));
        }
        let mut keyspaces: Vec<&Keyspace> = topology.keyspaces.iter().collect();
        keyspaces.sort_by_key(|keyspace| keyspace.id);
        for keyspace in keyspaces {
            let mut even = even_replicas(keyspace, topology).into_iter();
            for index in keyspace.partitions(topology.partitions) {
                let partition = PartitionId {
                    keyspace: keyspace.id,
                    index,
                };
                let ranking = match partition.kind() {
                    KeyspaceKind::Http => index,
                    // Hash the name, or all single-partition Redis keyspaces would be on the same nodes.
                    KeyspaceKind::Redis | KeyspaceKind::Tables => {
                        Token::of(keyspace.name.as_bytes()).partition_index(topology.partitions)
                    }
                };
                let regions = if let Some(regions) = even.next() {
                    regions
                } else if keyspace.is_strong {
                    strong_replicas(keyspace, topology, ranking)
                } else {
                    replicas_of(keyspace, &rankings, ranking)
                };
                for node in regions.iter().flat_map(|(_, nodes)| nodes) {
                    partitions.entry(*node).or_default().push(partition);
                }
                replicas.insert(partition, regions);
            }
        }
        let regions = topology.regions.iter();
        let nodes = regions.flat_map(|region| region.nodes.iter().map(|node| (node.id, region.id)));
        let even = topology.keyspaces.iter().filter(|it| topology.is_even(it));
        Self {
            even: even.map(|it| it.id).collect(),
            nodes: nodes.collect(),
            replicas,
            partitions,
        }
    }

    /// The replicas of a partition in a region, the best first. Empty if the keyspace is not in this region.
    pub fn replicas(&self, partition: PartitionId, region: RegionId) -> &[NodeId] {
        self.regions(partition)
            .iter()
            .find(|(home, _)| *home == region)
            .map_or(&[], |(_, nodes)| nodes)
    }

    /// The replica in a region that should lead the partition. The replicas take turns, so that each node leads about as many
    /// partitions as the others.
    pub fn leader(&self, partition: PartitionId, region: RegionId) -> Option<NodeId> {
        if self.even.contains(&partition.keyspace) {
            return self.replicas(partition, region).first().copied();
        }
        let mut nodes = self.replicas(partition, region).to_vec();
        nodes.sort_unstable();
        let turn = usize::from(partition.index) + partition.keyspace.0 as usize;
        nodes.get(turn % nodes.len().max(1)).copied()
    }

    /// The replicas of a partition in a region, the one that should lead first.
    pub(crate) fn leader_first(&self, partition: PartitionId, region: RegionId) -> Vec<NodeId> {
        let mut nodes = self.replicas(partition, region).to_vec();
        let leader = self.leader(partition, region);
        nodes.sort_by_key(|node| Some(*node) != leader);
        nodes
    }

    /// The replicas of a strong partition in all regions, in the order in which they should lead.
    pub fn members(&self, partition: PartitionId) -> Vec<NodeId> {
        let regions = self.regions(partition).iter();
        let members = regions.flat_map(|(region, _)| self.leader_first(partition, *region));
        members.collect()
    }

    /// The nodes of a region that store the cluster's topology.
    pub(crate) fn metadata_nodes(region: &Region, index: u16) -> Vec<NodeId> {
        let mut nodes = rank(region, index);
        nodes.truncate(metadata_replicas(region.storing_nodes()));
        nodes
    }

    /// The replicas of a partition in each region, in the order of [`Keyspace::regions`].
    pub fn regions(&self, partition: PartitionId) -> &[(RegionId, Vec<NodeId>)] {
        self.replicas.get(&partition).map_or(&[], Vec::as_slice)
    }

    /// The partitions that a node has replicas of, in order.
    pub fn partitions_of(&self, node: NodeId) -> &[PartitionId] {
        self.partitions.get(&node).map_or(&[], Vec::as_slice)
    }

    /// The region of a node. `None` if the node is not in the topology.
    pub fn region_of(&self, node: NodeId) -> Option<RegionId> {
        self.nodes.get(&node).copied()
    }

    /// All nodes with their regions, in order of their ids.
    pub fn nodes(&self) -> &BTreeMap<NodeId, RegionId> {
        &self.nodes
    }
}

/// How many replicas of the topology a region with so many nodes has.
pub(crate) fn metadata_replicas(nodes: usize) -> usize {
    if nodes < 3 { 1 } else { 3 }
}

/// The replicas of each partition of a keyspace in each of its regions. Empty unless it is placed evenly.
fn even_replicas(keyspace: &Keyspace, topology: &Topology) -> Vec<Vec<(RegionId, Vec<NodeId>)>> {
    if !topology.is_even(keyspace) {
        return Vec::new();
    }

    let count = keyspace.partition_count(topology.partitions);
    let mut partitions = vec![Vec::new(); count.into()];
    let regions = keyspace.regions.iter();
    for region in regions.filter_map(|id| topology.region(*id)) {
        let placed = even::place(
            region,
            keyspace.id,
            count,
            keyspace.replication_in(region.id),
        );
        for (regions, nodes) in partitions.iter_mut().zip(placed) {
            regions.push((region.id, nodes));
        }
    }
    partitions
}

/// The replicas of one partition of a keyspace: the best nodes of each of its regions.
fn replicas_of(
    keyspace: &Keyspace,
    rankings: &[(RegionId, Vec<Vec<NodeId>>)],
    index: u16,
) -> Vec<(RegionId, Vec<NodeId>)> {
    rankings
        .iter()
        .filter(|(region, _)| keyspace.regions.contains(region))
        .map(|(region, rankings)| {
            let ranking = rankings.get(usize::from(index));
            let nodes = ranking.into_iter().flatten().copied();
            let best = nodes.take(usize::from(keyspace.replication_in(*region)));
            (*region, best.collect())
        })
        .collect()
}

/// The replicas of one strong partition. A region may have fewer nodes than `replication`, so leaving nodes are excluded explicitly.
fn strong_replicas(
    keyspace: &Keyspace,
    topology: &Topology,
    index: u16,
) -> Vec<(RegionId, Vec<NodeId>)> {
    let regions = keyspace
        .regions
        .iter()
        .filter_map(|id| topology.region(*id));
    let replicas = regions.map(|region| {
        let is_staying = |id: &NodeId| region.nodes.iter().any(|it| it.id == *id && it.weight > 0);
        let nodes = rank(region, index).into_iter().filter(is_staying);
        (
            region.id,
            nodes.take(usize::from(keyspace.replication)).collect(),
        )
    });
    replicas.collect()
}

/// All nodes of a region, the best first: first the best node of each zone, then the second of each zone, and so on. Leaving nodes come
/// last of all, even if that narrows the spread over zones.
fn rank(region: &Region, index: u16) -> Vec<NodeId> {
    let mut nodes: Vec<(Score, &NodeDescriptor)> = region
        .nodes
        .iter()
        .map(|node| (Score::of(node, index), node))
        .collect();
    nodes.sort_by(|(a, a_node), (b, b_node)| a.compare(*b).then(a_node.id.cmp(&b_node.id)));
    let mut ranking = Vec::with_capacity(nodes.len());
    while !nodes.is_empty() {
        let mut zones = BTreeSet::new();
        nodes.retain(|(_, node)| {
            let is_first_of_zone = zones.insert(node.zone.as_str());
            if is_first_of_zone {
                ranking.push(*node);
            }
            !is_first_of_zone
        });
    }
    ranking.sort_by_key(|node| node.weight == 0);
    ranking.iter().map(|node| node.id).collect()
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    /// A topology with one keyspace and the regions `r0`, `r1`, …. `nodes` is the number of nodes in each region.
    fn sample(nodes: &[usize], replication: u16, partitions: u16) -> Topology {
        let mut text = format!("cluster = \"test\"\npartitions = {partitions}\n");
        let mut port = 1000;
        for (region, count) in nodes.iter().enumerate() {
            writeln!(text, "[[region]]\nname = \"r{region}\"").unwrap();
            for node in 0..*count {
                let zone = ["a", "b", "c"][node % 3];
                writeln!(
                    text,
                    "[[region.node]]\nid = \"r{region}-{node}\"\nzone = \"{zone}\"\nhttp = \"127.0.0.1:{port}\"\n\
                     peer = \"127.0.0.1:{}\"",
                    port + 1
                )
                .unwrap();
                port += 2;
            }
        }
        writeln!(
            text,
            "[[keyspace]]\nname = \"default\"\nmerge = \"lww\"\nreplication = {replication}"
        )
        .unwrap();
        // From cluster version 12 on, a new keyspace would be placed evenly.
        Topology::parse("test.toml", &text).unwrap().at_version(11)
    }

    fn partition(topology: &Topology, index: u16) -> PartitionId {
        let keyspace = topology.keyspaces[0].id;
        PartitionId { keyspace, index }
    }

    /// One region of nodes with these zones and weights.
    fn one_region(nodes: &[(&str, u32)], replication: u16, partitions: u16) -> Topology {
        let mut topology = sample(&[nodes.len()], replication, partitions);
        for (node, (zone, weight)) in topology.regions[0].nodes.iter_mut().zip(nodes) {
            node.zone = (*zone).to_owned();
            node.weight = *weight;
        }
        topology
    }

    /// For each node, the number of partitions that it is the preferred leader of.
    fn leaderships(topology: &Topology) -> Vec<usize> {
        let placement = Placement::new(topology);
        let region = &topology.regions[0];
        region
            .nodes
            .iter()
            .map(|node| {
                (0..topology.partitions)
                    .filter(|index| {
                        let replicas = placement.replicas(partition(topology, *index), region.id);
                        replicas[0] == node.id
                    })
                    .count()
            })
            .collect()
    }

    fn assert_near(found: usize, wanted: usize, percent: usize) {
        let slack = wanted * percent / 100;
        assert!(
            found.abs_diff(wanted) <= slack,
            "{found} is not near {wanted}"
        );
    }

    #[test]
    fn replicas_are_distinct_nodes_of_their_region() {
        let topology = sample(&[3, 5, 7], 3, 64);
        let placement = Placement::new(&topology);
        for index in 0..64 {
            let regions = placement.regions(partition(&topology, index));
            let order: Vec<RegionId> = regions.iter().map(|(region, _)| *region).collect();
            let wanted: Vec<RegionId> = topology.regions.iter().map(|region| region.id).collect();
            assert_eq!(order, wanted);
            for (region, nodes) in regions {
                let distinct: BTreeSet<NodeId> = nodes.iter().copied().collect();
                assert_eq!((nodes.len(), distinct.len()), (3, 3));
                for node in nodes {
                    assert_eq!(placement.region_of(*node), Some(*region));
                    assert!(
                        placement
                            .partitions_of(*node)
                            .contains(&partition(&topology, index))
                    );
                }
            }
        }
        let held: usize = topology
            .nodes()
            .map(|node| placement.partitions_of(node.id).len())
            .sum();
        assert_eq!(held, 64 * 3 * 3);
    }

    #[test]
    fn the_spread_is_even() {
        let topology = sample(&[9], 3, 4096);
        let placement = Placement::new(&topology);
        for node in topology.nodes() {
            assert_near(placement.partitions_of(node.id).len(), 4096 * 3 / 9, 8);
        }
        for first in leaderships(&topology) {
            assert_near(first, 4096 / 9, 15);
        }
    }

    #[test]
    fn leaderships_are_even() {
        let topology = sample(&[3], 3, 16);
        let (placement, region) = (Placement::new(&topology), topology.regions[0].id);
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for index in 0..16 {
            let leader = placement.leader(partition(&topology, index), region);
            *counts.entry(leader.unwrap()).or_default() += 1;
        }
        let mut counts: Vec<usize> = counts.into_values().collect();
        counts.sort_unstable();
        assert_eq!(counts, [5, 5, 6]);
    }

    #[test]
    fn weight_is_honoured() {
        let nodes = [("a", 1), ("a", 2), ("a", 4), ("a", 1)];
        for (found, wanted) in leaderships(&one_region(&nodes, 1, 4096))
            .into_iter()
            .zip([512, 1024, 2048, 512])
        {
            assert_near(found, wanted, 12);
        }
        let same = [("a", 7), ("a", 7), ("a", 7)];
        let ones = [("a", 1), ("a", 1), ("a", 1)];
        assert_eq!(
            leaderships(&one_region(&same, 1, 512)),
            leaderships(&one_region(&ones, 1, 512))
        );
    }

    #[test]
    fn zones_are_spread() {
        let nodes = [("a", 1), ("a", 1), ("a", 1), ("b", 1), ("b", 1), ("c", 1)];
        let topology = one_region(&nodes, 5, 256);
        let placement = Placement::new(&topology);
        let zone = |id: &NodeId| topology.node(*id).unwrap().zone.as_str();
        for index in 0..256 {
            let nodes = placement.replicas(partition(&topology, index), topology.regions[0].id);
            let best: BTreeSet<&str> = nodes[..3].iter().map(zone).collect();
            let next: BTreeSet<&str> = nodes[3..].iter().map(zone).collect();
            assert_eq!(best, BTreeSet::from(["a", "b", "c"]));
            assert_eq!(next, BTreeSet::from(["a", "b"]));
        }
    }

    #[test]
    fn leaving_nodes_that_are_alone_in_their_zones_keep_no_replicas() {
        let leaving = one_region(&[("a", 1), ("a", 1), ("a", 1), ("b", 0), ("c", 0)], 3, 16);
        let after = Placement::new(&one_region(&[("a", 1); 3], 3, 16));
        assert_eq!(Placement::new(&leaving).replicas, after.replicas);
    }

    #[test]
    fn a_new_node_moves_only_its_own_share() {
        let before = one_region(&[("a", 1); 7], 3, 2048);
        let after = one_region(&[("a", 1); 8], 3, 2048);
        let (old, new) = (Placement::new(&before), Placement::new(&after));
        let region = before.regions[0].id;
        let new_node = after.regions[0].nodes[7].id;
        let mut moved = 0;
        for index in 0..2048 {
            let id = partition(&before, index);
            let left: Vec<NodeId> = new
                .replicas(id, region)
                .iter()
                .copied()
                .filter(|node| *node != new_node)
                .collect();
            // The remaining replicas keep their order. The new node replaces the last one, or none.
            assert!(old.replicas(id, region).starts_with(&left));
            moved += 3 - left.len();
        }
        assert_eq!(moved, new.partitions_of(new_node).len());
        assert_near(moved, 2048 * 3 / 8, 10);
    }

    #[test]
    fn keyspaces_of_one_index_share_their_nodes() {
        let mut topology = sample(&[5, 5], 3, 32);
        let mut other = topology.keyspaces[0].clone();
        other.id = KeyspaceId::of("other");
        other.regions.remove(0);
        other.replication = 2;
        topology.keyspaces.push(other);
        let placement = Placement::new(&topology);
        let [left, right] = [topology.regions[0].id, topology.regions[1].id];
        for index in 0..32 {
            let one = partition(&topology, index);
            let two = PartitionId {
                keyspace: KeyspaceId::of("other"),
                index,
            };
            assert_eq!(
                placement.replicas(one, right)[..2],
                *placement.replicas(two, right)
            );
            assert!(placement.replicas(two, left).is_empty());
        }
    }

    /// If this changes, all existing clusters must move their data.
    #[test]
    fn placement_never_changes() {
        let topology = sample(&[5], 3, 8);
        let placement = Placement::new(&topology);
        let lines: Vec<String> = (0..8)
            .map(|index| {
                let nodes = placement.replicas(partition(&topology, index), topology.regions[0].id);
                let names = nodes
                    .iter()
                    .map(|id| topology.node(*id).unwrap().name.as_str());
                names.collect::<Vec<_>>().join(" ")
            })
            .collect();
        assert_eq!(lines, GOLDEN);
    }

    const GOLDEN: [&str; 8] = [
        "r0-3 r0-1 r0-2",
        "r0-4 r0-3 r0-2",
        "r0-1 r0-0 r0-2",
        "r0-0 r0-2 r0-1",
        "r0-4 r0-2 r0-3",
        "r0-0 r0-2 r0-1",
        "r0-2 r0-4 r0-0",
        "r0-3 r0-4 r0-2",
    ];
}
