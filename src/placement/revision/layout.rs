//! Converts the topology to the layout that `core` uses.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::node::{Keyspace, Layout, METADATA, RequestLimits};
use sterna_core::{
    CacheOptions, Consistency, Duration, KeyspaceId, NodeId, PartitionId, RegionId, Rules, Token,
    Wall,
};

use crate::file::topology;
use crate::{MergePolicy, Placement, Revision, Topology};

/// The only key of [`METADATA`].
pub const METADATA_KEY: &[u8] = b"topology";

impl Revision {
    /// The layout for the node `me`. `topology` is that of this revision.
    pub fn layout(&self, topology: &Topology, me: NodeId) -> Layout {
        let created = self.created_at_ms.iter();
        Layout {
            created_at: created
                .map(|(id, ms)| (KeyspaceId(*id), Wall(ms.saturating_mul(1_000))))
                .collect(),
            founders: self.founders_by_id(),
            ..layout(topology, self.epoch, self.cluster_version, me)
        }
    }
}

/// The layout for the node `me`, with the epoch and the cluster version of the topology's revision.
pub fn layout(topology: &Topology, epoch: u64, cluster_version: u16, me: NodeId) -> Layout {
    let topology = &topology.including_copy();
    let placement = Placement::new(topology);
    let region = placement.region_of(me).unwrap_or(RegionId(0));
    let convert = |it| keyspace(topology, &placement, it);
    let keyspaces = topology.keyspaces.iter().map(|it| (it.id, convert(it)));
    let limits = &topology.limits;
    Layout {
        epoch,
        cluster_version,
        me,
        region,
        nodes: placement.nodes().clone(),
        out: topology.out.clone(),
        creating: topology.creating.clone(),
        partitions: topology.partitions,
        keyspaces: keyspaces.chain([(METADATA, metadata(topology))]).collect(),
        growth: topology.growth.as_ref().map(|(growth, _)| *growth),
        first_ids: topology
            .keyspaces
            .iter()
            .filter(|it| it.has_grown())
            .map(|it| (it.id, it.first_id))
            .collect(),
        created_at: BTreeMap::new(),
        founders: BTreeMap::new(),
        stranded: BTreeMap::new(),
        confined: topology.confined_regions(),
        traffic: topology.traffic_policy(region),
        limits: RequestLimits {
            key_bytes_max: limits.key_bytes_max,
            value_bytes_max: limits.value_bytes_max,
            parts_max: limits.parts_max,
            requests_max: limits.requests_max,
            operation_window: limits.operation_window,
            max_offset: limits.max_offset,
            copy_bytes_per_second: limits.copy_bytes_per_second,
        },
    }
}

fn keyspace(topology: &Topology, placement: &Placement, keyspace: &topology::Keyspace) -> Keyspace {
    let kept = keyspace.conflicts_kept.unwrap_or(Duration::ZERO);
    let rules = Rules {
        has_siblings: keyspace.merge == MergePolicy::Siblings,
        siblings_max: u32::try_from(topology.limits.siblings_max).unwrap_or(u32::MAX),
        siblings_bytes_max: u32::try_from(topology.siblings_bytes_max()).unwrap_or(u32::MAX),
        conflicts_kept_s: u32::try_from(kept.as_secs()).unwrap_or(u32::MAX),
    };
    let replicas = keyspace.partitions(topology.partitions).map(|index| {
        let partition = PartitionId {
            keyspace: keyspace.id,
            index,
        };
        let regions = if keyspace.is_strong {
            BTreeMap::from([(RegionId::ALL, placement.members(partition))])
        } else {
            let regions = placement.regions(partition).iter();
            let regions = regions.map(|(id, _)| (*id, placement.leader_first(partition, *id)));
            regions.collect()
        };
        (index, regions)
    });
    Keyspace {
        rules,
        consistency: keyspace.consistency,
        replicas: replicas.collect(),
        closing: keyspace
            .closing
            .iter()
            .map(|id| keyspace.origin(*id))
            .collect(),
        joining: keyspace.joining.iter().copied().collect(),
        is_causal: keyspace.is_causal(),
        has_ordered_lists: keyspace.ordered_lists.unwrap_or_default(),
        cache: CacheOptions {
            capacity: keyspace.capacity,
            whole_sets: keyspace.whole_sets.unwrap_or_default(),
            // In other keyspaces, each HTTP write carries its own TTL.
            ttl: keyspace
                .ttl
                .filter(|_| keyspace.merge == MergePolicy::Redis),
        },
    }
}

/// The keyspace that stores the topology. It has one key, so only that key's partition gets replicas.
fn metadata(topology: &Topology) -> Keyspace {
    let wanted = Token::of(METADATA_KEY).partition_index(topology.partitions);
    let replicas = (0..topology.partitions).map(|index| {
        let regions = topology.regions.iter().filter(|_| index == wanted);
        let nodes = regions.map(|region| (region.id, Placement::metadata_nodes(region, index)));
        (index, nodes.collect())
    });
    Keyspace {
        rules: Rules {
            has_siblings: false,
            siblings_max: 1,
            siblings_bytes_max: 0,
            conflicts_kept_s: 0,
        },
        consistency: Consistency::Regional,
        replicas: replicas.collect(),
        closing: BTreeSet::new(),
        joining: BTreeSet::new(),
        is_causal: false,
        has_ordered_lists: false,
        cache: CacheOptions::default(),
    }
}
