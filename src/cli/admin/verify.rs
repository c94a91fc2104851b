//! `sterna verify`: compares the digests of all replicas.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Write;
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::json;
use sterna_client::Client;
use sterna_command::cluster_version;
use sterna_command::options::{NodeArgs, duration};
use sterna_command::replicas::replicas_among;
use sterna_command::{Exit, Result};
use sterna_server::api::NodeDigests;
use sterna_wire::json::{KeyspaceEntry, NodeEntry, Status};
use sterna_wire::status::Identified;
use tokio::time::Instant;

use super::sides::Sides;

/// The pause between comparisons. Nodes answer when they have new digests, which takes up to 0.2 s.
const COMPARE_EVERY: Duration = Duration::from_millis(20);
/// How many digests of each replica are remembered.
const ROOTS_KEPT: usize = 20;
/// After this time without a write, all replicas should be equal.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// A node that takes longer to answer counts as unreachable.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Problems that are printed without --json.
const PRINTED_MAX: usize = 20;

/// Check that all replicas in all regions are equal.
///
/// Compares the digests of every partition on every node. While they differ it compares again, because changes may be on
/// their way. After --wait it names the nodes and partitions that differ, and the exit code is 1. A node that cannot be
/// reached counts as different. So do nodes that have the data of another cluster, even if the topology lacks them,
/// and keyspaces that have no leader or wait for lost data.
///
/// Clients may go on writing: a partition is equal if all its replicas have shown the same digest, though not at the same
/// moment. With very many writes that may not happen. If such partitions are left and no others differ, the exit code is 2.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna verify
  sterna verify --wait 2m && echo equal
  sterna verify --wait 1ms --json")]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// How long to wait until the replicas are equal
    #[arg(long, default_value = "30s", value_parser = duration, value_name = "TIME")]
    wait: Duration,
    /// Print JSON. It names all differences; without it only the first 20 are printed
    #[arg(long)]
    json: bool,
}

/// A partition: keyspace and number.
type PartitionName = (String, u16);

/// The digests that the nodes have reported since the command began.
#[derive(Default)]
struct History(BTreeMap<PartitionName, Partition>);

struct Partition {
    /// By node.
    replicas: BTreeMap<String, Replica>,
    /// All replicas have reported the same digest, though perhaps at different times.
    is_equal: bool,
    /// The replicas differed although nobody had written for a while.
    is_different: bool,
    began_at: Instant,
    /// When the digest of any replica last changed.
    changed_at: Option<Instant>,
}

#[derive(Default)]
struct Replica {
    /// The last digests.
    roots: VecDeque<String>,
    /// Since when this replica's digest has stayed the same while others changed.
    stuck_since: Option<Instant>,
}

/// The result so far.
#[derive(Default)]
struct Comparison {
    partitions: usize,
    replicas: usize,
    /// Errors by node.
    unreachable: BTreeMap<String, String>,
    /// By keyspace: the nodes at which it has no leader, or waits for lost data.
    unavailable: BTreeMap<String, Vec<String>>,
    sides: Sides,
    missing: Vec<MissingReplicas>,
    differences: Vec<Difference>,
    not_compared: Vec<NotCompared>,
}

/// A partition to which clients write all the time.
#[derive(Serialize)]
struct NotCompared {
    keyspace: String,
    partition: u16,
}

/// A partition with fewer replicas than it should have.
#[derive(Serialize)]
struct MissingReplicas {
    keyspace: String,
    partition: u16,
    held: usize,
    wanted: usize,
}

/// A replica that differs from the majority.
#[derive(Serialize)]
struct Difference {
    keyspace: String,
    partition: u16,
    node: String,
    /// One of the nodes that agree with each other.
    majority: String,
}

impl VerifyArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let client = self.node.client()?;
        let mut status = cluster_version::status(&client).await?;
        let until = Instant::now() + self.wait;
        let mut history = History::default();
        // Visible on a terminal only.
        let progress = ProgressBar::new_spinner();
        let mut named = BTreeSet::new();
        let comparison = loop {
            let comparison = history.compare(&client, &status).await;
            let left = until.saturating_duration_since(Instant::now());
            if comparison.is_equal() || left <= COMPARE_EVERY {
                break comparison;
            }
            if !comparison.unreachable.is_empty() {
                let unreachable = comparison.unreachable.keys();
                for node in unreachable.filter(|it| named.insert((*it).clone())) {
                    let seconds = left.as_secs();
                    progress.suspend(|| {
                        tracing::warn!(
                            "waiting up to {seconds} s for node {node}, which does not answer"
                        );
                    });
                }

                // Perhaps a node has moved.
                status = client.status().await?;
            }
            progress.set_message(comparison.progress(left));
            tokio::time::sleep(COMPARE_EVERY).await;
        };
        progress.finish_and_clear();
        if self.json {
            let report = json!({
                "equal": comparison.is_equal(),
                "partitions": comparison.partitions,
                "replicas": comparison.replicas,
                "unreachable": comparison.unreachable,
                "unavailable": comparison.unavailable,
                "missing": comparison.missing,
                "differences": comparison.differences,
                "not_compared": comparison.not_compared,
                "split": comparison.sides.split(),
            });
            writeln!(out, "{report}")?;
        } else {
            comparison.print(out)?;
        }
        Ok(comparison.exit())
    }
}

impl History {
    /// Asks all nodes for their digests.
    async fn compare(&mut self, client: &Client, status: &Status) -> Comparison {
        let requests = status.nodes.iter().map(|node| async move {
            let client = client.at(&node.http);
            let reply = client.get_json::<Identified<NodeDigests>>("/v1/digests");
            let in_time = tokio::time::timeout(RESPONSE_TIMEOUT, reply).await;
            (node.node.clone(), in_time)
        });
        let mut comparison = Comparison::default();
        let mut found: BTreeMap<PartitionName, BTreeMap<String, String>> = BTreeMap::new();
        // Include partitions that no node holds any more.
        for keyspace in &status.keyspaces {
            let names = (0..keyspace.partition_count).map(|it| (keyspace.name.clone(), it));
            found.extend(names.map(|name| (name, BTreeMap::new())));
        }
        for (node, reply) in futures_util::future::join_all(requests).await {
            match reply {
                Ok(Ok(reply)) => {
                    comparison.sides.add_node(&node, reply.body.cluster_id);
                    comparison.sides.add_split(reply.body.split);

                    for keyspace in reply.body.answer.unavailable {
                        let nodes = comparison.unavailable.entry(keyspace).or_default();
                        nodes.push(node.clone());
                    }

                    for entry in reply.body.answer.digests.partitions {
                        let roots = found.entry((entry.keyspace, entry.partition)).or_default();
                        roots.insert(node.clone(), entry.root);
                    }
                }
                Ok(Err(error)) => {
                    comparison.unreachable.insert(node, error.to_string());
                }
                Err(_elapsed) => {
                    let why = format!("no answer within {} s", RESPONSE_TIMEOUT.as_secs());
                    comparison.unreachable.insert(node, why);
                }
            }
        }
        let now = Instant::now();
        self.0.retain(|name, _| found.contains_key(name));
        for (name, roots) in found {
            let known = status.keyspaces.iter().find(|known| known.name == name.0);
            let wanted = known.map_or(0, |known| replicas_wanted(known, &status.nodes));
            comparison.partitions += 1;
            comparison.replicas += roots.len();
            if roots.len() < wanted {
                comparison.missing.push(MissingReplicas {
                    keyspace: name.0.clone(),
                    partition: name.1,
                    held: roots.len(),
                    wanted,
                });
            }
            let known = self.0.entry(name.clone());
            let partition = known.or_insert_with(|| Partition::new(now));
            partition.update(now, roots);
            partition.judge(now, &name, &mut comparison);
        }
        comparison
    }
}

impl Partition {
    fn new(now: Instant) -> Self {
        Self {
            replicas: BTreeMap::new(),
            is_equal: false,
            is_different: false,
            began_at: now,
            changed_at: None,
        }
    }

    /// Records the current digest of each node.
    fn update(&mut self, now: Instant, roots: BTreeMap<String, String>) {
        self.replicas.retain(|node, _| roots.contains_key(node));
        let is_new = |replica: Option<&Replica>, root| {
            let last = replica.and_then(|replica| replica.roots.back());
            last.is_some_and(|last| last != root)
        };
        let has_changed = (roots.iter()).any(|(node, root)| is_new(self.replicas.get(node), root));
        if has_changed {
            self.changed_at = Some(now);
        }
        // An earlier match says nothing about a replica that answers for the first time.
        self.is_equal &= roots.keys().all(|node| self.replicas.contains_key(node));
        for (node, root) in roots {
            let replica = self.replicas.entry(node).or_default();
            if replica.roots.back() == Some(&root) {
                if has_changed {
                    replica.stuck_since.get_or_insert(now);
                }
                continue;
            }
            replica.stuck_since = None;
            replica.roots.push_back(root);
            if replica.roots.len() > ROOTS_KEPT {
                replica.roots.pop_front();
            }
        }
        let mut replicas = self.replicas.values();
        if let Some(first) = replicas.next() {
            let others: Vec<&Replica> = replicas.collect();
            let is_shared = |root| others.iter().all(|other| other.roots.contains(root));
            self.is_equal |= first.roots.iter().any(is_shared);
        }
    }

    /// Adds the partition's problems to `comparison`.
    fn judge(
        &mut self,
        now: Instant,
        (keyspace, number): &PartitionName,
        comparison: &mut Comparison,
    ) {
        if self.is_equal {
            return;
        }
        let is_long_ago = |at: Instant| now.duration_since(at) >= QUIET_PERIOD;
        self.is_different |= is_long_ago(self.changed_at.unwrap_or(self.began_at));
        let is_different = self.is_different || self.changed_at.is_none();
        let last = |replica: &Replica| replica.roots.back().cloned();
        let count = |root| {
            let replicas = self.replicas.values();
            replicas.filter(|other| last(other) == root).count()
        };
        let is_stuck = |replica: &Replica| replica.stuck_since.is_some_and(is_long_ago);
        // The first replica with the most frequent digest that still changes.
        let replicas = self.replicas.iter().rev();
        let best = replicas.max_by_key(|(_, it)| (!is_stuck(it), count(last(it))));
        let Some((majority, expected)) = best else {
            return;
        };
        let different = self.replicas.iter().filter(|(_, replica)| {
            last(replica) != last(expected) && (is_different || is_stuck(replica))
        });
        let before = comparison.differences.len();
        comparison
            .differences
            .extend(different.map(|(node, _)| Difference {
                keyspace: keyspace.clone(),
                partition: *number,
                node: node.clone(),
                majority: majority.clone(),
            }));
        if comparison.differences.len() == before {
            comparison.not_compared.push(NotCompared {
                keyspace: keyspace.clone(),
                partition: *number,
            });
        }
    }
}

/// The number of replicas that each partition of a keyspace should have in all regions together.
pub(super) fn replicas_wanted(keyspace: &KeyspaceEntry, nodes: &[NodeEntry]) -> usize {
    let nodes_in = |region: &String| nodes.iter().filter(|node| node.region == *region).count();
    let regions = keyspace.regions.iter();
    regions
        .map(|region| replicas_among(keyspace, nodes_in(region)))
        .sum()
}

impl Comparison {
    fn is_equal(&self) -> bool {
        self.exit() == Exit::Success
    }

    fn is_split(&self) -> bool {
        !self.sides.split().is_empty()
    }

    fn exit(&self) -> Exit {
        let is_different = !self.unreachable.is_empty()
            || !self.unavailable.is_empty()
            || self.is_split()
            || self.partitions == 0
            || !self.missing.is_empty()
            || !self.differences.is_empty();
        if is_different {
            Exit::Negative
        } else if self.not_compared.is_empty() {
            Exit::Success
        } else {
            Exit::Unknown
        }
    }

    /// What the command is waiting for.
    fn progress(&self, left: Duration) -> String {
        let counts = [
            (self.sides.split().len(), "different clusters"),
            (self.unreachable.len(), "unreachable nodes"),
            (self.unavailable.len(), "unavailable keyspaces"),
            (self.differences.len(), "replicas that differ"),
            (self.missing.len(), "partitions that lack replicas"),
            (self.not_compared.len(), "partitions that clients write to"),
        ];
        let problems = counts.into_iter().filter(|(count, _)| *count > 0);
        let words: Vec<String> = problems.map(|(n, words)| format!("{words}: {n}")).collect();
        format!("{}; waiting {} s more", words.join(", "), left.as_secs())
    }

    fn print(&self, out: &mut dyn Write) -> Result<()> {
        let word = if self.is_equal() {
            "equal"
        } else if self.exit() == Exit::Unknown {
            if self.not_compared.len() == self.partitions {
                "nothing compared"
            } else {
                "no differences found"
            }
        } else if self.differences.is_empty() && !self.unreachable.is_empty() && !self.is_split() {
            "cannot tell, because some nodes do not answer"
        } else if self.differences.is_empty() && !self.unavailable.is_empty() && !self.is_split() {
            "cannot tell, because some keyspaces are not available"
        } else {
            "NOT equal"
        };
        let (partitions, replicas) = (self.partitions, self.replicas);
        writeln!(out, "{word}: {partitions} partitions, {replicas} replicas")?;
        if self.is_split() {
            // A list of partitions would only hide the cause.
            return Ok(self.sides.print(out)?);
        }

        if !self.not_compared.is_empty() {
            let count = self.not_compared.len();
            writeln!(
                out,
                "  not compared, because clients write to them: {count} partitions"
            )?;
        }
        let unreachable = (self.unreachable.iter()).map(|(node, error)| format!("{node}: {error}"));
        let unavailable = self.unavailable.iter().map(|(keyspace, nodes)| {
            let nodes = nodes.join(", ");
            format!("{keyspace}: not available at {nodes}. `sterna status` there says why")
        });
        // Replicas on unreachable nodes are missing, too.
        let lacking = self.missing.iter().filter(|_| self.unreachable.is_empty());
        let missing = lacking.map(|it| {
            let (partition, held, wanted) = (it.partition, it.held, it.wanted);
            format!(
                "{}/{partition}: {held} of {wanted} replicas answer",
                it.keyspace
            )
        });
        let differences = self.differences.iter().map(|it| {
            let (partition, node, majority) = (it.partition, &it.node, &it.majority);
            format!(
                "{}/{partition}: {node} differs from {majority}",
                it.keyspace
            )
        });
        let lines: Vec<String> = unreachable
            .chain(unavailable)
            .chain(missing)
            .chain(differences)
            .collect();
        for line in lines.iter().take(PRINTED_MAX) {
            writeln!(out, "  {line}")?;
        }
        if lines.len() > PRINTED_MAX {
            let more = lines.len() - PRINTED_MAX;
            writeln!(out, "  and {more} more: --json names them")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use sterna_test_fake::{Fake, assert_contains, run_to_exit};

    use super::*;
    use crate::cli::Command;

    async fn verify(fake: &Fake) -> (Exit, String) {
        run_to_exit::<Command>(fake, "verify --wait 1ms")
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn equal_digests_are_equal() {
        let fake = Fake::start(&[("eu", 2), ("us", 2)]).await;
        let wanted = "equal: 2 partitions, 8 replicas\n".to_owned();
        assert_eq!(verify(&fake).await, (Exit::Success, wanted));
    }

    #[tokio::test]
    async fn a_partition_that_no_node_has_is_named() {
        let fake = Fake::start(&[("eu", 1)]).await;
        fake.state().keyspaces.push(("lost", "redis"));
        let (exit, text) = verify(&fake).await;
        assert_eq!(exit, Exit::Negative);
        assert_contains(&text, "lost/1: 0 of 1 replicas answer");
    }

    #[tokio::test]
    async fn a_replica_that_differs_is_named() {
        let fake = Fake::start(&[("eu", 2), ("us", 2)]).await;
        fake.state().damaged = Some("eu-1".to_owned());
        let (exit, text) = verify(&fake).await;
        assert_eq!(exit, Exit::Negative);
        assert_eq!(
            text,
            "NOT equal: 2 partitions, 8 replicas\n  default/0: eu-1 differs from eu-2\n"
        );
    }

    /// Passes the digests of the nodes `a`, `b` and `c` every 200 ms, and returns the result.
    fn observe(steps: impl Iterator<Item = [u32; 3]>) -> Comparison {
        let begin = Instant::now();
        let mut partition = Partition::new(begin);
        let mut comparison = Comparison::default();
        for (step, roots) in (0..).zip(steps) {
            let now = begin + Duration::from_millis(200) * step;
            let roots = ["a", "b", "c"].into_iter().zip(roots);
            let roots = roots.map(|(node, root)| (node.to_owned(), root.to_string()));
            partition.update(now, roots.collect());
            comparison = Comparison {
                partitions: 1,
                ..Comparison::default()
            };
            partition.judge(now, &("default".to_owned(), 0), &mut comparison);
        }
        comparison
    }

    #[test]
    fn replicas_are_equal_if_they_have_shown_the_same_digest_at_different_times() {
        let comparison = observe((10..14).map(|step| [step, step - 1, step - 3]));
        assert_eq!(comparison.exit(), Exit::Success);
    }

    #[test]
    fn a_replica_that_answers_late_is_compared() {
        let (now, shown) = (Instant::now(), |node: &str, root: &str| {
            (node.into(), root.into())
        });
        let mut partition = Partition::new(now);
        partition.update(now, [shown("a", "1")].into());
        assert!(partition.is_equal);
        partition.update(now, [shown("a", "1"), shown("b", "2")].into());
        assert!(!partition.is_equal);
    }

    #[test]
    fn a_partition_that_changes_all_the_time_is_not_compared() {
        let comparison = observe((0..50).map(|step| [step * 3, step * 3 + 1, step * 3 + 2]));
        assert_eq!(comparison.exit(), Exit::Unknown);
        let mut out = Vec::new();
        comparison.print(&mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert_contains(&text, "clients write to them: 1 partitions");
    }

    #[test]
    fn a_replica_that_differs_is_named_although_clients_write() {
        let stuck = observe((100..150).map(|step| [step, 7, step]));
        // It applies all writes, but has lost a record.
        let damaged = |step: u32| [step / 15, 1_000 + step / 15, step / 15];
        let damaged = observe((0..50).map(damaged));
        for comparison in [stuck, damaged] {
            let named = comparison.differences.iter().map(|found| &found.node);
            assert_eq!(named.collect::<Vec<_>>(), ["b"]);
        }
    }

    #[test]
    fn only_the_first_differences_are_printed() {
        let difference = |partition| Difference {
            keyspace: "default".to_owned(),
            partition,
            node: "eu-1".to_owned(),
            majority: "eu-2".to_owned(),
        };
        let comparison = Comparison {
            differences: (0..25).map(difference).collect(),
            ..Comparison::default()
        };
        assert_eq!(
            comparison.progress(Duration::from_secs(7)),
            "replicas that differ: 25; waiting 7 s more"
        );
        let mut out = Vec::new();
        comparison.print(&mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert_eq!(text.lines().count(), 22, "{text}");
        assert!(
            text.ends_with("  and 5 more: --json names them\n"),
            "{text}"
        );
    }

    #[tokio::test]
    async fn a_node_that_cannot_be_reached_is_not_equal() {
        let fake = Fake::start(&[("eu", 2), ("us", 2)]).await;
        fake.stop("us-1");
        let (exit, text) = verify(&fake).await;
        assert_eq!(exit, Exit::Negative);
        assert_contains(&text, "us-1: nothing listens");
    }
}
