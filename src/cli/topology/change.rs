//! `sterna topology plan`, `apply` and the like: change the topology of a running cluster.

use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use serde_json::{Value, json};
use sterna_client::internal::JsonReply;
use sterna_client::{Client, Error};
use sterna_command::current_topology::{CurrentTopology, current, parse_stored, user};
use sterna_command::options::NodeArgs;
use sterna_command::table::write;
use sterna_command::text_file::read_text;
use sterna_command::{CommandError, Exit, Result};
use sterna_core::{Duration, Wall};
use sterna_placement::Topology;
use sterna_placement::migrate::lift_text;
use sterna_wire::Utc;
use tokio::time::Instant;

use super::force;
use super::lost::lost;
use super::outdated::{NEEDS_FOUNDED_MAX, with_epoch, with_founded};
use super::paused::paused_copies;
use super::plan::Plan;
use crate::cli::admin::unconfirmed::check_confinement;
use crate::cli::waits;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a waiting command asks whether copies are paused. The answer needs a report from each node.
const PAUSES_INTERVAL: Duration = Duration::from_secs(3);
/// How long to retry if the epoch has advanced but the topology is unchanged.
const RETRY_FOR: Duration = Duration::from_secs(10);

#[derive(Subcommand, Clone, Debug)]
pub(super) enum ChangeCommand {
    /// Print the topology of the running cluster as a file, to edit and apply
    #[command(
        after_help = "Example:\n  sterna topology get > topology.toml.new && mv topology.toml.new topology.toml"
    )]
    Get(NodeArgs),
    /// Show what would change if a file became the topology of the running cluster
    Plan(PlanArgs),
    /// Make a file the topology of the running cluster
    ///
    /// Clients can go on meanwhile. New nodes may be started before or after. Removed nodes must keep running until
    /// the change is complete; then they stop by themselves. The cluster completes it without this command, which only
    /// shows the progress.
    Apply(ApplyArgs),
    /// Show the topology of the running cluster, and whether data is still moving
    Status(ShowArgs),
    /// Go back to the topology before the last change, if that is not complete
    Abort(NodeArgs),
    /// Show the last changes
    History(ShowArgs),
    /// Show which changes may be missing if a region is lost for good
    Lost(LostArgs),
}

#[derive(Args, Clone, Debug)]
pub(super) struct ShowArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args, Clone, Debug)]
pub(super) struct PlanArgs {
    /// The new topology file
    file: PathBuf,
    #[command(flatten)]
    show: ShowArgs,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "Example:
  sterna topology get > topology.toml.new && mv topology.toml.new topology.toml      (then edit the file)
  sterna topology plan topology.toml
  sterna topology apply topology.toml")]
pub(super) struct ApplyArgs {
    /// The new topology file
    file: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
    /// The removed nodes and regions are lost for good: do not wait for those that are down. A region that has lost a majority hands
    /// over what it still can, and is then given up, too. Changes that no other region has received are lost. `sterna topology lost
    /// REGION` shows what may be missing. If the home region is lost, all others must answer. To end a removal that hangs, repeat it
    /// with this flag
    #[arg(long)]
    force: bool,
    /// Do not ask if the file undoes earlier changes, or if --force removes a region that is still connected. Without an answer to
    /// the latter question in 20 s, the command goes on
    #[arg(long, short)]
    yes: bool,
}

#[derive(Args, Clone, Debug)]
pub(super) struct LostArgs {
    /// The region that is lost
    region: String,
    #[command(flatten)]
    show: ShowArgs,
}

impl ChangeCommand {
    pub(super) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        match self {
            Self::Get(args) => {
                let now = current(&args.client()?).await?;
                let mut text = with_epoch(&lift_text(&now.text), now.epoch);
                if now.cluster_version <= NEEDS_FOUNDED_MAX {
                    text = with_founded(&text);
                }
                write!(out, "{text}")?;
                Ok(Exit::Success)
            }
            Self::Plan(args) => {
                let client = args.show.node.client()?;
                let (now, text) = (current(&client).await?, read_text(&args.file)?);
                let plan = Plan::new(&client, &now, &args.file, &text).await?;
                if args.show.json {
                    writeln!(out, "{}", json!(plan))?;
                } else {
                    plan.print(out)?;
                }
                Ok(Exit::Success)
            }
            // The region of the node may become the home.
            Self::Apply(args) if args.force => {
                apply(&args.node.regional_client()?, args, out).await
            }
            Self::Apply(args) => apply(&args.node.client()?, args, out).await,
            Self::Status(args) => status(&args.node.client()?, args.json, out).await,
            Self::Abort(args) => {
                let client = args.client()?;
                let now = current(&client).await?;
                if let Some(growth) = &now.growth {
                    return Err(CommandError::usage(format!(
                        "to abort a growth, type `sterna keyspace grow {} --abort`",
                        growth.keyspace
                    )));
                }
                let Some(before) = now.last_complete.clone() else {
                    return Err(CommandError::Negative(
                        "the last change is complete: apply the old file to undo it".to_owned(),
                    ));
                };
                // An earlier `abort` may have been interrupted.
                if before == now.text {
                    let pending = PendingChange::new(&now, &before)?;
                    return wait(&client, &pending, out).await;
                }
                if now.unfinished > 1 {
                    return Err(CommandError::Negative(format!(
                        "the last {} changes are not complete, and `abort` would undo them all: see `sterna topology history`, and \
                         apply the file that you want",
                        now.unfinished
                    )));
                }
                let changed = change(&client, &now, &before, false).await?;
                let pending = PendingChange::new(&changed, &now.text)?;
                wait(&client, &pending, out).await
            }
            Self::History(args) => {
                let history = current(&args.node.client()?).await?.history;
                if args.json {
                    writeln!(out, "{}", json!(history))?;
                    return Ok(Exit::Success);
                }
                let rows = history.into_iter().map(|entry| {
                    let at = Utc(Wall(entry.at_ms * 1_000)).to_string();
                    vec![
                        entry.epoch.to_string(),
                        at,
                        entry.by,
                        entry.changes.join(", "),
                    ]
                });
                write(out, &[">change", "at", "by", "what"], rows)?;
                Ok(Exit::Success)
            }
            Self::Lost(LostArgs { region, show }) => {
                lost(&show.node.client()?, region, show.json, out).await
            }
        }
    }
}

/// Changes the topology, unless somebody has changed it since `now`.
async fn change(
    client: &Client,
    now: &CurrentTopology,
    text: &str,
    is_forced: bool,
) -> Result<CurrentTopology, Error> {
    let mut epoch = now.epoch;
    let until = Instant::now() + RETRY_FOR;
    loop {
        let body = json!({ "epoch": epoch, "text": text, "by": user(), "force": is_forced });
        let reply: Result<JsonReply<CurrentTopology>, Error> =
            client.post_json("/v1/topology", &body).await;
        match reply {
            // Perhaps the last change was completed meanwhile, or a token was created.
            Err(error) if error.is_code("topology_changed") && Instant::now() < until => {
                tokio::time::sleep(POLL_INTERVAL).await;
                let latest = current(client).await?;
                if latest.text != now.text {
                    return Err(error);
                }
                epoch = latest.epoch;
            }
            reply => {
                let changed = reply?.body;
                let [before, after] = [&now.text, &changed.text].map(|text| {
                    let topology = parse_stored(text);
                    topology.map(|it| it.keyspaces).unwrap_or_default()
                });
                let created = after
                    .iter()
                    .filter(|it| before.iter().all(|old| old.id != it.id));
                for new in created.filter(|it| it.generation > Some(epoch)) {
                    tracing::warn!(
                        "keyspace {} begins empty: it was dropped too long ago to get its data back",
                        new.name
                    );
                }
                return Ok(changed);
            }
        }
    }
}

async fn apply(client: &Client, args: &ApplyArgs, out: &mut dyn Write) -> Result<Exit> {
    let text = read_text(&args.file)?;

    // A node that is given up stops at once, and could not show the progress.
    let client = &if args.force {
        let next = Topology::parse(&args.file.display().to_string(), &text)?;
        remaining_node(client, &next).await?
    } else {
        client.clone()
    };

    let now = current(client).await?;
    let plan = Plan::new(client, &now, &args.file, &text).await?;
    // Files may also differ in comments.
    if plan.is_empty() {
        if now.text != text {
            plan.print(out)?;
        }
        if args.force && now.unfinished > 0 {
            // Declare the leaving nodes lost. If all of them can still hand over their data, the cluster refuses, and waits for them.
            let body = json!({ "epoch": now.epoch, "by": user(), "force": true });
            if let Err(error) = client.post_json::<Value>("/v1/topology", &body).await
                && !error.is_code("topology_changed")
            {
                return Err(error.into());
            }
        }
        let before = now.last_complete.as_ref().unwrap_or(&now.text);
        let pending = PendingChange::new(&now, before)?;
        return wait_for_apply(client, args, now.epoch, &pending, out).await;
    }
    plan.print(out)?;
    if args.force && plan.drops_unseen {
        return Err(CommandError::usage(
            "nothing was changed: the file is older than the cluster's topology, and lacks a keyspace. Type `sterna topology get` again, \
             and remove what is lost from that file",
        ));
    }
    if args.force {
        let before = parse_stored(&now.text)?;
        let next = Topology::parse("the new topology", &plan.text)?;
        force::confirm(client, &before, &next, args.yes, out).await?;
    }
    if !args.yes {
        plan.confirm(out)?;
    }
    let changed = change(client, &now, &plan.text, args.force).await?;
    check_confinement(&now, &changed, None)?;

    let pending = PendingChange::new(&changed, &now.text)?;
    wait_for_apply(client, args, now.epoch, &pending, out).await
}

/// Like [`wait`], but says what `--force` does with running nodes. `epoch` is that of the cluster before the command.
async fn wait_for_apply(
    client: &Client,
    args: &ApplyArgs,
    epoch: u64,
    pending: &PendingChange,
    out: &mut dyn Write,
) -> Result<Exit> {
    if !args.force {
        return wait(client, pending, out).await;
    }

    writeln!(
        out,
        "If removed nodes still run, they hand over their data first. If that never ends, stop them, and repeat this command"
    )?;

    let exit = wait(client, pending, out).await?;
    force::report_given_up(&current(client).await?, epoch, out)?;
    Ok(exit)
}

/// The change that a command waits for.
pub(super) struct PendingChange {
    epoch: u64,
    pub(super) topology: Topology,
    pub(super) changes: Vec<String>,
}

impl PendingChange {
    /// The change that has led from the text `before` to `after`.
    pub(super) fn new(after: &CurrentTopology, before: &str) -> Result<Self> {
        let before = parse_stored(before)?.at_version(after.cluster_version);
        let topology = parse_stored(&after.text)?.at_version(after.cluster_version);
        Ok(Self {
            epoch: after.epoch,
            changes: before.describe_change(&topology),
            topology,
        })
    }

    /// Fails if somebody has undone the change, or a part of it.
    fn check(&self, now: &CurrentTopology) -> Result<()> {
        let present = parse_stored(&now.text)?.at_version(now.cluster_version);
        let missing = present.describe_change(&self.topology);
        let is_mine = |line: &&String| self.changes.contains(line);
        let Some(line) = missing
            .iter()
            .find(is_mine)
            .filter(|_| now.epoch > self.epoch)
        else {
            return Ok(());
        };
        let later = now.history.iter().filter(|entry| entry.epoch > self.epoch);
        let others: Vec<String> = later
            .map(|entry| format!("{} (change {})", entry.by, entry.epoch))
            .collect();
        Err(CommandError::Negative(format!(
            "change {} is no longer in effect: somebody has undone `{line}`. Later changes are by {}: see `sterna topology history`",
            self.epoch,
            others.join(", ")
        )))
    }
}

/// A client of a node that stays in the cluster: the endpoint if it stays, otherwise the first that answers.
async fn remaining_node(client: &Client, next: &Topology) -> Result<Client> {
    let status = client.status().await?;
    if next.node_named(&status.node).is_none() {
        for node in status
            .nodes
            .iter()
            .filter(|node| next.node_named(&node.node).is_some())
        {
            let other = client.at(&node.http);
            if other.status().await.is_ok() {
                return Ok(other);
            }
        }
    }
    Ok(client.clone())
}

/// Waits until a change is complete. The cluster completes it by itself.
async fn wait(client: &Client, pending: &PendingChange, out: &mut dyn Write) -> Result<Exit> {
    wait_until(
        &remaining_node(client, &pending.topology).await?,
        pending,
        async |_| Ok(false),
        out,
    )
    .await?;
    writeln!(out, "done")?;
    Ok(Exit::Success)
}

/// Shows the progress of a change until it is complete, or `is_enough` says so.
pub(super) async fn wait_until(
    client: &Client,
    pending: &PendingChange,
    mut is_enough: impl AsyncFnMut(&CurrentTopology) -> Result<bool>,
    out: &mut dyn Write,
) -> Result<()> {
    let bar = ProgressBar::new_spinner();
    let mut last_text = String::new();
    let mut paused = Vec::new();
    let mut paused_at = Instant::now();
    loop {
        let now = current(client).await.map_err(|error| {
            CommandError::Stopped(format!(
                "change {} is stored, and goes on without this command: follow it with `sterna topology status`. {error}",
                pending.epoch
            ))
        })?;
        pending.check(&now)?;
        if now.epoch >= pending.epoch && (is_enough(&now).await? || now.unfinished == 0) {
            if now.epoch > pending.epoch {
                await_all_nodes(client, &now).await;
            }
            break;
        }

        if paused_at.elapsed() >= PAUSES_INTERVAL {
            paused = paused_copies(client).await;
            paused_at = Instant::now();
        }

        let text = [&[waits::line(stage(&now), &waits::of(&now))][..], &paused]
            .concat()
            .join("\n");
        if bar.is_hidden() && text != last_text {
            writeln!(out, "{text}")?;
            out.flush()?;
        }
        bar.set_message(text.clone());
        bar.tick();
        last_text = text;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bar.finish_and_clear();
    Ok(())
}

/// Waits until all reachable nodes know that the cluster has completed a change.
///
/// Completing it once more has no effect, but like every change it is answered only when those nodes have the topology.
pub(super) async fn await_all_nodes(client: &Client, now: &CurrentTopology) {
    if now.unfinished > 0 {
        return;
    }
    let body = json!({ "epoch": now.epoch, "by": user() });
    if let Err(error) = client.post_json::<Value>("/v1/topology", &body).await {
        tracing::debug!(%error, "the change is complete, but some nodes may not know that yet");
    }
}

fn stage(now: &CurrentTopology) -> String {
    format!("change {}: in progress", now.epoch)
}

async fn status(client: &Client, is_json: bool, out: &mut dyn Write) -> Result<Exit> {
    let now = current(client).await?;
    let is_complete = now.unfinished == 0 && now.growth.is_none();
    if is_json {
        let status = json!({
            "change": now.epoch,
            "home": now.home,
            "complete": is_complete,
            "moving": now.unsettled.values().sum::<usize>(),
            "unsettled": now.unsettled,
            "waiting_for": now.waiting_for,
            "waits": now.waits,
            "growth": now.growth,
        });
        writeln!(out, "{status}")?;
        return Ok(Exit::success_if(is_complete));
    }
    writeln!(out, "region {} decides about changes", now.home)?;
    if let Some(growth) = &now.growth {
        writeln!(
            out,
            "keyspace {} grows to {} partitions: {}",
            growth.keyspace,
            growth.partitions,
            waits::list(super::grow::stage(growth), &waits::of(&now))
        )?;
    } else if is_complete {
        writeln!(
            out,
            "change {}: complete, all data is where it belongs",
            now.epoch
        )?;
    } else {
        writeln!(out, "{}", waits::list(stage(&now), &waits::of(&now)))?;
        for line in paused_copies(client).await {
            writeln!(out, "{line}")?;
        }
        writeln!(
            out,
            "The cluster completes it by itself. `sterna topology abort` goes back to the topology before. If nodes that leave are \
             lost for good, run `sterna topology apply FILE --force`"
        )?;
    }
    Ok(Exit::success_if(is_complete))
}
