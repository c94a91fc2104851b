//! Asks the nodes that leave whether they run, and how far they have handed over their data. [`Handover`] has the rules.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use sterna_core::node::METADATA;
use sterna_core::{Duration, KeyspaceId, NodeId, Outcome, RegionId, Unavailable};
use sterna_placement::{ChangeError, Handover, Revision, Topology};
use tokio::time::{Instant, sleep_until};

use crate::node::handle::Handle;
use crate::node::inquiry::NoAnswer;
use crate::node::metadata::{TIMEOUT, read_request};

/// How long one observation of a region takes. A region that has a majority elects a leader in less.
const OBSERVATION_TIME: Duration = Duration::from_secs(3);
/// How long a node may take to report. A link that is slower could also be the cause of a failed read, so nothing follows from that.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A part of the report that a node gives to the console.
#[derive(Deserialize)]
struct Report {
    state: ReportedState,
    regions: Vec<ReportedRegion>,
    strong_leading: Vec<IgnoredAny>,
}

#[derive(Deserialize)]
struct ReportedState {
    epoch: u64,
    leading: usize,
}

#[derive(Deserialize)]
struct ReportedRegion {
    region: RegionId,
    backlog: u64,
    keyspaces: Option<Vec<(KeyspaceId, ReportedFlow)>>,
}

#[derive(Deserialize)]
struct ReportedFlow {
    backlog: Option<ReportedBacklog>,
}

#[derive(Deserialize)]
struct ReportedBacklog {
    changes: u64,
}

impl ReportedRegion {
    /// The backlog that this region will take under the topology `next`. A node that has missed the change also counts the rest.
    fn wanted_backlog(&self, next: &Topology) -> u64 {
        if next.region(self.region).is_none() {
            return 0;
        }

        let is_wanted = |id: KeyspaceId| {
            let keyspace = next.keyspace(id);
            id == METADATA || keyspace.is_some_and(|it| it.regions.contains(&self.region))
        };
        let flows = self.keyspaces.iter().flatten();
        let unwanted = flows.filter(|(id, _)| !is_wanted(*id));
        let changes = unwanted.filter_map(|(_, flow)| Some(flow.backlog.as_ref()?.changes));
        self.backlog.saturating_sub(changes.sum())
    }
}

/// A region that leaves.
struct LeavingRegion {
    id: RegionId,
    /// Its nodes that run.
    nodes: Vec<NodeId>,
    /// How many partitions it has, without those of strong keyspaces and of the topology.
    partitions: usize,
}

impl Handle {
    /// Whether a node is connected to this one, or answers through another.
    pub(super) async fn is_running(&self, node: NodeId) -> bool {
        self.has_link_to(node)
            || self.ask_for_report(node, TIMEOUT).await != Err(NoAnswer::Unreachable)
    }

    /// Those of the `running` nodes whose regions leave, and are stuck.
    pub(super) async fn stuck_nodes(
        &self,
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
        let epoch = (revision.epoch == self.revision().epoch).then_some(revision.epoch);
        let mut decisions = Vec::new();
        for region in &regions {
            decisions.push(self.is_stuck(region, &next, epoch));
        }

        let mut stuck = BTreeSet::new();
        for (region, is_stuck) in regions.iter().zip(join_all(decisions).await) {
            if is_stuck {
                stuck.extend(&region.nodes);
            }
        }
        Ok(stuck)
    }

    /// Looks at a region until it is clear whether it is stuck. One missing answer spares it.
    async fn is_stuck(&self, region: &LeavingRegion, next: &Topology, epoch: Option<u64>) -> bool {
        let mut observations = Vec::new();
        while let Some(observation) = self.observe_handover(region, next, epoch).await {
            observations.push(observation);

            if let Some(is_stuck) = Handover::is_stuck(&observations) {
                return is_stuck;
            }
        }
        false
    }

    /// Looks at a region once. It is closed if its nodes have `epoch`. `None` if an answer is missing, or may be the fault of a link.
    async fn observe_handover(
        &self,
        region: &LeavingRegion,
        next: &Topology,
        epoch: Option<u64>,
    ) -> Option<Handover> {
        let until = Instant::now() + OBSERVATION_TIME;
        let has_topology_leader = self.has_topology_leader(region).await?;

        // Observations must lie apart. A read that has failed has taken this time already, and a region that has this leader but cannot
        // know the change is not observed again.
        if epoch.is_some() {
            sleep_until(until).await;
        }

        let questions = region.nodes.iter();
        let questions = questions.map(|node| self.ask_for_report(*node, REPORT_TIMEOUT));
        let mut handover = Handover {
            has_topology_leader,
            is_closed: true,
            without_leader: region.partitions,
            backlog: 0,
        };
        for answer in join_all(questions).await {
            let report: Report = serde_json::from_slice(&answer.ok()?)
                .inspect_err(|error| tracing::warn!(%error, "cannot read a node's report"))
                .ok()?;
            let leading = report
                .state
                .leading
                .saturating_sub(report.strong_leading.len());
            let backlogs = report.regions.iter().map(|it| it.wanted_backlog(next));

            handover.is_closed &= Some(report.state.epoch) == epoch;
            handover.without_leader = handover.without_leader.saturating_sub(leading);
            handover.backlog += backlogs.sum::<u64>();
        }
        Some(handover)
    }

    /// Whether the topology's partition has a leader in a region. `None` if the read has failed for another reason, or may have.
    async fn has_topology_leader(&self, region: &LeavingRegion) -> Option<bool> {
        let reaches_all = || region.nodes.iter().all(|node| self.has_link_to(*node));
        let had_links = reaches_all();

        let outcome = self
            .call(read_request(Some(region.id)), OBSERVATION_TIME)
            .await;
        if matches!(outcome, Outcome::Read(..)) {
            return Some(true);
        }

        let has_no_leader = matches!(outcome, Outcome::Unavailable(Unavailable::NoLeader));
        (has_no_leader && had_links && reaches_all()).then_some(false)
    }

    fn has_link_to(&self, node: NodeId) -> bool {
        let peer = self.shared.network.stats_of(node);
        node == self.node() || peer.is_some_and(|it| it.is_connected)
    }

    async fn ask_for_report(&self, node: NodeId, timeout: Duration) -> Result<Bytes, NoAnswer> {
        // The node leaves out the samples that are older than this.
        let question = json!({ "report": { "after_ms": self.now().0 / 1_000 } });
        let answer = self.ask(node, question.to_string().into(), timeout).await?;
        Ok(answer.value)
    }
}
