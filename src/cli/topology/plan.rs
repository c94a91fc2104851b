//! What `sterna topology apply` would change.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write};
use std::path::Path;

use futures_util::future::join_all;
use indicatif::{HumanBytes, HumanDuration};
use serde::Serialize;
use sterna_client::{Client, Error};
use sterna_command::current_topology::{CurrentTopology, parse_stored, user};
use sterna_command::{CommandError, Result};
use sterna_core::{Duration, NodeId};
use sterna_placement::{Placement, Topology, keep_addresses, keep_keyspaces};

use super::disk_limits::check_disk_limits;
use super::idle_nodes::idle_node_notes;
use super::outdated::undone;
use super::spread::spreads;
use super::undo::check_reused_names;
use crate::cli::admin::token::name_warnings;

/// What a new topology changes.
#[derive(Serialize)]
pub(super) struct Plan {
    changes: Vec<String>,
    warnings: Vec<String>,
    copies: Vec<Copy>,
    /// Earlier changes that this plan would undo.
    undoes: Vec<String>,
    /// Whether even a script must confirm the plan.
    #[serde(skip)]
    needs_yes: bool,
    /// Whether it drops a keyspace that the author of the file cannot have seen.
    #[serde(skip)]
    pub(super) drops_unseen: bool,
    /// The file as the nodes should get it.
    #[serde(skip)]
    pub(super) text: String,
    /// The shortest time that `copy_bytes_per_second` allows for the copies.
    seconds: u64,
}

/// The replicas that a node copies from others.
#[derive(Serialize)]
struct Copy {
    node: String,
    replicas: usize,
    /// How many replicas the node will hold in all.
    of: usize,
    /// An estimate from the average size of the replicas.
    bytes: u64,
}

impl Plan {
    pub(super) async fn new(
        client: &Client,
        now: &CurrentTopology,
        file: &Path,
        text: &str,
    ) -> Result<Self> {
        let with_defaults =
            |it: Topology| it.at_version(now.cluster_version).with_uneven(&now.uneven);
        let before = with_defaults(parse_stored(&now.text)?);
        let status = client.status().await?;
        let peers = status.peers.iter().filter(|peer| peer.up);
        let working: BTreeSet<NodeId> = peers
            .map(|peer| &peer.node)
            .chain([&status.node])
            .map(|name| NodeId::of(name))
            .collect();
        let file = file.display().to_string();
        let listed = Topology::parse(&file, text)?;
        check_reused_names(client, &before, &listed).await?;

        let text = keep_keyspaces(&file, text, &before)?;
        let (stored, kept) = keep_addresses(&file, &text, &before, |node| working.contains(&node))?;
        let next = with_defaults(Topology::parse(&file, &stored)?);
        before.check_change(&next).map_err(CommandError::usage)?;
        let average = replica_bytes(client).await?;

        // A node that is out has handed its replicas on already, unless the new topology needs it.
        let out = now.out.iter().map(String::as_str);
        let needed = next.needed_among(out.clone());
        let (mut placed_before, mut placed_next) = (before.clone(), next.clone());
        placed_before.leave_out(out.clone());
        placed_next.leave_out(out.filter(|it| !needed.contains(it)));

        let placement = Placement::new(&placed_next);
        let copy = |(id, replicas)| {
            Some(Copy {
                node: next.node(id)?.name.clone(),
                replicas,
                of: placement.partitions_of(id).len(),
                bytes: average * replicas as u64,
            })
        };
        let copied = placed_before.copied_replicas(&placed_next).into_iter();
        let copies: Vec<Copy> = copied.filter_map(copy).collect();
        let largest = copies.iter().map(|copy| copy.bytes).max().unwrap_or(0);
        let changes = before.describe_change(&next);
        let mut warnings = before.consequences(&next);
        warnings.extend(needed.iter().map(|node| {
            format!("{node} is out, but this topology cannot do without it: it gets replicas again, and the change waits until it is up")
        }));
        warnings.extend(check_disk_limits(client, &before, &next).await?);
        warnings.extend(name_warnings(client, &before, &next).await);
        warnings.extend(partition_notes(&before, &next, &placement));
        warnings.extend(idle_node_notes(client, &before, &next).await);
        warnings.extend(kept.into_iter().map(|node| {
            format!(
                "{node} works, and keeps its present addresses. To move it, start it with a file that has the new ones"
            )
        }));
        if let Some((first, default)) = listed.default_keyspace().zip(next.default_keyspace())
            && first.name != default.name
        {
            warnings.push(format!(
                "{} stays the default keyspace of Redis clients. To change that, type `sterna keyspace set {} --default`",
                default.name, first.name
            ));
        }
        if let Some((old, new)) = before.default_keyspace().zip(next.default_keyspace())
            && next.keyspace_named(&old.name).is_none()
        {
            warnings.push(format!(
                "tokens for all keyspaces may follow the default from {} to {}: check `sterna token list` afterwards",
                old.name, new.name
            ));
        }
        let caller = now.caller.clone().unwrap_or_else(user);
        let undone = undone(&text, &changes, &now.history, &caller);
        Ok(Self {
            needs_yes: undone.iter().any(|it| it.needs_yes),
            drops_unseen: undone.iter().any(|it| it.drops_unseen),
            undoes: undone.into_iter().map(|it| it.description).collect(),
            text,
            changes,
            warnings,
            copies,
            seconds: largest / next.limits.copy_bytes_per_second,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Asks whether to undo earlier changes. Fails unless the answer is yes.
    pub(super) fn confirm(&self, out: &mut dyn Write) -> Result<()> {
        let refused = "nothing was changed: the file is older than the cluster's topology. Edit the one from `sterna topology get`, or \
                       add --yes to undo these changes";
        if !io::stdin().is_terminal() {
            return if self.needs_yes {
                Err(CommandError::usage(refused))
            } else {
                Ok(())
            };
        }
        if self.undoes.is_empty() || ask(out, "Go on?")? {
            return Ok(());
        }
        Err(CommandError::Negative(refused.to_owned()))
    }

    pub(super) fn print(&self, out: &mut dyn Write) -> Result<()> {
        if self.changes.is_empty() {
            writeln!(out, "nothing to change")?;
        }
        for line in &self.changes {
            writeln!(out, "{line}")?;
        }
        for Copy {
            node,
            replicas,
            of,
            bytes,
        } in &self.copies
        {
            write!(out, "  {node} copies {replicas} of its {of} replicas")?;
            // The latest data of a new cluster is not in its files yet.
            if *bytes > 0 {
                write!(out, ", about {}", HumanBytes(*bytes))?;
            }
            writeln!(out)?;
        }
        if self.seconds > 0 {
            let time = HumanDuration(Duration::from_secs(self.seconds));
            writeln!(out, "  copying takes at least {time}")?;
        }
        for line in &self.warnings {
            writeln!(out, "note: {line}")?;
        }
        for line in &self.undoes {
            writeln!(out, "{line}")?;
        }
        Ok(())
    }
}

/// Describes the new keyspaces with `partitions`, and the shares of nodes in such keyspaces where these change.
fn partition_notes(before: &Topology, next: &Topology, placement: &Placement) -> Vec<String> {
    let (old_placement, mut notes) = (Placement::new(before), Vec::new());
    for keyspace in &next.keyspaces {
        let (name, Some(count)) = (&keyspace.name, keyspace.own_partitions) else {
            continue;
        };
        let old = before.keyspace(keyspace.id);
        if old.is_none() {
            let limit = keyspace.capacity.map_or_else(String::new, |capacity| {
                let bytes = HumanBytes(capacity.bytes_max);
                format!(". Its limit is {bytes}, with {}", capacity.eviction)
            });
            notes.push(format!(
                "keyspace {name} has partitions = {count}, which can grow, but never fall{limit}"
            ));
        }
        let old = old.map_or_else(Vec::new, |old| spreads(before, &old_placement, old));
        let new = spreads(next, placement, keyspace).into_iter();
        notes.extend(new.filter(|it| !old.contains(it)).map(|it| {
            format!(
                "each node of {} stores {} of the {count} partitions of {name}, and leads {}",
                it.region, it.replicas, it.leaders
            )
        }));
    }
    notes
}

/// The average size of a replica, according to the nodes that answer.
async fn replica_bytes(client: &Client) -> Result<u64, Error> {
    let nodes = client.status().await?.nodes;
    let requests = nodes
        .iter()
        .map(async |node| client.at(&node.http).status().await);
    let (mut bytes, mut replicas) = (0, 0);
    for status in join_all(requests).await.into_iter().flatten() {
        bytes += status.counters.get("store_bytes").copied().unwrap_or(0);
        replicas += status.partitions;
    }
    Ok(bytes / replicas.max(1))
}

/// Asks the user at the terminal. Returns whether the answer is yes.
pub(in crate::cli) fn ask(out: &mut dyn Write, question: &str) -> Result<bool> {
    write!(out, "{question} [y/N] ")?;
    out.flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_names_the_options_of_a_cache() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("regions/one-region.toml");
        let text = std::fs::read_to_string(path).unwrap();
        let before = Topology::parse("f", &text).unwrap();
        let plan = |old: &str, new: &str| {
            let next = Topology::parse("f", &text.replace(old, new)).unwrap();
            let notes = partition_notes(&before, &next, &Placement::new(&next));
            [before.describe_change(&next), notes].concat().join("\n")
        };
        for (old, new, wanted) in [
            (
                "67108864",
                "1000000",
                "change keyspace cache: max_bytes 67108864 -> 1000000",
            ),
            (
                "allkeys-lru",
                "noeviction",
                "change keyspace cache: eviction allkeys-lru -> noeviction, causal false -> true",
            ),
            (
                "= true",
                "= false",
                "change keyspace cache: split_transactions true -> false",
            ),
            (
                ":7161",
                ":7000",
                "change node us-east-1: redis_cluster 127.0.0.1:7161 -> 127.0.0.1:7000",
            ),
            (
                "\"cache\"",
                "\"pages\"",
                "create keyspace pages\ndrop keyspace cache\n\
                 keyspace pages has partitions = 4, which can grow, but never fall. Its limit is 64.00 MiB, with allkeys-lru\n\
                 each node of us-east stores 4 of the 4 partitions of pages, and leads 1 to 2",
            ),
        ] {
            assert_eq!(plan(old, new), wanted);
        }
    }
}
