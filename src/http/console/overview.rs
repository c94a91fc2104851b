//! The state of the whole cluster: regions, nodes, links, findings, and a running change or upgrade.

use std::collections::BTreeMap;

use axum::response::Response;
use serde::Serialize;
use sterna_wire::StageTotals;

use crate::api::NodeHandle;
use crate::http::http_api::HttpApi;
use crate::http::json::json;
use crate::metrics::{Traffic, float};
use crate::placement::{NodeDescriptor, Region};

use super::cluster::{Cluster, RegionState, Upgrade};
use super::findings::{Finding, findings};
use super::links::{Link, links};
use super::recorder::{per_second, rounded};
use super::report::NodeState;
use super::survey;

/// `GET /v1/cluster`.
#[derive(Serialize)]
struct Overview<'a> {
    cluster: &'a str,
    node: Option<&'a str>,
    region: Option<&'a str>,
    at_ms: u64,
    regions: Vec<RegionEntry<'a>>,
    findings: Vec<Finding>,
    links: Vec<Link<'a>>,
    change: Option<Change<'a>>,
    upgrade: Option<Upgrade>,
}

#[derive(Serialize)]
struct RegionEntry<'a> {
    name: &'a str,
    location: Option<[f64; 2]>,
    state: RegionState,
    requests_per_second: Option<f64>,
    errors_per_second: Option<f64>,
    lag_ms: Option<u64>,
    stages: StageTotals,
    nodes: Vec<NodeEntry<'a>>,
}

#[derive(Serialize)]
struct NodeEntry<'a> {
    name: &'a str,
    zone: &'a str,
    http: &'a str,
    redis: Option<&'a str>,
    redis_cluster: Option<&'a str>,
    state: &'static str,
    via: Option<&'a str>,
    report_age_ms: Option<u64>,
    report: Option<NodeReport<'a>>,
}

#[derive(Serialize)]
struct NodeReport<'a> {
    #[serde(flatten)]
    state: &'a NodeState,
    warnings: Vec<&'a String>,
}

#[derive(Serialize)]
struct Change<'a> {
    epoch: u64,
    /// The number of Raft groups: one per partition and region, but only one for a strong partition.
    partitions: usize,
    unsettled: BTreeMap<String, usize>,
    waiting_for: &'a [String],
    progress: Option<f64>,
}

pub(in crate::http) async fn show<N: NodeHandle>(http: &HttpApi<N>) -> Response {
    let survey = survey::current(http).await;
    let topology = &*http.api.topology;
    let cluster = Cluster {
        topology,
        placement: http.placement(),
        revision: &http.api.node.revision(),
        me: http.api.node.node(),
        survey: &survey,
    };
    let links = links(topology, &survey);
    json(&Overview {
        cluster: &topology.cluster,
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
        change: change(&cluster),
        upgrade: cluster.upgrade(),
    })
}

fn region_entry<'a>(cluster: &Cluster<'a>, region: &'a Region) -> RegionEntry<'a> {
    let survey = cluster.survey;
    let answering = region
        .nodes
        .iter()
        .filter(|node| survey.report(node.id).is_some());
    let samples = answering.filter_map(|node| survey.node(node.id)?.samples.last());
    let traffic = samples
        .map(|sample| sample.http.plus(&sample.redis))
        .reduce(|a, b| a.plus(&b));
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
        lag_ms: others.filter_map(|other| other.lag_ms).max(),
        stages,
        nodes: region
            .nodes
            .iter()
            .map(|node| node_entry(cluster, node))
            .collect(),
    }
}

fn node_entry<'a>(cluster: &Cluster<'a>, node: &'a NodeDescriptor) -> NodeEntry<'a> {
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
            None if survey.has_earlier_release(node.id) => "earlier_release",
            None => "unreachable",
        },
        via: via.and_then(|via| Some(cluster.topology.node(via)?.name.as_str())),
        report_age_ms: last.map(|(_, at_ms)| survey.at_ms.saturating_sub(*at_ms)),
        report: last.map(|(report, _)| NodeReport {
            state: &report.state,
            warnings: report.warnings.values().collect(),
        }),
    }
}

fn change<'a>(cluster: &Cluster<'a>) -> Option<Change<'a>> {
    let Cluster {
        topology, revision, ..
    } = cluster;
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
        unsettled: known
            .map(|known| known.unsettled.clone())
            .unwrap_or_default(),
        waiting_for: known.map_or(&[], |known| &known.silent),
        progress,
    })
}
