//! Checks that each node has the disk space for a change: for its part of a growth's copy, or for higher limits of free space.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use indicatif::DecimalBytes;
use serde::{Deserialize, Serialize};
use sterna_core::{Duration, KeyspaceId, NodeId};
use sterna_placement::{ChangeError, Revision, Topology, layout};

use crate::api::NodeHandle;

use super::Console;
use super::questions::{Question, ask};
use super::report::Report;
use super::survey::ANSWER_TIMEOUT;

/// A node reads a sample of its replicas before it answers.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(5);

/// The answer to [`Question::DiskSpace`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DiskReport {
    free_bytes: Option<u64>,
    /// The disk space of the node's replicas of the keyspace, by the number of the partition.
    replica_bytes: BTreeMap<u16, u64>,
}

impl DiskReport {
    pub(super) async fn new(node: &impl NodeHandle, keyspace: KeyspaceId) -> Self {
        let replica_bytes = node.replica_bytes(keyspace).await;
        Self {
            free_bytes: node.stats().value("disk_free_bytes"),
            replica_bytes,
        }
    }
}

/// Refuses a topology whose `disk_full_bytes` would stop a node. Nodes that do not answer are not checked.
pub(crate) async fn check_space_for_limits<N: NodeHandle>(
    console: &Console<N>,
    next: &Topology,
) -> Result<(), ChangeError> {
    let present = console.api.node.topology();
    if !present.raises_disk_limits(next) {
        return Ok(());
    }

    let question = &Question::Report { after_ms: u64::MAX };
    let answers = present.nodes().map(|node| async move {
        let answer = ask::<N, Report>(console, node.id, question, ANSWER_TIMEOUT).await;
        Some((node.id, answer.ok()?.value.state.disk_free_bytes?))
    });
    let free: BTreeMap<NodeId, u64> = join_all(answers).await.into_iter().flatten().collect();

    let warnings = present
        .check_disk_limits(next, |node| free.get(&node.id).copied())
        .map_err(ChangeError::Impossible)?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Refuses the revision that begins a growth if the copy would take a node below `disk_low_bytes`. Nodes that do not answer are
/// not checked.
pub(crate) async fn check_space_for_growth<N: NodeHandle>(
    console: &Console<N>,
    growing: &Revision,
) -> Result<(), ChangeError> {
    let topology = growing.topology()?;
    let Some((growth, copy)) = &topology.growth else {
        return Ok(());
    };

    let question = &Question::DiskSpace(growth.source);
    let answers = topology.nodes().map(|node| async move {
        // A quick question comes first, so that a silent node does not cost the longer timeout.
        let probe = Question::Report { after_ms: u64::MAX };
        ask::<N, Report>(console, node.id, &probe, ANSWER_TIMEOUT)
            .await
            .ok()?;

        let answer = ask(console, node.id, question, MEASURE_TIMEOUT).await;
        Some((node.id, answer.ok()?.value))
    });
    let reports = join_all(answers).await.into_iter().flatten().collect();

    let shortages = shortages(growing, &topology, &reports);
    if shortages.is_empty() {
        return Ok(());
    }
    Err(ChangeError::Impossible(format!(
        "keyspace `{}` cannot grow, because its copy would leave less free disk space than `disk_low_bytes` = {}: {}. Free some space, \
         enlarge these disks, or add nodes",
        copy.name,
        DecimalBytes(topology.limits.disk_low_bytes),
        shortages.join("; ")
    )))
}

/// Describes each node that lacks space.
fn shortages(
    growing: &Revision,
    topology: &Topology,
    reports: &BTreeMap<NodeId, DiskReport>,
) -> Vec<String> {
    let needs = needed_bytes(growing, topology, reports).unwrap_or_default();
    let described = topology.nodes().filter_map(|node| {
        let needed = *needs.get(&node.id)?;
        let free = reports.get(&node.id)?.free_bytes?;
        let usable = free.saturating_sub(topology.limits.disk_low_bytes);
        (needed > usable).then(|| {
            format!(
                "`{}` needs about {} and has {} free",
                node.name,
                DecimalBytes(needed),
                DecimalBytes(free)
            )
        })
    });
    described.collect()
}

/// The size of the new partitions that each node gets. `None` without a growth.
fn needed_bytes(
    growing: &Revision,
    topology: &Topology,
    reports: &BTreeMap<NodeId, DiskReport>,
) -> Option<BTreeMap<NodeId, u64>> {
    let any_node = topology.nodes().next()?.id;
    let layout = layout(topology, growing.epoch, growing.cluster_version, any_node);
    let growth = layout.growth?;
    let parents = &layout.keyspaces.get(&growth.source)?.replicas;
    let children = &layout.keyspaces.get(&growth.copy)?.replicas;
    let children_per_parent = u16::try_from(children.len() / parents.len()).ok()?;

    let mut needs = BTreeMap::<NodeId, u64>::new();
    for (regions, number) in children.values().zip(0_u16..) {
        // The largest replica counts, because a region that is behind will get the rest.
        let parent = number / children_per_parent;
        let sizes = reports
            .values()
            .filter_map(|it| it.replica_bytes.get(&parent));
        let child_bytes = sizes.max().unwrap_or(&0) / u64::from(children_per_parent);

        for node in regions.values().flatten() {
            let needed = needs.entry(*node).or_default();
            *needed = needed.saturating_add(child_bytes);
        }
    }
    Some(needs)
}

#[cfg(test)]
mod tests {
    use sterna_core::CLUSTER_VERSION;
    use sterna_placement::ChangeEntry;

    use super::*;

    const TOPOLOGY: &str = r#"
cluster = "c"
partitions = 1
[limits]
disk_low_bytes = 1000
disk_full_bytes = 10
[[region]]
name = "us"
node = [
  { id = "us-1", zone = "a", http = "127.0.0.1:1", peer = "127.0.0.1:11" },
  { id = "us-2", zone = "b", http = "127.0.0.1:2", peer = "127.0.0.1:12" },
]
[[keyspace]]
name = "default"
merge = "lww"
replication = 1
"#;

    #[test]
    fn a_node_needs_space_for_the_partitions_that_it_gets() {
        let first = Revision::first("test", TOPOLOGY)
            .unwrap()
            .with_version(CLUSTER_VERSION);
        let growing = first
            .begin_growth("default", 4, &[], ChangeEntry::default())
            .unwrap();
        let topology = growing.topology().unwrap();

        let with_free = |free_bytes| {
            let holder = DiskReport {
                free_bytes: Some(5_000),
                replica_bytes: BTreeMap::from([(0, 8_000)]),
            };
            let other = DiskReport {
                free_bytes: Some(free_bytes),
                replica_bytes: BTreeMap::new(),
            };
            let reports = [(NodeId::of("us-1"), holder), (NodeId::of("us-2"), other)];
            shortages(&growing, &topology, &reports.into())
        };
        assert!(with_free(5_000).is_empty());
        assert_eq!(
            with_free(4_900),
            ["`us-2` needs about 4.00 kB and has 4.90 kB free"]
        );
    }
}
