//! Random cluster layouts.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use sterna_core::node::{Keyspace, Layout, RequestLimits};
use sterna_core::{
    CLUSTER_VERSION, CacheOptions, Consistency, Duration, KeyspaceId, KeyspaceKind, NodeId,
    PartitionId, RegionId, Rules,
};

use crate::cache;

pub(crate) const KEYSPACE: KeyspaceId = KeyspaceId(1);
/// It evaluates command batches. With several partitions, it also stores records under the next ids.
pub(crate) const TASKS: KeyspaceId = KeyspaceId(2);
/// Redis connections use it. It is placed like [`TASKS`].
pub(crate) const QUEUES: KeyspaceId = KeyspaceId(20);
/// It has a limit. Half of the layouts with own partitions have it.
pub(crate) const CACHE: KeyspaceId = KeyspaceId(50);
/// It has tables.
pub(crate) const TABLES: KeyspaceId = KeyspaceId(70);
/// With `--wan`, it competes with [`KEYSPACE`] for the links.
pub(crate) const NEIGHBOUR: KeyspaceId = KeyspaceId(90);

/// Draws one to five regions. More regions have fewer nodes, to limit the duration of a run.
pub(crate) fn draw_layout(rng: &mut Rng, has_own_partitions: bool) -> Layout {
    let regions = rng.u32(1..=5);
    let sizes: &[u32] = match regions {
        1 => &[1, 3, 3, 4, 5],
        2 | 3 => &[1, 3, 3, 4],
        _ => &[1, 1, 3],
    };
    let mut nodes = BTreeMap::new();
    for region in (1..=regions).map(RegionId) {
        for _ in 0..rng.choice(sizes).copied().unwrap_or(1) {
            let id = u32::try_from(nodes.len()).unwrap_or(0) + 1;
            nodes.insert(NodeId(id), region);
        }
    }
    let partitions = if regions < 4 { rng.u16(1..=3) } else { 1 };
    let copies = if rng.bool() { 3 } else { 5 };
    let (of_values, of_tasks) = if has_own_partitions {
        let limit = if regions < 4 { 2 } else { 1 };
        (
            PartitionId::indexes(KeyspaceKind::Http, 1 << rng.u8(0..=limit)),
            PartitionId::indexes(KeyspaceKind::Redis, 1 << rng.u8(1..=limit)),
        )
    } else {
        (0..=partitions - 1, PartitionId::ONLY..=PartitionId::ONLY)
    };
    let place = |(number, index): (usize, u16)| {
        let mut replicas: BTreeMap<RegionId, Vec<NodeId>> = BTreeMap::new();
        for (&node, &region) in &nodes {
            replicas.entry(region).or_default().push(node);
        }
        for own in replicas.values_mut() {
            let shift = number % own.len();
            own.rotate_left(shift);
            // An odd number, because an even one tolerates no more failures.
            own.truncate(copies.min((own.len() - 1) | 1));
        }
        (index, replicas)
    };
    let keyspace = Keyspace {
        replicas: of_values.enumerate().map(place).collect(),
        ..plain_keyspace()
    };
    let tasks = Keyspace {
        replicas: of_tasks.enumerate().map(place).collect(),
        ..keyspace.clone()
    };
    let cache = (has_own_partitions && rng.bool()).then(|| {
        let count = rng.u16(1..=2);
        let indexes = PartitionId::indexes(KeyspaceKind::Redis, count);
        let cache = Keyspace {
            replicas: indexes.enumerate().map(place).collect(),
            cache: cache::options(count),
            ..keyspace.clone()
        };
        (CACHE, cache)
    });
    let usual = [(KEYSPACE, keyspace), (TASKS, tasks)];
    Layout {
        epoch: 0,
        cluster_version: CLUSTER_VERSION,
        // Each node overwrites these two.
        me: NodeId(1),
        region: RegionId(1),
        partitions,
        keyspaces: usual.into_iter().chain(cache).collect(),
        growth: None,
        first_ids: BTreeMap::new(),
        created_at: BTreeMap::new(),
        founders: BTreeMap::new(),
        out: BTreeSet::new(),
        creating: BTreeSet::new(),
        stranded: BTreeMap::new(),
        confined: BTreeMap::new(),
        traffic: sterna_core::TrafficPolicy::default(),
        limits: RequestLimits {
            key_bytes_max: 100,
            value_bytes_max: 1_000,
            parts_max: 10,
            requests_max: 100,
            max_offset: Duration::from_millis(500),
            operation_window: Duration::from_mins(10),
            copy_bytes_per_second: 100_000,
        },
        nodes,
    }
}

/// A keyspace without options and without replicas.
pub(crate) fn plain_keyspace() -> Keyspace {
    Keyspace {
        rules: Rules {
            has_siblings: false,
            siblings_max: 64,
            siblings_bytes_max: 1 << 20,
            conflicts_kept_s: 0,
        },
        consistency: Consistency::Regional,
        replicas: BTreeMap::new(),
        closing: BTreeSet::new(),
        joining: BTreeSet::new(),
        is_causal: false,
        has_ordered_lists: false,
        cache: CacheOptions::default(),
    }
}

/// The partitions that clients use, and those of a copy.
pub(crate) fn partitions(layout: &Layout) -> impl Iterator<Item = PartitionId> + use<> {
    let all = [KEYSPACE, TASKS, QUEUES, CACHE, TABLES, NEIGHBOUR]
        .into_iter()
        .chain(layout.growth.map(|it| it.copy));
    Vec::from_iter(all.flat_map(|keyspace| partitions_of(layout, keyspace))).into_iter()
}

/// The partitions of a keyspace, by their numbers.
pub(crate) fn partitions_of(layout: &Layout, first_id: KeyspaceId) -> Vec<PartitionId> {
    let keyspace = layout.current_id(first_id);
    let placed = layout.keyspaces.get(&keyspace).into_iter();
    let indexes = placed.flat_map(|placed| placed.replicas.keys());
    indexes
        .map(|&index| PartitionId { keyspace, index })
        .collect()
}

/// How many partitions a keyspace has.
pub(crate) fn partition_count(layout: &Layout, first_id: KeyspaceId) -> u16 {
    let placed = layout.keyspaces.get(&layout.current_id(first_id));
    let count = placed.and_then(|placed| u16::try_from(placed.replicas.len()).ok());
    count.unwrap_or(1)
}
