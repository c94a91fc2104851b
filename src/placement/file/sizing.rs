//! How many partitions a keyspace should have for the nodes of its regions. `docs/sizing.md` gives the reasons.

use sterna_core::{KeyspaceKind, PartitionId};

use crate::{Keyspace, Region, Topology};

/// One thread executes the commands of a partition, so a node needs several to use its cores.
const PARTITIONS_PER_NODE: usize = 4;
/// A query on a global index asks all partitions.
const TABLE_PARTITIONS_MAX: usize = 64;
/// Each partition keeps its own share of a size limit, and a smaller share is kept only roughly.
const SHARE_BYTES_MIN: u64 = 10_000_000;

impl Region {
    /// How many of its nodes get replicas.
    pub fn storing_nodes(&self) -> usize {
        self.nodes.iter().filter(|node| node.weight > 0).count()
    }
}

impl Topology {
    /// The number of partitions with which a keyspace uses all nodes of its largest region. It is a power of two, and may be less than
    /// the keyspace has.
    pub fn advised_partitions(&self, keyspace: &Keyspace) -> u16 {
        let regions = keyspace.regions.iter().filter_map(|id| self.region(*id));
        let nodes = regions.map(Region::storing_nodes).max().unwrap_or(1);

        let for_nodes = match keyspace.merge.kind() {
            KeyspaceKind::Http => nodes,
            KeyspaceKind::Redis => PARTITIONS_PER_NODE * nodes,
            KeyspaceKind::Tables => (PARTITIONS_PER_NODE * nodes).min(TABLE_PARTITIONS_MAX),
        };
        let wanted = u16::try_from(for_nodes.next_power_of_two()).unwrap_or(u16::MAX);

        let shares = keyspace.capacity.map(|it| it.bytes_max / SHARE_BYTES_MIN);
        let shares = shares.and_then(|it| u16::try_from(it).ok());
        let allowed = shares.unwrap_or(u16::MAX).clamp(1, PartitionId::COUNT_MAX);

        wanted.min(1 << allowed.ilog2())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The advice for a keyspace with these options. The region `large` has so many nodes, and the region `small` has one.
    fn advice(nodes: usize, options: &str) -> u16 {
        let node = |name: &str, host: u8| {
            format!(
                "[[region]]\nname = '{name}'\n[[region.node]]\nid = '{name}-1'\nzone = 'a'\n\
                 http = '127.0.0.{host}:1'\npeer = '127.0.0.{host}:2'\n"
            )
        };
        let (large, small) = (node("large", 1), node("small", 2));
        let text = format!("cluster = 'test'\npartitions = 1\n{large}{small}");
        let text = format!("{text}[[keyspace]]\nname = 'data'\n{options}");
        let mut topology = Topology::parse("file", &text).unwrap();

        let listed = &mut topology.regions[0].nodes;
        listed.resize(nodes + 1, listed[0].clone());
        // A node that is being drained does not count.
        listed[nodes].weight = 0;
        topology.advised_partitions(&topology.keyspaces[0])
    }

    #[test]
    fn the_advice_follows_the_kind_of_the_keyspace_and_its_largest_region() {
        for (nodes, expected) in [
            (1, [1, 4, 4]),
            (3, [4, 16, 16]),
            (4, [4, 16, 16]),
            (5, [8, 32, 32]),
            (16, [16, 64, 64]),
            (17, [32, 128, 64]),
            (1_024, [1_024, 4_096, 64]),
            (1_025, [2_048, 4_096, 64]),
        ] {
            let found =
                ["lww", "redis", "tables"].map(|it| advice(nodes, &format!("merge = '{it}'")));
            assert_eq!(found, expected, "{nodes} nodes");
        }
    }

    #[test]
    fn regions_without_the_keyspace_do_not_count() {
        assert_eq!(advice(9, "merge = 'redis'\nregions = ['small']"), 4);
    }

    #[test]
    fn each_partition_of_a_cache_keeps_ten_megabytes() {
        for (bytes, expected) in [
            (5_000_000_u64, 1),
            (79_999_999, 4),
            (80_000_000, 8),
            (1 << 50, 16),
        ] {
            let options = format!("merge = 'redis'\npartitions = 1\nmax_bytes = {bytes}");
            assert_eq!(advice(3, &options), expected, "{bytes} bytes");
        }
    }
}
