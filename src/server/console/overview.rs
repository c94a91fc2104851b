//! The state of the whole cluster: regions, nodes, links, findings, and a running change or upgrade.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sterna_placement::{NodeDescriptor, Region, Topology};
use sterna_wire::StageTotals;
use tokio::time::timeout;

use crate::api::{LastBackup, NodeHandle};
use crate::metrics::{Traffic, float};

use super::cluster::{Cluster, RegionState, Upgrade};
use super::findings::{Finding, findings};
use super::healing::{NodeHealth, Spares, node_health, spares};
use super::links::{Link, links};
use super::recorder::{Sample, per_second, rounded};
use super::report::NodeState;
use super::{Console, Visible, survey};

/// `GET /v1/cluster`.
#[derive(Serialize)]
struct Overview<'a> {
    cluster: &'a str,
    cluster_id: Option<String>,
    node: Option<&'a str>,
    region: Option<&'a str>,
    at_ms: u64,
    regions: Vec<RegionEntry<'a>>,
    findings: Vec<Finding>,
    links: Vec<Link<'a>>,
    out_after_s: Option<u64>,
    spares: Vec<Spares>,
    last_backup: Option<LastBackup>,
    change: Option<Change>,
    upgrade: Option<Upgrade>,
}

#[derive(Serialize)]
struct RegionEntry<'a> {
    name: &'a str,
    location: Option<[f64; 2]>,
    state: RegionState,
    requests_per_second: Option<f64>,
    errors_per_second: Option<f64>,
    redis: Option<RedisActivity>,
    lag_ms: Option<u64>,
    stages: StageTotals,
    nodes: Vec<NodeEntry<'a>>,
}

/// What the Redis clients of a region have seen in the last step.
#[derive(Serialize, Deserialize)]
pub struct RedisActivity {
    /// The rate of commands.
    pub commands_per_second: f64,
    /// The 99th percentile of their latency.
    pub p99_ms: Option<f64>,
    /// The rate of evicted keys.
    pub evictions_per_second: f64,
    /// By kind.
    pub errors_per_second: BTreeMap<String, f64>,
}

#[derive(Serialize)]
struct NodeEntry<'a> {
    name: &'a str,
    zone: &'a str,
    http: &'a str,
    redis: Option<&'a str>,
    redis_cluster: Option<&'a str>,
    state: &'static str,
    health: NodeHealth,
    via: Option<String>,
    report_age_ms: Option<u64>,
    report: Option<NodeReport>,
}

#[derive(Serialize)]
struct NodeReport {
    #[serde(flatten)]
    state: NodeState,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct Change {
    epoch: u64,
    /// The number of Raft groups: one per partition and region, but only one for a strong partition.
    partitions: usize,
    unsettled: BTreeMap<String, usize>,
    waiting_for: Vec<String>,
    progress: Option<f64>,
}

pub(crate) async fn overview<'a, N: NodeHandle>(
    console: &'a Console<N>,
    visible: &'a Visible<'_>,
) -> impl Serialize {
    // A node that is starting holds reads back for longer than their own time limit.
    let last_backup = timeout(survey::ANSWER_TIMEOUT, console.api.last_backup());
    let (survey, last_backup) = tokio::join!(survey::current(console), last_backup);

    let topology = &*visible.topology;
    let cluster = Cluster::new(console, &survey, visible);
    let links = links(topology, &survey);
    Overview {
        cluster: &topology.cluster,
        cluster_id: console.api.node.cluster_id().map(|id| id.to_string()),
        node: topology.node(cluster.me).map(|node| node.name.as_str()),
        region: topology
            .region_of(cluster.me)
            .map(|region| region.name.as_str()),
        at_ms: survey.at_ms,
        regions: topology
            .regions
            .iter()
            .map(|region| region_entry(&cluster, region))
            .collect(),
        findings: findings(&cluster, &links),
        links,
        out_after_s: topology.out_after.map(|it| it.as_secs()),
        spares: spares(&cluster),
        last_backup: last_backup.ok().flatten(),
        change: change(&cluster, &console.api.topology),
        upgrade: cluster.upgrade(),
    }
}

fn region_entry<'a>(cluster: &Cluster<'_>, region: &'a Region) -> RegionEntry<'a> {
    let survey = cluster.survey;
    let activity = survey.activity(region);
    let traffic = activity.as_ref().map(|sum| sum.http.plus(&sum.redis));
    let rate = |of: fn(&Traffic) -> u64| traffic.as_ref().map(of).map(per_second);
    let others = survey.reports(region).flat_map(|report| &report.regions);
    let others = others.filter(|other| cluster.topology.region(other.region).is_some());
    let mut stages = StageTotals::default();
    for report in survey.reports(region) {
        stages.add(&report.stages);
    }
    RegionEntry {
        name: &region.name,
        location: region.place().map(|at| [at.latitude, at.longitude]),
        state: cluster.state_of(region),
        requests_per_second: rate(|traffic| traffic.requests),
        errors_per_second: rate(|traffic| traffic.errors),
        redis: activity.map(redis_activity),
        lag_ms: others.filter_map(|other| other.lag_ms).max(),
        stages,
        nodes: region
            .nodes
            .iter()
            .map(|node| node_entry(cluster, node))
            .collect(),
    }
}

fn redis_activity(sample: Sample) -> RedisActivity {
    let errors = sample.redis_errors.into_iter();
    RedisActivity {
        commands_per_second: per_second(sample.redis.requests),
        p99_ms: sample.redis.quantile_ms(0.99).map(rounded),
        evictions_per_second: per_second(sample.evictions),
        errors_per_second: errors
            .map(|(kind, count)| (kind, per_second(count)))
            .collect(),
    }
}

fn node_entry<'a>(cluster: &Cluster<'_>, node: &'a NodeDescriptor) -> NodeEntry<'a> {
    let survey = cluster.survey;
    let known = survey.node(node.id);
    let last = known.and_then(|known| known.last.as_ref());
    let via = known.and_then(|known| *known.contact.as_ref().ok()?);
    NodeEntry {
        name: &node.name,
        zone: &node.zone,
        http: &node.http,
        redis: node.redis.as_deref(),
        redis_cluster: node.redis_cluster.as_deref(),
        state: match survey.report(node.id) {
            Some(report) if report.state.not_ready.is_empty() => "ready",
            Some(_) => "not_ready",
            None => "unreachable",
        },
        health: node_health(cluster, node),
        via: via.and_then(|via| Some(cluster.topology.node(via)?.name.clone())),
        report_age_ms: last.map(|(_, at_ms)| survey.at_ms.saturating_sub(*at_ms)),
        report: last.map(|(report, _)| NodeReport {
            state: report.state.clone(),
            warnings: report
                .warnings
                .iter()
                .map(|(topic, text)| cluster.visible.warning(topic, text))
                .collect(),
        }),
    }
}

/// `topology` has all keyspaces, because the nodes count the unsettled partitions of all.
fn change(cluster: &Cluster<'_>, topology: &Topology) -> Option<Change> {
    let revision = &cluster.revision;
    if revision.unfinished.is_empty() {
        return None;
    }
    let keyspaces = topology.keyspaces.iter();
    let partitions: usize = keyspaces
        .map(|keyspace| {
            let groups = if keyspace.is_strong {
                1
            } else {
                keyspace.regions.len()
            };
            groups * usize::from(keyspace.partition_count(topology.partitions))
        })
        .sum();
    let known = cluster
        .survey
        .change
        .as_ref()
        .filter(|known| known.epoch == revision.epoch);
    let progress = known.map(|known| {
        let settled = partitions.saturating_sub(known.unsettled.values().sum());
        rounded(float(settled as u64) / float(partitions.max(1) as u64))
    });
    Some(Change {
        epoch: revision.epoch,
        partitions,
        unsettled: known.map_or_else(BTreeMap::new, |known| known.unsettled.clone()),
        waiting_for: known.map_or_else(Vec::new, |known| known.silent.clone()),
        progress,
    })
}
