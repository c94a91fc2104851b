//! Asks the nodes that leave whether they run, and how far they have handed over their data. [`Handover`] has the rules.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use sterna_core::node::METADATA;
use sterna_core::{Duration, KeyspaceId, NodeId, Outcome, ReadWhat, RegionId, Unavailable};
use sterna_placement::{ChangeError, Handover, Revision, Topology};

use crate::cluster::{Cluster, NoAnswer};
use crate::metadata::{MetadataKey, TIMEOUT, read_request};
use crate::question::{Brief, BriefRegion};

/// How long one observation of a region takes. A region that has a majority elects a leader in less.
const OBSERVATION_TIME: Duration = Duration::from_secs(3);
/// How long a node may take to report. A link that is slower could also be the cause of a failed read, so nothing follows from that.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A region that leaves.
struct LeavingRegion {
    id: RegionId,
    /// Its nodes that run.
    nodes: Vec<NodeId>,
    /// How many partitions it has, without those of strong keyspaces and of the topology.
    partitions: usize,
}

/// Whether a node is connected to this one, or answers through another.
pub(crate) async fn is_running(cluster: &dyn Cluster, node: NodeId) -> bool {
    cluster.connected().contains(&node)
        || !matches!(
            Brief::ask(cluster, node, TIMEOUT).await,
            Err(NoAnswer::Unreachable)
        )
}

/// Those of the `running` nodes whose regions leave, and are stuck.
pub(crate) async fn stuck_nodes(
    cluster: &dyn Cluster,
    revision: &Revision,
    running: &BTreeSet<NodeId>,
) -> Result<BTreeSet<NodeId>, ChangeError> {
    let next = Topology::parse("topology", &revision.text)?;
    let topology = revision.topology()?;

    let mut regions = Vec::new();
    for region in topology
        .regions
        .iter()
        .filter(|it| next.region(it.id).is_none())
    {
        let nodes = region.nodes.iter().map(|node| node.id);
        let nodes = Vec::from_iter(nodes.filter(|node| running.contains(node)));

        let keyspaces = topology.keyspaces.iter();
        let own = keyspaces.filter(|it| !it.is_strong && it.regions.contains(&region.id));
        let partitions = own.map(|it| it.partitions(topology.partitions).count());
        if !nodes.is_empty() {
            regions.push(LeavingRegion {
                id: region.id,
                nodes,
                partitions: partitions.sum(),
            });
        }
    }

    // No region can know a revision that is not stored yet, though it may have one of its own with the same epoch.
    let epoch = (revision.epoch == cluster.revision().epoch).then_some(revision.epoch);
    let mut decisions = Vec::new();
    for region in &regions {
        decisions.push(is_stuck(cluster, region, &next, epoch));
    }

    let mut stuck = BTreeSet::new();
    for (region, is_given_up) in regions.iter().zip(join_all(decisions).await) {
        if is_given_up {
            stuck.extend(&region.nodes);
        }
    }
    Ok(stuck)
}

/// Looks at a region until it is clear whether it is stuck. One missing answer spares it.
async fn is_stuck(
    cluster: &dyn Cluster,
    region: &LeavingRegion,
    next: &Topology,
    epoch: Option<u64>,
) -> bool {
    let mut observations = Vec::new();
    while let Some(observation) = observe_handover(cluster, region, next, epoch).await {
        observations.push(observation);

        if let Some(is_stuck) = Handover::is_stuck(&observations) {
            return is_stuck;
        }
    }
    false
}

/// Looks at a region once. It is closed if its nodes have `epoch`. `None` if an answer is missing, or may be the fault of a link.
async fn observe_handover(
    cluster: &dyn Cluster,
    region: &LeavingRegion,
    next: &Topology,
    epoch: Option<u64>,
) -> Option<Handover> {
    let until = cluster.time().after(OBSERVATION_TIME);
    let has_topology_leader = has_topology_leader(cluster, region).await?;

    // Observations must lie apart. A read that has failed has taken this time already, and a region that has this leader but cannot
    // know the change is not observed again.
    if epoch.is_some() {
        cluster.sleep_until(until).await;
    }

    let questions = region.nodes.iter();
    let questions = Vec::from_iter(questions.map(|it| Brief::ask(cluster, *it, REPORT_TIMEOUT)));
    let mut handover = Handover {
        has_topology_leader,
        is_closed: true,
        without_leader: region.partitions,
        backlog: 0,
    };
    for answer in join_all(questions).await {
        if let Err(NoAnswer::Failed(cause)) = &answer {
            tracing::warn!(cause, "cannot read a node's report");
        }

        let report = answer.ok()?;
        let leading = report
            .state
            .leading
            .saturating_sub(report.strong_leading.len());
        let backlogs = report.regions.iter().map(|it| wanted_backlog(it, next));

        handover.is_closed &= Some(report.state.epoch) == epoch;
        handover.without_leader = handover.without_leader.saturating_sub(leading);
        handover.backlog += backlogs.sum::<u64>();
    }
    Some(handover)
}

/// Whether the topology's partition has a leader in a region. `None` if the read has failed for another reason, or may have.
async fn has_topology_leader(cluster: &dyn Cluster, region: &LeavingRegion) -> Option<bool> {
    let reaches_all = || {
        let connected = cluster.connected();
        region.nodes.iter().all(|node| connected.contains(node))
    };
    let had_links = reaches_all();

    let read = read_request(
        cluster,
        Some(region.id),
        MetadataKey::Topology,
        ReadWhat::Value,
    );
    let outcome = cluster.call(read, OBSERVATION_TIME).await;
    if matches!(outcome, Outcome::Read(..)) {
        return Some(true);
    }

    let has_no_leader = matches!(outcome, Outcome::Unavailable(Unavailable::NoLeader));
    (has_no_leader && had_links && reaches_all()).then_some(false)
}

/// The backlog that a region will take under the topology `next`. A node that has missed the change also counts the rest.
fn wanted_backlog(region: &BriefRegion, next: &Topology) -> u64 {
    if next.region(region.region).is_none() {
        return 0;
    }

    let is_wanted = |id: KeyspaceId| {
        let keyspace = next.keyspace(id);
        id == METADATA || keyspace.is_some_and(|it| it.regions.contains(&region.region))
    };
    let flows = region.keyspaces.iter();
    let unwanted = flows.filter(|(id, _)| !is_wanted(*id));
    let changes = unwanted.filter_map(|(_, flow)| Some(flow.backlog.as_ref()?.changes));
    region.backlog.saturating_sub(changes.sum())
}
