//! Explains what is wrong with the cluster, and what to do. Each root cause is reported once, without its consequences.

mod access;
mod clients;
mod contention;
mod lag;
mod replicas;
mod spares;
mod split;
mod stalls;
mod strong;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use sterna_control::NoAnswer;
use sterna_placement::{NodeDescriptor, Region};

use crate::node::TWIN_SEPARATOR;

use self::Severity::{Critical, Info, Warning};
use super::cluster::{Cluster, RegionState};
use super::healing::{outlook, stranded_keyspaces};
use super::links::{Link, LinkState};

/// Lag above this on a working link is reported.
const LAG_MAX_MS: u64 = 5000;
/// A disk is reported when its free space falls below this multiple of `disk_low_bytes`.
const DISK_WARNING_FACTOR: u64 = 2;

#[derive(Debug, Serialize)]
pub(super) struct Finding {
    severity: Severity,
    kind: &'static str,
    regions: BTreeSet<String>,
    nodes: Vec<String>,
    summary: String,
    advice: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum Severity {
    /// Some clients are refused, or regions drift apart.
    Critical,
    Warning,
    Info,
}

/// All findings, the worst first.
pub(super) fn findings(cluster: &Cluster<'_>, links: &[Link<'_>]) -> Vec<Finding> {
    let mut found = match of_isolated_node(cluster) {
        Some(alone) => vec![alone],
        None => of_all_nodes(cluster, links),
    };
    split::explain(cluster, &mut found);
    found
}

fn of_all_nodes(cluster: &Cluster<'_>, links: &[Link<'_>]) -> Vec<Finding> {
    let regions = &cluster.topology.regions;
    let (unreachable, answering): (Vec<&Region>, Vec<&Region>) = regions
        .iter()
        .partition(|region| cluster.state_of(region) == RegionState::Unreachable);
    let mut found = of_unreachable(cluster, &unreachable, &answering);
    for region in &answering {
        found.extend(of_silent_nodes(cluster, region));
        found.extend(of_refusing_nodes(cluster, region));
        found.extend(
            region
                .nodes
                .iter()
                .filter_map(|node| of_slowdown(cluster, node)),
        );
        found.extend(
            region
                .nodes
                .iter()
                .filter_map(|node| replicas::of_catching_up(cluster, node)),
        );
        found.extend(stalls::of_region(cluster, region));
        found.extend(spares::of_returned_nodes(cluster, region));
    }
    found.extend(
        regions
            .iter()
            .filter_map(|it| access::of_region(cluster, it)),
    );

    let works = |name: &str| {
        let region = answering.iter().find(|region| region.name == name);
        region.is_some_and(|region| cluster.state_of(region) != RegionState::Down)
    };
    let has_strong = cluster.topology.keyspaces.iter().any(|it| it.is_strong);
    for link in links
        .iter()
        .filter(|link| (link.replicates || has_strong) && works(link.a) && works(link.b))
    {
        found.extend(of_link(link));
    }
    for finding in &mut found {
        if has_strong && ["cut_off", "region_unreachable", "link_cut"].contains(&finding.kind) {
            finding.advice +=
                " Strong keyspaces work only where a majority of their replicas can be reached.";
        }
    }
    found.extend(strong::of_strong_keyspaces(cluster));
    found.extend(spares::of_last_spares(cluster));
    found.extend(of_warnings(cluster));
    found.extend(of_twins(cluster));
    found.extend(clients::of_full_keyspaces(cluster));
    for region in &answering {
        found.extend(clients::of_errors(cluster, region, &found));
    }
    found.extend(tokens::of_expiring_tokens(cluster));
    for keyspace in &cluster.topology.keyspaces {
        found.extend(replicas::of_large_partition(cluster, keyspace));
        found.extend(clients::of_short_stream(cluster, keyspace));
        found.extend(contention::of_keyspace(cluster, keyspace));
    }
    found.extend(of_versions(cluster));
    found.extend(of_change(cluster));
    found.sort_by_key(|finding| finding.severity);
    found
}

impl Finding {
    fn new(
        severity: Severity,
        kind: &'static str,
        summary: String,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            severity,
            kind,
            regions: BTreeSet::new(),
            nodes: Vec::new(),
            summary,
            advice: advice.into(),
        }
    }

    fn in_regions<'a>(mut self, names: impl IntoIterator<Item = &'a str>) -> Self {
        self.regions.extend(names.into_iter().map(str::to_owned));
        self
    }

    fn with_stranded_keyspaces(mut self, cluster: &Cluster<'_>, regions: &[&Region]) -> Self {
        if let Some(sentence) = stranded_keyspaces(cluster, regions) {
            self.advice = format!("{sentence} {}", self.advice);
        }
        self
    }

    fn at_nodes(mut self, cluster: &Cluster<'_>, nodes: &[&NodeDescriptor]) -> Self {
        self.nodes
            .extend(nodes.iter().map(|node| node.name.clone()));
        let regions = nodes
            .iter()
            .filter_map(|node| cluster.topology.region_of(node.id));
        self.in_regions(regions.map(|region| region.name.as_str()))
    }
}

/// A node that reaches no other node knows nothing about them, so it reports only its own isolation.
fn of_isolated_node(cluster: &Cluster<'_>) -> Option<Finding> {
    let (topology, me) = (cluster.topology, cluster.me);
    let mut others = topology.nodes().filter(|node| node.id != me);
    if topology.region_of(me)?.nodes.len() == 1 || !others.all(|it| cluster.survey.is_gone(it.id)) {
        return None;
    }
    let node = topology.node(me)?;
    let summary = format!("Node {} reaches no other node.", node.name);
    let advice = "They are down, or it is cut off. Send its clients to another node, and open the console there.";
    Some(Finding::new(Critical, "cut_off", summary, advice).at_nodes(cluster, &[node]))
}

fn of_unreachable(
    cluster: &Cluster<'_>,
    unreachable: &[&Region],
    answering: &[&Region],
) -> Vec<Finding> {
    let is_gone = |region: &&Region| {
        region
            .nodes
            .iter()
            .all(|node| cluster.survey.is_gone(node.id))
    };
    if let ([local], [_, _, ..]) = (answering, unreachable)
        && unreachable.iter().all(is_gone)
        && cluster.topology.region_of(cluster.me) == Some(local)
        && cluster.state_of(local) != RegionState::Down
    {
        let summary = format!("Region {} reaches no other region.", local.name);
        let advice = "It serves its clients, and its changes merge with those of the others when it is back. Check its network. To see the \
                      other regions, open the console at one of their nodes.";
        let finding = Finding::new(Critical, "cut_off", summary, advice);
        let finding = finding.with_stranded_keyspaces(cluster, unreachable);
        return vec![finding.in_regions([local.name.as_str()])];
    }
    let of_region = |region: &&Region| {
        let name = region.name.as_str();
        let finding = if is_gone(region) {
            let summary = format!("Region {name} is down or cut off.");
            let advice = "The other regions go on, and keep their changes for it. If it is only cut off, it serves its own clients, and \
                          the data merges when it is back. Check its nodes and its network. Requests with `all_regions` fail meanwhile.";
            Finding::new(Critical, "region_unreachable", summary, advice)
                .with_stranded_keyspaces(cluster, &[region])
        } else {
            let summary =
                format!("Region {name} is connected, but does not answer within a second.");
            let advice = "Its links are slow or have just failed, or its nodes are overloaded. Open the console at one of its nodes.";
            Finding::new(Warning, "region_unreachable", summary, advice)
        };
        finding.in_regions([name])
    };
    unreachable.iter().map(of_region).collect()
}

fn of_silent_nodes(cluster: &Cluster<'_>, region: &Region) -> Vec<Finding> {
    let survey = cluster.survey;
    let silent: Vec<&NodeDescriptor> = region
        .nodes
        .iter()
        .filter(|node| survey.is_silent(node.id))
        .collect();
    if cluster.state_of(region) == RegionState::Down {
        let summary = format!(
            "Region {} has no majority: no answer from {}.",
            region.name,
            names(&silent)
        );
        let advice = "Partitions without a majority refuse writes and consistent reads. Start these nodes, and send clients to another \
                      region meanwhile. If their disks are lost, see `--recover-without-quorum` in `sterna serve --help`.";
        return vec![
            Finding::new(Critical, "no_majority", summary, advice).at_nodes(cluster, &silent),
        ];
    }
    let of_node = |node: &&NodeDescriptor| {
        let advice = match survey.node(node.id).map(|known| &known.contact) {
            Some(Err(NoAnswer::Failed(why))) => format!("It is running, but {why}."),
            _ if survey.is_gone(node.id) => {
                let outlook = outlook(cluster, node).unwrap_or_default();
                let advice = format!("Its region goes on without it. Start it, or check its network. {outlook}");
                advice.trim_end().to_owned()
            }
            _ => "Other nodes are connected to it. It is starting, stopping or overloaded: see its log.".to_owned(),
        };
        let summary = format!("Node {} does not answer.", node.name);
        Finding::new(Warning, "node_unreachable", summary, advice).at_nodes(cluster, &[node])
    };
    silent.iter().map(of_node).collect()
}

/// Nodes that refuse writes, or soon will.
fn of_refusing_nodes(cluster: &Cluster<'_>, region: &Region) -> Vec<Finding> {
    let limit = cluster.topology.limits.disk_low_bytes;
    let has_majority = cluster.state_of(region) != RegionState::Down;
    let mut found = Vec::new();
    for node in &region.nodes {
        let Some(report) = cluster.survey.report(node.id) else {
            continue;
        };
        let (name, free) = (&node.name, report.state.disk_free_bytes.unwrap_or(u64::MAX));

        // Around a growth, a node accepts writes below the limit.
        let mut reasons = report.state.not_ready.iter();
        let refuses_writes = free < limit && reasons.any(|why| why.contains("the disk"));

        if free < limit.saturating_mul(DISK_WARNING_FACTOR) {
            let (severity, when) = if refuses_writes {
                (Critical, "refuses")
            } else if free < limit {
                (
                    Warning,
                    "draws on its reserve for a growth, and otherwise refuses",
                )
            } else {
                (Warning, "will refuse")
            };
            let summary = format!(
                "The disk of {name} is nearly full: {} MiB are free.",
                free >> 20
            );
            let advice = format!(
                "The node {when} writes below {} MiB (`disk_low_bytes`). Free some space, enlarge the disk, or add a node.",
                limit >> 20
            );
            found.push(
                Finding::new(severity, "disk_low", summary, advice).at_nodes(cluster, &[node]),
            );
        }
        if !refuses_writes && has_majority && !report.state.not_ready.is_empty() {
            let summary = format!("Node {name} is not ready.");
            let advice = sentence(&report.state.not_ready.join("; "));
            found.push(
                Finding::new(Warning, "node_not_ready", summary, advice).at_nodes(cluster, &[node]),
            );
        }
    }
    found
}

fn of_slowdown(cluster: &Cluster<'_>, node: &NodeDescriptor) -> Option<Finding> {
    let slowdown = cluster.survey.report(node.id)?.slowdown?;

    let summary = format!(
        "Node {} slows its writes to {} MiB a second, because {} MiB of its files wait to be merged.",
        node.name,
        slowdown.bytes_per_second.div_ceil(1 << 20),
        slowdown.debt_bytes.div_ceil(1 << 20),
    );
    let advice = "This is normal during a bulk load. If it lasts, give the node a faster disk, or spread the data over more nodes and partitions.";
    Some(Finding::new(Warning, "writes_slowed", summary, advice).at_nodes(cluster, &[node]))
}

fn of_link(link: &Link<'_>) -> Vec<Finding> {
    let Link { a, b, .. } = *link;
    if link.state == LinkState::Cut {
        let (severity, effect) = if !link.replicates {
            (
                Warning,
                "Requests to strong keyspaces may take longer.".to_owned(),
            )
        } else if link.relays.is_empty() {
            (
                Critical,
                "Both regions go on, and their data merges when the link is back.".to_owned(),
            )
        } else {
            let relays = link.relays.join(" or ");
            (
                Warning,
                format!(
                    "Changes still arrive through {relays}, although the lag grows: only the link itself can confirm that none is missing."
                ),
            )
        };
        let summary = format!("The link between {a} and {b} is cut.");
        let advice = format!(
            "{effect} Check that UDP passes between the `peer` addresses, in both directions."
        );
        return vec![Finding::new(severity, "link_cut", summary, advice).in_regions([a, b])];
    }
    let flows = [(a, b, &link.a_to_b), (b, a, &link.b_to_a)].into_iter();
    // Scripts watch for `region_behind`, so its cause does not replace it.
    let outrun = flows
        .clone()
        .filter(|(.., flow)| flow.is_outrun && flow.total.lag_ms > Some(LAG_MAX_MS))
        .map(|(from, to, flow)| lag::of_outrun_link(from, to, flow).in_regions([a, b]));
    let late = flows.filter_map(|(from, to, flow)| {
        let seconds = flow.total.lag_ms.filter(|lag| *lag > LAG_MAX_MS)? / 1000;
        let finding = if link.state == LinkState::OneWay && flow.is_heard == Some(false) {
            let summary = format!("Region {from} hears {to}, but {to} has not heard {from} for {seconds} s.");
            let advice = format!("Check the network from {from} to {to} for loss and congestion, and the clocks of both regions.");
            Finding::new(Critical, "link_one_way", summary, advice)
        } else {
            lag::of_late_region(from, to, flow, seconds)
        };
        Some(finding.in_regions([a, b]))
    });
    outrun.chain(late).collect()
}

/// One finding for each topic about which nodes warn.
fn of_warnings(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut topics: BTreeMap<&str, (&str, Vec<&NodeDescriptor>)> = BTreeMap::new();
    for node in cluster.topology.nodes() {
        let report = cluster.survey.report(node.id);
        for (topic, text) in report.into_iter().flat_map(|report| &report.warnings) {
            let (_, nodes) = topics.entry(topic).or_insert((text, Vec::new()));
            nodes.push(node);
        }
    }
    topics.remove(split::TOPIC);
    topics.remove("twin");

    let of_topic = |(topic, (text, nodes)): (&str, (&str, Vec<&NodeDescriptor>))| {
        let (severity, kind, what) = match topic {
            "certificate" | "certificate for clients" | "certificate of the CA" => (
                Warning,
                "certificate_expiring",
                "A certificate must be renewed",
            ),
            "slow disk" => return of_slow_disks(cluster, &nodes),
            "silent disk" => (Critical, "disk_silent", "A disk does not answer"),
            "audit log" => (Warning, "audit_failing", "The audit log cannot be written"),
            "overload" => (Warning, "load_shed", "Clients write too much"),
            "clocks" => (Warning, "clock_offset", "Clocks differ"),
            "quorum" | "missing data" | "lost keyspaces" => (
                Critical,
                "data_unavailable",
                "Partitions wait for lost disks",
            ),
            "diverged" | "foreign group" => (Critical, "data_unavailable", "Replicas are excluded"),
            "growth" => (Critical, "data_unavailable", "A keyspace stays closed"),
            _ => (Info, "node_warning", "A setting should be changed"),
        };
        let summary = format!("{what}, according to {}.", names(&nodes));
        let advice = sentence(&cluster.visible.warning(topic, text));
        Finding::new(severity, kind, summary, advice).at_nodes(cluster, &nodes)
    };
    topics.into_iter().map(of_topic).collect()
}

/// One finding for each twin. A twin exits when the first node refuses it, so the nodes may know different ones.
fn of_twins(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut twins: BTreeMap<&str, Vec<&NodeDescriptor>> = BTreeMap::new();
    for node in cluster.topology.nodes() {
        let report = cluster.survey.report(node.id);
        let warnings = report.into_iter().flat_map(|report| &report.warnings);
        for (_, text) in warnings.filter(|(topic, _)| *topic == "twin") {
            for twin in text.split(TWIN_SEPARATOR) {
                twins.entry(twin).or_default().push(node);
            }
        }
    }

    let of_twin = |(text, nodes): (&str, Vec<&NodeDescriptor>)| {
        let summary = format!(
            "A replaced machine has started, according to {}.",
            names(&nodes)
        );
        Finding::new(Warning, "node_twin", summary, sentence(text)).at_nodes(cluster, &nodes)
    };
    twins.into_iter().map(of_twin).collect()
}

fn of_slow_disks(cluster: &Cluster<'_>, nodes: &[&NodeDescriptor]) -> Finding {
    let summary = format!("Syncs take 100 ms or more on {}.", names(nodes));
    let advice = "Each of them has a slow or an overloaded disk: see `A disk is slow` in docs/troubleshooting.md.";
    Finding::new(Warning, "disk_slow", summary, advice).at_nodes(cluster, nodes)
}

fn of_versions(cluster: &Cluster<'_>) -> Option<Finding> {
    let mut versions: BTreeMap<&str, Vec<&NodeDescriptor>> = BTreeMap::new();
    for node in cluster.topology.nodes() {
        if let Some(report) = cluster.survey.report(node.id) {
            versions
                .entry(&report.state.version)
                .or_default()
                .push(node);
        }
    }
    if versions.len() > 1 {
        let each = versions
            .iter()
            .map(|(version, nodes)| format!("{version} on {}", names(nodes)));
        let summary = format!(
            "The nodes run different releases: {}.",
            each.collect::<Vec<_>>().join("; ")
        );
        let advice = "Restart the others with the new release, one at a time. Then type `sterna upgrade finish`.";
        return Some(Finding::new(Info, "mixed_versions", summary, advice));
    }
    let upgrade = cluster.upgrade()?;
    let summary = format!(
        "The upgrade is not finished: {} of {} nodes run the new release, and the cluster version is {}.",
        upgrade.nodes_upgraded, upgrade.nodes, upgrade.cluster_version
    );
    let advice = "When all nodes run it and you will not go back, type `sterna upgrade finish`. New features wait for that.";
    Some(Finding::new(Info, "upgrade_unfinished", summary, advice))
}

fn of_change(cluster: &Cluster<'_>) -> Option<Finding> {
    let silent = cluster
        .survey
        .change
        .as_ref()
        .map_or(&[][..], |change| &change.silent);
    let advice = match silent {
        [] => "It ends by itself when all partitions are where they belong. Keep the nodes that are leaving running until then.".to_owned(),
        _ => format!("It waits for {}. All nodes must be running, also those that are leaving.", silent.join(", ")),
    };
    let summary = "The topology is changing.".to_owned();
    (!cluster.revision.unfinished.is_empty())
        .then(|| Finding::new(Info, "topology_change", summary, advice))
}

/// Lists the first few nodes by name, and counts the rest.
fn names(nodes: &[&NodeDescriptor]) -> String {
    const NAMES_MAX: usize = 3;
    let first: Vec<&str> = nodes
        .iter()
        .take(NAMES_MAX)
        .map(|node| node.name.as_str())
        .collect();
    match nodes.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// Capitalizes a message and ends it with a full stop.
fn sentence(message: &str) -> String {
    let mut letters = message.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).chain(['.']).collect()
}

#[cfg(test)]
mod tests;
