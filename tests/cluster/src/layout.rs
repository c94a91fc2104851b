//! Random cluster layouts.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use sterna_core::node::{Keyspace, Layout, RequestLimits};
use sterna_core::{Consistency, Duration, KeyspaceId, NodeId, PartitionId, RegionId, Rules};

pub(crate) const KEYSPACE: KeyspaceId = KeyspaceId(1);
/// Its only partition evaluates programs.
pub(crate) const PROGRAMS: PartitionId = PartitionId {
    keyspace: KeyspaceId(2),
    index: PartitionId::ONLY,
};

/// Draws one to five regions. More regions have fewer nodes, to limit the duration of a run.
pub(crate) fn draw_layout(rng: &mut Rng) -> Layout {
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
    let replicas = (0..partitions).map(|index| {
        let mut replicas: BTreeMap<RegionId, Vec<NodeId>> = BTreeMap::new();
        for (&node, &region) in &nodes {
            replicas.entry(region).or_default().push(node);
        }
        for own in replicas.values_mut() {
            let shift = usize::from(index) % own.len();
            own.rotate_left(shift);
            // An odd number, because an even one tolerates no more failures.
            own.truncate(copies.min((own.len() - 1) | 1));
        }
        (index, replicas)
    });
    let replicas: BTreeMap<u16, _> = replicas.collect();
    let first = replicas.get(&0).cloned().unwrap_or_default();
    let keyspace = Keyspace {
        rules: Rules {
            has_siblings: false,
            siblings_max: 64,
            siblings_bytes_max: 1 << 20,
            conflicts_kept_s: 0,
        },
        consistency: Consistency::Regional,
        replicas,
        closing: BTreeSet::new(),
        joining: BTreeSet::new(),
    };
    let programs = Keyspace {
        replicas: BTreeMap::from([(PROGRAMS.index, first)]),
        ..keyspace.clone()
    };
    Layout {
        epoch: 0,
        level: 1,
        // Each node overwrites these two.
        me: NodeId(1),
        region: RegionId(1),
        partitions,
        keyspaces: BTreeMap::from([(KEYSPACE, keyspace), (PROGRAMS.keyspace, programs)]),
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

pub(crate) fn partitions(layout: &Layout) -> impl Iterator<Item = PartitionId> + use<> {
    let indexes = 0..layout.partitions;
    let of_values = indexes.map(|index| PartitionId {
        keyspace: KEYSPACE,
        index,
    });
    of_values.chain([PROGRAMS])
}
