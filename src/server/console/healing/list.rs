//! The spare replicas of the cluster, what it does about each node, and which nodes may stop.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_core::{KeyspaceId, NodeId, RegionId};
use sterna_placement::NodeDescriptor;
use sterna_placement::healing::Refusal;

use crate::api::NodeHandle;
use crate::console::cluster::Cluster;
use crate::console::{Console, Visible, survey};

use super::wording::{outlook, region_warnings, why_not_stop};

/// `GET /v1/nodes`.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeList {
    /// After so many seconds, a dead node is put out. `None` if that is off.
    pub out_after_s: Option<u64>,
    /// In the order of the topology file.
    pub nodes: Vec<NodeHealth>,
    /// For each keyspace in each region that answers.
    pub spares: Vec<Spares>,
    /// For people: one for each region that does not answer.
    pub warnings: Vec<String>,
}

/// The state of a node.
#[derive(Debug, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct NodeHealth {
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: String,
    /// Its zone.
    pub zone: String,
    /// Whether it has answered.
    pub up: bool,
    /// Whether the placement leaves it out.
    pub out: bool,
    /// For how long it has been down, at least. `None` unless a majority of its region does not hear it.
    pub down_for_s: Option<u64>,
    /// The rest of its hold.
    pub held_for_s: Option<u64>,
    /// The Raft groups in which it is a voter.
    pub replicas: usize,
    /// What the cluster does about it, if it is down or out.
    pub outlook: Option<String>,
    /// Whether all partitions go on without it.
    pub may_stop: bool,
    /// Whether it would be allowed to stop if partitions with fewer than three replicas did not count.
    pub may_stop_but_for_unreplicated: bool,
    /// Why it may not stop.
    pub why_not: Option<String>,
    /// The nodes that do not answer, and so keep it from stopping.
    pub waits_for: Vec<String>,
}

/// The spare replicas of a keyspace in a region.
#[derive(Debug, Serialize, Deserialize)]
pub struct Spares {
    /// The region, or `*` for a strong keyspace.
    pub region: String,
    /// The keyspace, or `(topology)`.
    pub keyspace: String,
    /// How many replicas its worst partition can still lose. Negative if that has no majority.
    pub spare: i32,
    /// Its partitions.
    pub partitions: usize,
    /// Those with a replica that does not work, or is not yet where it belongs.
    pub lacking: usize,
    /// Those that have lost their last spare replica, or their majority.
    pub without_spare: usize,
}

pub(crate) async fn node_list<N: NodeHandle>(
    console: &Console<N>,
    visible: &Visible<'_>,
) -> NodeList {
    let survey = survey::fresh(console).await;
    let cluster = Cluster::new(console, &survey, visible);
    let nodes = cluster.topology.nodes();

    NodeList {
        out_after_s: cluster.topology.out_after.map(|it| it.as_secs()),
        nodes: nodes.map(|node| node_health(&cluster, node)).collect(),
        spares: spares(&cluster),
        warnings: region_warnings(&cluster),
    }
}

pub(in crate::console) fn node_health(cluster: &Cluster<'_>, node: &NodeDescriptor) -> NodeHealth {
    let Cluster {
        census,
        survey,
        topology,
        ..
    } = cluster;
    let region = topology.region_of(node.id);
    let held_for = cluster.revision.record(&node.name).held_for(survey.at_ms);
    let groups = census.groups().values();
    let refusal = Refusal::of(census.groups_that_need(node.id));

    NodeHealth {
        name: node.name.clone(),
        region: region.map(|it| it.name.clone()).unwrap_or_default(),
        zone: node.zone.clone(),
        up: !survey.is_silent(node.id),
        out: topology.out.contains(&node.id),
        down_for_s: census.down_for(node.id).map(|it| it.as_secs()),
        held_for_s: held_for.map(|it| it.as_secs()),
        replicas: groups.filter(|it| it.view.has_voter(node.id)).count(),
        outlook: outlook(cluster, node),
        may_stop: refusal.is_none(),
        may_stop_but_for_unreplicated: matches!(refusal, None | Some(Refusal::Unreplicated(_))),
        why_not: refusal.map(|it| why_not_stop(cluster, node, it)),
        waits_for: silent_partners(cluster, node.id),
    }
}

/// The silent nodes that have replicas of the groups which need `node`.
fn silent_partners(cluster: &Cluster<'_>, node: NodeId) -> Vec<String> {
    let groups = cluster.census.groups_that_need(node);
    let replicated = groups.filter(|(_, it, _)| !it.is_unreplicated());
    let failed = replicated.flat_map(|(_, it, _)| it.view.failed());

    let silent = failed.filter(|it| *it != node && cluster.survey.is_silent(*it));
    let names = silent.filter_map(|it| Some(cluster.topology.node(it)?.name.clone()));
    Vec::from_iter(BTreeSet::from_iter(names))
}

/// Nothing is known about the groups of a region in which no node answers, so they are left out.
pub(in crate::console) fn spares(cluster: &Cluster<'_>) -> Vec<Spares> {
    let topology = cluster.topology;
    let regions = topology.regions.iter();
    let answering = regions.filter(|it| cluster.survey.reports(it).next().is_some());
    let known = BTreeSet::from_iter(answering.map(|it| it.id).chain([RegionId::ALL]));

    let mut all: BTreeMap<(RegionId, KeyspaceId), Spares> = BTreeMap::new();
    for (&(region, partition), group) in cluster.visible_groups() {
        if !known.contains(&region) {
            continue;
        }

        let spares = all
            .entry((region, partition.keyspace))
            .or_insert_with(|| Spares {
                region: topology.region_name(region).unwrap_or_default().to_owned(),
                keyspace: topology.keyspace_name(partition.keyspace).to_owned(),
                spare: i32::MAX,
                partitions: 0,
                lacking: 0,
                without_spare: 0,
            });
        spares.spare = spares.spare.min(group.view.spare().max(-1));
        spares.partitions += 1;
        spares.lacking += usize::from(group.lacks_replica());
        spares.without_spare += usize::from(group.view.has_lost_last_spare());
    }

    let mut all = Vec::from_iter(all.into_values());
    all.sort_by(|a, b| (&a.region, &a.keyspace).cmp(&(&b.region, &b.keyspace)));
    all
}
