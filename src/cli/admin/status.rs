//! `sterna status` and `sterna regions`: the state of the cluster.

use std::collections::BTreeMap;
use std::io::Write;

use clap::Args;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use sterna_client::Client;
use sterna_client::internal::JsonReply;
use sterna_command::options::NodeArgs;
use sterna_command::table::{or_dash, write};
use sterna_command::{Exit, Result, cluster_version};
use sterna_server::console::{NodeHealth, RedisActivity};
use sterna_wire::json::{KeyspaceEntry, Regions, Replication, Status};
use sterna_wire::status::FullStatus;

use super::node::outlook_line;
use super::replication::{self, Link};
use super::upgrade::reminder;
use super::verify::{RESPONSE_TIMEOUT, replicas_wanted};

/// Show the cluster as one node sees it; exit code 1 if that node is not ready, or another has stood in for it.
///
/// The last table shows the replication over the links of the node's region, and over any other that is behind: of all keyspaces (*),
/// and of each busy one. The time left is how long the backlog lasts at its present pace. See docs/monitoring.md.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna status
  sterna status --endpoint http://eu1.example:7101 --json")]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Show lag, backlog and repaired records for each pair of regions.
///
/// The lag is how many milliseconds a region is behind another. The backlog is the number of changes that the other
/// region has not acknowledged. Repaired records had the same changes in both regions and still differed.
///
/// For each keyspace, and for the time left to catch up, see `sterna status`.
///
/// Asks all nodes. The exit code is 1 if one of them cannot be reached.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna regions
  watch -n1 sterna regions")]
pub(crate) struct RegionsArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The part of `GET /v1/cluster` that says what clients see at all nodes, and how the regions replicate.
#[derive(Default, Deserialize)]
struct Overview {
    /// The node that has answered.
    node: Option<String>,
    findings: Vec<Finding>,
    regions: Vec<RegionActivity>,
    #[serde(default)]
    links: Vec<Link>,
    /// Why the overview is missing.
    #[serde(skip)]
    problem: Option<String>,
}

#[derive(Deserialize)]
struct Finding {
    kind: String,
    #[serde(default)]
    severity: String,
    #[serde(default)]
    nodes: Vec<String>,
    summary: String,
    advice: String,
}

#[derive(Deserialize)]
struct RegionActivity {
    name: String,
    redis: Option<RedisActivity>,
    #[serde(default)]
    nodes: Vec<NodeEntry>,
}

#[derive(Deserialize)]
struct NodeEntry {
    health: Option<NodeHealth>,
}

impl StatusArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let client = self.node.client()?;
        if self.json {
            let mut status: JsonReply<Value> = client.get_json("/v1/status").await?;
            let overview = Overview::read(&client).await;
            if let Some(Value::Array(warnings)) = status.body.get_mut("warnings") {
                warnings.extend(overview.warnings().map(Value::from));
            }
            if let Value::Object(fields) = &mut status.body {
                let directions = replication::directions(&overview.links);
                fields.insert("replication".to_owned(), json!(directions));
            }
            writeln!(out, "{}", status.body)?;
            let is_ready = status.body.get("ready") == Some(&Value::Bool(true));
            return Ok(Exit::success_if(is_ready && !client.has_fallen_back()));
        }

        // The status of a node that is recent enough is shown at any cluster version, because it says what the node waits for.
        cluster_version::check(client.status().await?.level_known)?;

        let reply: FullStatus = client.get_json("/v1/status").await?.body;
        let status = reply.identified.answer;
        writeln!(
            out,
            "cluster {}, seen from {} in {}: {}, {} of {} partitions are available, this node leads {}",
            status.cluster,
            status.node,
            status.region,
            if status.ready { "ready" } else { "not ready" },
            status.available,
            status.partitions,
            status.leading,
        )?;
        for reason in &status.not_ready {
            writeln!(out, "not ready: {reason}")?;
        }
        if let Some(text) = strong_warning(&status, reply.unavailable_strong) {
            writeln!(out, "warning: {text}")?;
        }
        let overview = Overview::read(&client).await;
        for warning in status.warnings.iter().cloned().chain(overview.warnings()) {
            if !status.not_ready.contains(&warning) {
                writeln!(out, "warning: {warning}")?;
            }
        }
        if let Some(text) = reminder(&status) {
            writeln!(out, "{text}")?;
        }
        for line in overview.healing_lines() {
            writeln!(out, "{line}")?;
        }
        for line in overview.regions.iter().filter_map(redis_line) {
            writeln!(out, "{line}")?;
        }
        if let Some(id) = reply.identified.cluster_id {
            writeln!(out, "cluster id: {id}")?;
        }
        writeln!(out)?;
        write(
            out,
            &["node", "region", "zone", "http", "state"],
            status.nodes.iter().map(|node| {
                let peer = status.peers.iter().find(|peer| peer.node == node.node);
                let state = match peer {
                    _ if node.node == status.node => "this node",
                    Some(peer) if peer.up => "up",
                    Some(_) => "down",
                    None => "?",
                };
                vec![
                    node.node.clone(),
                    node.region.clone(),
                    node.zone.clone(),
                    node.http.clone(),
                    state.to_owned(),
                ]
            }),
        )?;
        writeln!(out)?;
        write(
            out,
            &["keyspace", "merge", ">replicas", "consistency", "regions"],
            status.keyspaces.iter().map(|keyspace| {
                let strong = if keyspace.strong { "strong " } else { "" };
                vec![
                    keyspace.name.clone(),
                    format!("{strong}{}", keyspace.merge),
                    replicas(keyspace, &status),
                    keyspace.consistency.clone(),
                    keyspace.regions.join(" "),
                ]
            }),
        )?;
        replication::print(out, &overview.links, &status.region)?;
        Ok(Exit::success_if(status.ready && !client.has_fallen_back()))
    }
}

impl Overview {
    async fn read(client: &Client) -> Self {
        match client.get_json("/v1/cluster").await {
            Ok(reply) => reply.body,
            Err(error) => Self {
                problem: Some(format!(
                    "cannot check for full keyspaces and errors: {error}"
                )),
                ..Self::default()
            },
        }
    }

    /// What the cluster does about the nodes that are down or out.
    fn healing_lines(&self) -> Vec<String> {
        let nodes = self.regions.iter().flat_map(|region| &region.nodes);
        let known = nodes.filter_map(|node| node.health.as_ref());
        known.filter_map(outlook_line).collect()
    }

    /// The findings that the status of one node does not show.
    fn warnings(&self) -> impl Iterator<Item = String> {
        const KINDS: [&str; 19] = [
            "keyspace_full",
            "keyspace_nearly_full",
            "requests_fail",
            "redis_errors",
            "no_majority",
            "no_spare",
            "disk_low",
            "writes_slowed",
            "replica_behind",
            "replica_stuck",
            "copy_paused",
            "partition_large",
            "link_outrun",
            "replication_stalled",
            "writes_overwritten",
            "items_taken_twice",
            "stream_short",
            "token_expiring",
            "access_outdated",
        ];
        // A node that has one of these problems itself has a warning of its own.
        let concerns_others = |finding: &Finding| {
            let is_own = self
                .node
                .as_ref()
                .is_some_and(|it| finding.nodes.contains(it));
            match finding.kind.as_str() {
                "data_unavailable" | "load_shed" | "disk_silent" | "node_twin" => !is_own,
                "disk_slow" | "audit_failing" => !is_own || finding.nodes.len() > 1,
                // A region that is only slow to answer is no outage.
                "region_unreachable" | "cut_off" => !is_own && finding.severity == "critical",
                _ => false,
            }
        };
        let shown = self
            .findings
            .iter()
            .filter(move |it| KINDS.contains(&it.kind.as_str()) || concerns_others(it));
        shown
            .map(|it| format!("{} {}", it.summary, it.advice))
            .chain(self.problem.clone())
    }
}

/// Describes the Redis traffic of a region, unless it is idle.
fn redis_line(region: &RegionActivity) -> Option<String> {
    let redis = region.redis.as_ref()?;
    let (commands, evictions) = (redis.commands_per_second, redis.evictions_per_second);
    let errors = redis.errors_per_second.iter();
    let mut parts = vec![format!("{commands} commands/s")];
    parts.extend(redis.p99_ms.map(|ms| format!("p99 {ms} ms")));
    parts.extend((evictions > 0.0).then(|| format!("{evictions} evictions/s")));
    parts.extend(errors.map(|(kind, rate)| format!("{rate} errors/s ({kind})")));
    (commands > 0.0 || parts.len() > 1)
        .then(|| format!("Redis in {}: {}", region.name, parts.join(", ")))
}

fn strong_warning(status: &Status, unavailable: u64) -> Option<&'static str> {
    let has_strong = status.keyspaces.iter().any(|keyspace| keyspace.strong);
    (has_strong && status.ready && unavailable > 0).then_some(
        "partitions of strong keyspaces are not available here: they need a majority of their replicas in all regions together",
    )
}

fn replicas(keyspace: &KeyspaceEntry, status: &Status) -> String {
    if !keyspace.strong {
        let in_all = replicas_wanted(keyspace, &status.nodes);
        let is_uneven = in_all < keyspace.replication * keyspace.regions.len();
        let least = if is_uneven { "1-" } else { "" };
        return format!("{least}{} a region", keyspace.replication);
    }
    format!("{} in all", replicas_wanted(keyspace, &status.nodes))
}

impl RegionsArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let client = self.node.client()?;
        let status = cluster_version::status(&client).await?;
        let (pairs, unreachable) = gather(&client, &status).await;
        if self.json {
            let nodes: Vec<&String> = unreachable.iter().map(|(node, _)| node).collect();
            writeln!(out, "{}", json!({"pairs": pairs, "unreachable": nodes}))?;
        } else {
            let rows = pairs.into_iter().map(|pair| {
                vec![
                    pair.from,
                    pair.to,
                    or_dash(pair.lag_ms),
                    pair.backlog.to_string(),
                    pair.divergence.to_string(),
                ]
            });
            write(
                out,
                &["from", "to", ">lag ms", ">backlog", ">repaired"],
                rows,
            )?;
            for (node, error) in &unreachable {
                writeln!(out, "not reached: {node}: {error}")?;
            }
        }
        Ok(Exit::success_if(unreachable.is_empty()))
    }
}

/// Combines the entries of all nodes: the greatest lag, and the sums of backlog and repaired records. Also returns the
/// nodes that cannot be reached, with the errors.
async fn gather(client: &Client, status: &Status) -> (Vec<Replication>, Vec<(String, String)>) {
    let requests = status.nodes.iter().map(|node| async move {
        let client = client.at(&node.http);
        let reply = client.get_json::<Regions>("/v1/regions");
        (node, tokio::time::timeout(RESPONSE_TIMEOUT, reply).await)
    });
    let mut pairs: BTreeMap<(String, String), Replication> = BTreeMap::new();
    let mut unreachable = Vec::new();
    for (node, reply) in join_all(requests).await {
        let entries = match reply {
            Ok(Ok(reply)) => reply.body.pairs,
            Ok(Err(error)) => {
                unreachable.push((node.node.clone(), error.to_string()));
                continue;
            }
            Err(_elapsed) => {
                unreachable.push((node.node.clone(), "no answer".to_owned()));
                continue;
            }
        };
        for entry in entries {
            let key = (entry.from.clone(), entry.to.clone());
            let pair = pairs.entry(key).or_insert_with(|| Replication {
                from: entry.from,
                to: entry.to,
                ..Replication::default()
            });
            pair.lag_ms = pair.lag_ms.max(entry.lag_ms);
            pair.backlog += entry.backlog;
            pair.divergence += entry.divergence;
        }
    }
    (pairs.into_values().collect(), unreachable)
}

#[cfg(test)]
mod tests {
    use sterna_test_fake::{Fake, run, run_to_exit};

    use super::*;
    use crate::cli::Command;

    #[tokio::test]
    async fn status_names_nodes_and_keyspaces() {
        let fake = Fake::start(&[("eu", 2), ("us", 1)]).await;
        let text = run::<Command>(&fake, "status").await.unwrap();
        for word in ["eu-1", "us-1", "this node", "up", "default", "lww"] {
            assert!(text.contains(word), "{text}");
        }
    }

    #[test]
    fn a_node_with_a_slow_disk_still_names_those_of_others() {
        for (nodes, shown) in [(&["a"][..], 0), (&["b"], 1), (&["a", "b"], 1)] {
            let finding = serde_json::json!({"kind": "disk_slow", "nodes": nodes, "summary": "", "advice": ""});
            let overview = Overview {
                node: Some("a".to_owned()),
                findings: vec![serde_json::from_value(finding).unwrap()],
                ..Overview::default()
            };
            assert_eq!(overview.warnings().count(), shown, "{nodes:?}");
        }
    }

    #[test]
    fn status_warns_of_a_dead_region_and_not_of_a_slow_one() {
        for (kind, severity, shown) in [
            ("region_unreachable", "critical", 1),
            ("cut_off", "critical", 1),
            ("region_unreachable", "warning", 0),
        ] {
            let finding = json!({"kind": kind, "severity": severity, "summary": "", "advice": ""});
            let overview = Overview {
                findings: vec![serde_json::from_value(finding).unwrap()],
                ..Overview::default()
            };
            assert_eq!(overview.warnings().count(), shown, "{severity} {kind}");
        }
    }

    #[tokio::test]
    async fn status_counts_the_replicas_of_a_strong_keyspace_and_misses_its_majority() {
        let fake = Fake::start(&[("eu", 2), ("us", 1)]).await;
        let text = run::<Command>(&fake, "status --json").await.unwrap();
        let mut status: Status = serde_json::from_str(&text).unwrap();
        let keyspace = &mut status.keyspaces[0];
        (keyspace.strong, keyspace.replication) = (true, 3);
        keyspace.regions = vec!["eu".to_owned(), "us".to_owned()];
        assert_eq!(replicas(&status.keyspaces[0], &status), "3 in all");
        status.available -= 1;
        assert!(strong_warning(&status, 1).is_some());

        // The partition belongs to another keyspace, which waits for its lost data.
        assert_eq!(strong_warning(&status, 0), None);
    }

    #[tokio::test]
    async fn regions_sum_what_the_nodes_of_a_region_say_and_name_the_silent() {
        let fake = Fake::start(&[("eu", 2), ("us", 2)]).await;
        let (exit, text) = run_to_exit::<Command>(&fake, "regions").await.unwrap();
        assert_eq!(exit, Exit::Success);
        let line = text.lines().nth(1).unwrap();
        let words: Vec<&str> = line.split_whitespace().collect();
        assert_eq!(words, ["eu", "us", "12", "14", "2"]);
        fake.stop("us-2");
        let (exit, text) = run_to_exit::<Command>(&fake, "regions").await.unwrap();
        assert_eq!(exit, Exit::Negative);
        assert!(text.contains("not reached: us-2"), "{text}");
    }
}
