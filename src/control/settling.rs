//! The reports in which nodes say which partitions are settled after a change of the topology. They are fields of the topology's key.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::node::{Layout, METADATA, SettledReport};
use sterna_core::{Data, FieldValue, NodeId, Outcome, ReadWhat, RegionId, Write, WriteOp, codec};
use sterna_placement::{Outstanding, Topology};

use crate::cluster::Cluster;
use crate::metadata::{self, MetadataKey};
use crate::wait::Wait;

/// The version of an encoded [`SettledReport`].
const REPORT_VERSION: u8 = 1;
/// Limits for reading the reports of all nodes.
const REPORTS_MAX: usize = 10_000;
const REPORTS_BYTES_MAX: usize = 8 << 20;

/// What holds up the last change of the topology.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChangeProgress {
    /// The epoch of the change.
    pub epoch: u64,
    /// For each region, the number of partitions that are not where they belong, or whose data others still need.
    /// Strong partitions are under `*`.
    pub unsettled: BTreeMap<String, usize>,
    /// The nodes that the change waits for, and that have not reported since.
    pub silent: Vec<String>,
    /// Those nodes and regions, and the nodes of those regions that cannot be reached.
    pub waits: Vec<Wait>,
}

/// Stores this node's report. Returns whether that succeeded.
pub(crate) async fn report(cluster: &dyn Cluster, settled: &SettledReport) -> bool {
    let report = codec::encode(REPORT_VERSION, settled);
    let op = WriteOp::ChangeMap {
        put: vec![(field(cluster.me()), report.into())],
        add: Vec::new(),
        remove: Vec::new(),
    };

    let write = |key| Write::new(key, op);
    let outcome = metadata::write(cluster, None, MetadataKey::Topology, write).await;
    matches!(outcome, Outcome::Written(_))
}

/// What holds up the change to the present topology, according to the reports of all nodes. `None` if they cannot be read.
pub async fn change_progress(cluster: &dyn Cluster) -> Option<ChangeProgress> {
    let what = ReadWhat::Fields {
        after: None,
        limit: REPORTS_MAX,
        bytes_max: REPORTS_BYTES_MAX,
    };
    let Data::Fields(fields) = metadata::read(cluster, None, MetadataKey::Topology, what).await?
    else {
        return None;
    };

    let current = cluster.current();
    let topology = &*current.topology;
    let reports = reports_of(&fields.items, &current.layout);
    let Outstanding { unsettled, awaited } =
        current.revision.outstanding(&current.layout, &reports);

    let mut progress = ChangeProgress {
        epoch: current.revision.epoch,
        ..ChangeProgress::default()
    };
    for node in topology.nodes().filter(|it| awaited.contains(&it.id)) {
        let wait = Wait::for_node(topology, node.id, "has not reported since the change");
        progress.waits.push(wait);
        progress.silent.push(node.name.clone());
    }

    // A node may have died after its report, while replicas still move to it or from it.
    let connected = cluster.connected();
    for node in topology.nodes() {
        let region = topology.region_of(node.id).map(|it| it.id);
        let is_involved = unsettled
            .keys()
            .any(|it| Some(*it) == region || *it == RegionId::ALL);
        let is_named = awaited.contains(&node.id) || topology.out.contains(&node.id);

        if is_involved && !is_named && !connected.contains(&node.id) {
            let wait = Wait::for_node(topology, node.id, "cannot be reached");
            progress.waits.push(wait);
        }
    }

    for (region, left) in unsettled {
        // The topology's own partition is of no interest to an operator, unless it is the only one left.
        let count = left.iter().filter(|it| it.keyspace != METADATA).count();
        let count = count.max(1);

        let name = topology.region_name(region).unwrap_or_default();
        progress.waits.push(region_wait(topology, region, count));
        progress.unsettled.insert(name.to_owned(), count);
    }
    Some(progress)
}

/// The reports about this layout.
fn reports_of(fields: &[(Bytes, FieldValue)], layout: &Layout) -> BTreeMap<NodeId, SettledReport> {
    let mut reports = BTreeMap::new();

    for node in layout.nodes.keys() {
        let own = field(*node);
        if let Some((_, FieldValue::Value(report))) = fields.iter().find(|(name, _)| *name == own)
            && let Ok(report) = codec::decode_stored::<SettledReport>(REPORT_VERSION, &report.value)
                .inspect_err(|error| tracing::error!(%error, "cannot read a node's report"))
            && report.epoch == layout.epoch
        {
            reports.insert(*node, report);
        }
    }
    reports
}

fn region_wait(topology: &Topology, region: RegionId, count: usize) -> Wait {
    let (noun, verb) = match count {
        1 => ("partition", "is"),
        _ => ("partitions", "are"),
    };

    let place = if let Some(region) = topology.region(region) {
        format!("in {}", region.name)
    } else {
        let strong = topology.keyspaces.iter().filter(|it| it.is_strong);
        let names = Vec::from_iter(strong.map(|it| it.name.as_str()));
        format!("of strong keyspaces ({})", names.join(", "))
    };
    Wait::Region(
        region,
        format!("{count} {noun} {place} {verb} not in place yet"),
    )
}

/// The name of the field with a node's report.
fn field(node: NodeId) -> Bytes {
    Bytes::from(format!("settled/{}", node.0))
}
