//! Even placement, which all new keyspaces with several partitions get.
//!
//! Each pair of partition and node has a cost, from a hash. First each partition takes its cheapest nodes, as in rendezvous hashing.
//! Then replicas move from the fullest nodes to the emptiest along the cheapest paths, as in a minimum-cost flow. The cheapest even
//! assignment changes little with one node more or less, so no earlier placement has to be stored. Leaders are chosen among the
//! replicas in the same way.

#![expect(
    clippy::indexing_slicing,
    reason = "nodes and partitions are their positions in tables that never change their sizes"
)]

use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};

use sterna_core::{KeyspaceId, NodeId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::file::topology::{NodeDescriptor, Region};

/// The replicas in a region of each of `count` partitions, the leader first. Nodes that are leaving get none.
pub(crate) fn place(
    region: &Region,
    keyspace: KeyspaceId,
    count: u16,
    replication: u16,
) -> Vec<Vec<NodeId>> {
    let mut nodes: Vec<&NodeDescriptor> = region.nodes.iter().filter(|it| it.weight > 0).collect();
    nodes.sort_by_key(|node| node.id);
    let costs = |number: u16| -> Vec<Option<i64>> {
        let seed = u64::from(keyspace.0) << 16 | u64::from(number);
        nodes.iter().map(|node| Some(cost(node, seed))).collect()
    };
    let mut costs: Vec<_> = (0..count).map(costs).collect();
    let replicas = Assignment::new(&nodes, &costs, replication).balanced();
    for (costs, replicas) in costs.iter_mut().zip(&replicas) {
        for (node, cost) in costs.iter_mut().enumerate() {
            cost.take_if(|_| !replicas.contains(&node));
        }
    }
    let leaders = Assignment::new(&nodes, &costs, 1).balanced();
    let ids = |(mut replicas, leader): (Vec<usize>, Vec<usize>)| {
        replicas.sort_by_key(|node| (!leader.contains(node), *node));
        replicas.into_iter().map(|node| nodes[node].id).collect()
    };
    replicas.into_iter().zip(leaders).map(ids).collect()
}

fn cost(node: &NodeDescriptor, seed: u64) -> i64 {
    let hash = xxh3_64_with_seed(&node.id.0.to_be_bytes(), seed);
    (hash >> 16).cast_signed() / i64::from(node.weight)
}

/// How full a node is, to compare it with others: the fraction `halves / weight`.
#[derive(Clone, Copy)]
struct Load {
    halves: u64,
    weight: u64,
}

impl Load {
    fn compare(self, other: Self) -> Ordering {
        (self.halves * other.weight).cmp(&(other.halves * self.weight))
    }
}

/// The move of a partition from one node to another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Move {
    /// The change of the total cost.
    cost: i64,
    partition: usize,
}

/// The cheapest chain of moves that ends at a node.
#[derive(Clone, Copy)]
struct Path {
    /// The cost, and the number of moves. Shortest paths have no detour, so two moves of one partition never combine to reduce its spread
    /// over zones.
    length: (i64, usize),
    /// The node before, and the partition that it passes on.
    last: Option<(usize, usize)>,
}

/// Which nodes have which partitions. Always the cheapest of the assignments with the same number of partitions on each node.
struct Assignment<'a> {
    nodes: &'a [&'a NodeDescriptor],
    /// For each node, the first node of its zone.
    zones: Vec<usize>,
    /// By partition and node. `None` if the node cannot have the partition.
    costs: &'a [Vec<Option<i64>>],
    /// The nodes of each partition.
    holders: Vec<Vec<usize>>,
    /// The partitions of each node.
    held: Vec<BTreeSet<usize>>,
    /// The cheapest move from each node to each other.
    moves: Vec<Vec<Option<Move>>>,
}

impl<'a> Assignment<'a> {
    /// Gives each partition its cheapest nodes, each from a zone in which it has the fewest so far.
    fn new(nodes: &'a [&'a NodeDescriptor], costs: &'a [Vec<Option<i64>>], copies: u16) -> Self {
        let zone = |node: &&NodeDescriptor| nodes.iter().position(|it| it.zone == node.zone);
        let mut this = Self {
            nodes,
            zones: nodes.iter().filter_map(zone).collect(),
            costs,
            holders: vec![Vec::new(); costs.len()],
            held: vec![BTreeSet::new(); nodes.len()],
            moves: vec![vec![None; nodes.len()]; nodes.len()],
        };
        for (partition, costs) in costs.iter().enumerate() {
            let mut free = costs.clone();
            let mut in_zone = vec![0; nodes.len()];
            for _ in 0..copies {
                let rank = |node: usize| Some((in_zone[this.zones[node]], free[node]?, node));
                let Some((_, _, best)) = (0..nodes.len()).filter_map(rank).min() else {
                    break;
                };
                free[best] = None;
                in_zone[this.zones[best]] += 1;
                this.holders[partition].push(best);
                this.held[best].insert(partition);
            }
            this.offer_moves(partition);
        }
        this
    }

    /// Moves partitions until no node can pass one to an emptier node. Returns the nodes of each partition.
    fn balanced(mut self) -> Vec<Vec<usize>> {
        let all = 0..self.nodes.len();
        let mut is_final = vec![false; all.len()];
        loop {
            // A node keeps its only partition. Otherwise the heaviest nodes would have all small keyspaces.
            let sources = all
                .clone()
                .filter(|node| !is_final[*node] && self.held[*node].len() > 1);
            let loads = sources.clone().map(|node| self.with_last(node));
            let Some(fullest) = loads.max_by(|a, b| a.compare(*b)) else {
                return self.holders;
            };
            let paths =
                self.paths(sources.filter(|it| self.with_last(*it).compare(fullest).is_eq()));
            let reached = all
                .clone()
                .filter_map(|node| Some((node, self.with_next(node), paths[node]?.length)));
            let emptiest = reached
                .clone()
                .min_by(|a, b| a.1.compare(b.1).then(a.2.cmp(&b.2)));
            match emptiest.filter(|(_, load, _)| load.compare(fullest).is_lt()) {
                Some((mut to, ..)) => {
                    while let Some((from, partition)) = paths[to].and_then(|path| path.last) {
                        self.pass(partition, from, to);
                        to = from;
                    }
                }
                None => reached.for_each(|(node, ..)| is_final[node] = true),
            }
        }
    }

    /// The load of a node with half of its last partition. The halves round each node's share to the nearest number.
    fn with_last(&self, node: usize) -> Load {
        let next = self.with_next(node);
        Load {
            halves: next.halves - 2,
            ..next
        }
    }

    /// The load of a node with half a partition more.
    fn with_next(&self, node: usize) -> Load {
        Load {
            halves: 2 * self.held[node].len() as u64 + 1,
            weight: self.nodes[node].weight.into(),
        }
    }

    /// The cheapest paths from any of these nodes (Bellman-Ford). A cheapest assignment has no negative cycle.
    fn paths(&self, sources: impl Iterator<Item = usize>) -> Vec<Option<Path>> {
        let mut queue: VecDeque<usize> = sources.collect();
        let mut paths = vec![None; self.nodes.len()];
        for &source in &queue {
            paths[source] = Some(Path {
                length: (0, 0),
                last: None,
            });
        }
        while let Some(from) = queue.pop_front() {
            let (cost, count) = paths[from].map_or((0, 0), |path| path.length);
            for (to, next) in self.moves[from].iter().enumerate() {
                let Some(next) = next else { continue };
                let length = (cost + next.cost, count + 1);
                if paths[to].is_none_or(|known| length < known.length) {
                    let last = Some((from, next.partition));
                    paths[to] = Some(Path { length, last });
                    if !queue.contains(&to) {
                        queue.push_back(to);
                    }
                }
            }
        }
        paths
    }

    fn pass(&mut self, partition: usize, from: usize, to: usize) {
        let before = self.holders[partition].clone();
        self.holders[partition].retain(|node| *node != from);
        self.holders[partition].push(to);
        self.held[from].remove(&partition);
        self.held[to].insert(partition);
        for holder in before {
            for other in 0..self.nodes.len() {
                if self.moves[holder][other].is_some_and(|it| it.partition == partition) {
                    let held = self.held[holder].iter();
                    let moves = held.filter_map(|it| self.move_of(*it, holder, other));
                    self.moves[holder][other] = moves.min();
                }
            }
        }
        self.offer_moves(partition);
    }

    /// Notes the moves of a partition that are cheaper than the known ones.
    fn offer_moves(&mut self, partition: usize) {
        for &from in &self.holders[partition] {
            for to in 0..self.nodes.len() {
                if let Some(found) = self.move_of(partition, from, to)
                    && self.moves[from][to].is_none_or(|known| found < known)
                {
                    self.moves[from][to] = Some(found);
                }
            }
        }
    }

    /// The move of a partition. `None` if `to` cannot take it, or its replicas would be less spread over zones.
    fn move_of(&self, partition: usize, from: usize, to: usize) -> Option<Move> {
        let (costs, holders) = (&self.costs[partition], &self.holders[partition]);
        let cost = costs[to]? - costs[from]?;
        let in_zone = |zone| holders.iter().filter(|it| self.zones[**it] == zone).count();
        let (old, new) = (self.zones[from], self.zones[to]);
        let is_spread = old == new || in_zone(old) > in_zone(new);
        (is_spread && !holders.contains(&to)).then_some(Move { cost, partition })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use sterna_core::RegionId;

    use super::*;
    use crate::Listen;

    /// Nodes with these zones and weights.
    fn region(nodes: impl IntoIterator<Item = (usize, u32)>) -> Region {
        let node = |(number, (zone, weight)): (u32, (usize, u32))| NodeDescriptor {
            id: NodeId(number),
            name: number.to_string(),
            zone: zone.to_string(),
            http: String::new(),
            peer: String::new(),
            region_peer: None,
            redis: None,
            redis_cluster: None,
            listen: Listen::default(),
            weight,
        };
        Region {
            id: RegionId(1),
            name: String::new(),
            location: None,
            nodes: (0..).zip(nodes).map(node).collect(),
        }
    }

    fn equal_nodes(count: usize, zones: usize) -> Region {
        region((0..count).map(|node| (node % zones, 1)))
    }

    /// For each node, how often it is among the `first` replicas of a partition.
    fn counts(region: &Region, placed: &[Vec<NodeId>], first: usize) -> Vec<usize> {
        let mut counts = vec![0; region.nodes.len()];
        for node in placed.iter().flat_map(|nodes| nodes.iter().take(first)) {
            counts[node.0 as usize] += 1;
        }
        counts
    }

    fn spread(counts: &[usize]) -> usize {
        counts.iter().max().unwrap() - counts.iter().min().unwrap()
    }

    #[test]
    fn equal_nodes_differ_by_at_most_one_replica_and_one_leader() {
        for (nodes, zones) in [(3, 3), (4, 1), (5, 5), (6, 3), (8, 2), (9, 3), (20, 4)] {
            for (count, replication) in [(1, 3), (4, 1), (16, 3), (32, 5), (64, 3), (256, 3)] {
                let region = equal_nodes(nodes, zones);
                let placed = place(&region, KeyspaceId(count.into()), count, replication);
                for first in [1, replication.into()] {
                    let counts = counts(&region, &placed, first);
                    assert!(spread(&counts) <= 1, "{zones} zones, {count}: {counts:?}");
                }
            }
        }
    }

    #[test]
    fn the_largest_keyspace_is_even_on_a_hundred_nodes() {
        let region = equal_nodes(100, 4);
        let placed = place(&region, KeyspaceId(1), 4096, 3);
        assert_eq!(
            [1, 3].map(|first| spread(&counts(&region, &placed, first))),
            [1, 1]
        );
    }

    #[test]
    fn shares_follow_the_weights() {
        let region = region([1, 1, 2, 2, 3, 3, 4, 0].map(|weight| (0, weight)));
        let placed = place(&region, KeyspaceId(1), 64, 3);
        assert_eq!(counts(&region, &placed, 3), [12, 12, 24, 24, 36, 36, 48, 0]);
        assert_eq!(counts(&region, &placed, 1), [4, 4, 8, 8, 12, 12, 16, 0]);
    }

    #[test]
    fn zones_come_before_equal_shares() {
        let region = equal_nodes(4, 3);
        let placed = place(&region, KeyspaceId(1), 64, 3);
        assert_eq!(counts(&region, &placed, 3), [32, 64, 64, 32]);
        assert_eq!(counts(&region, &placed, 1), [16; 4]);
    }

    /// To remove the node moves the same replicas back.
    #[test]
    fn a_new_node_moves_little_more_than_its_share() {
        for (nodes, zones, count, percent_max) in [
            (3, 3, 16, 100),
            (6, 3, 32, 110),
            (9, 3, 64, 110),
            (8, 1, 64, 120),
            (30, 3, 128, 160),
        ] {
            let (mut moved, mut needed) = (0, 0);
            for keyspace in (0..8).map(KeyspaceId) {
                let [before, after] =
                    [nodes, nodes + 1].map(|it| place(&equal_nodes(it, zones), keyspace, count, 3));
                for (before, after) in before.iter().zip(&after) {
                    moved += after.iter().filter(|it| !before.contains(it)).count();
                    needed += after.iter().filter(|it| it.0 as usize == nodes).count();
                }
            }
            let percent = moved * 100 / needed;
            println!("{nodes} nodes in {zones} zones, {count} partitions: {percent} %");
            assert!(percent <= percent_max, "{nodes} nodes: {percent} %");
        }
    }

    #[test]
    fn small_keyspaces_are_on_all_nodes() {
        let region = region((0..9).map(|node| (node % 3, if node == 0 { 2 } else { 1 })));
        let keyspaces = (0..200).map(KeyspaceId);
        let placed: Vec<_> = keyspaces.flat_map(|id| place(&region, id, 1, 3)).collect();
        let leaders = counts(&region, &placed, 1);
        assert!(leaders.iter().all(|it| (8..70).contains(it)), "{leaders:?}");
    }

    /// If this changes, all clusters with such keyspaces must move their data.
    #[test]
    fn placement_never_changes() {
        let region = region([(0, 1), (1, 1), (2, 2), (0, 1), (1, 1), (3, 1)]);
        let placed = place(&region, KeyspaceId(7), 16, 3);
        let digits = |nodes: &Vec<NodeId>| nodes.iter().map(|it| it.0.to_string()).collect();
        let found: Vec<String> = placed.iter().map(digits).collect();
        assert_eq!(
            found.join(" "),
            "213 425 102 213 235 501 423 204 125 345 324 012 105 204 024 523"
        );
    }

    proptest! {
        #![proptest_config(proptest::test_runner::Config::with_cases(128))]

        #[test]
        fn replicas_are_spread_over_zones_whatever_the_order_and_the_leaving_nodes(
            nodes in proptest::collection::vec((0..5_usize, 0..4_u32), 1..14),
            (keyspace, bits, replication) in (any::<u32>(), 0..7_u16, 1..8_u16),
        ) {
            let mut region = region(nodes.iter().copied());
            let placed = place(&region, KeyspaceId(keyspace), 1_u16 << bits, replication);
            region.nodes.retain(|node| node.weight > 0);
            region.nodes.reverse();
            assert_eq!(place(&region, KeyspaceId(keyspace), 1_u16 << bits, replication), placed);
            for replicas in placed {
                let (with, without): (Vec<_>, Vec<_>) = region.nodes.iter().partition(|it| replicas.contains(&it.id));
                let wanted = region.nodes.len().min(replication.into());
                assert_eq!((with.len(), replicas.len()), (wanted, wanted));
                let in_zone = |node: &&NodeDescriptor| with.iter().filter(|it| it.zone == node.zone).count();
                let fullest = with.iter().map(in_zone).max().unwrap_or(0);
                assert!(without.iter().all(|node| in_zone(node) + 1 >= fullest), "{replicas:?}");
            }
        }
    }
}
