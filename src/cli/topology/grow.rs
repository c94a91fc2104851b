//! `sterna keyspace grow`: says what will change, starts the growth, and shows its progress.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write};

use clap::Args;
use indicatif::{DecimalBytes, ProgressBar, ProgressStyle};
use serde_json::json;
use sterna_client::Client;
use sterna_command::current_topology::{CurrentTopology, current, parse_stored};
use sterna_command::{CommandError, Exit, Result};
use sterna_placement::{Keyspace, MergePolicy};
use sterna_wire::json::{GrowthPlan, GrowthState};

use super::change::{POLL_INTERVAL, await_all_nodes};
use super::keyspace::{causal_scope, path, post};
use super::plan::ask;
use crate::cli::waits;

#[derive(Args, Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub(super) struct GrowArgs {
    /// Its name
    name: String,
    /// The new number: a power of two. It can never fall [default: enough for the nodes of its largest region]
    #[arg(long, value_name = "N")]
    partitions: Option<u16>,
    /// Only say what would change
    #[arg(long)]
    dry_run: bool,
    /// Do not ask. Scripts need this
    #[arg(long, short)]
    yes: bool,
    /// Stop a growth before its switch. The keyspace stays as it was
    #[arg(long, conflicts_with_all = ["partitions", "dry_run"])]
    abort: bool,
}

impl GrowArgs {
    pub(super) async fn run(
        &self,
        client: &Client,
        mut now: CurrentTopology,
        out: &mut dyn Write,
    ) -> Result<Exit> {
        let (name, path) = (&self.name, path(&self.name) + "/growth");
        if self.abort {
            client.delete_json::<CurrentTopology>(&path).await?;
            writeln!(
                out,
                "aborted: keyspace {name} stays as it was. The copy is deleted, after an hour if a switch was tried"
            )?;
            return Ok(Exit::Success);
        }

        let (keyspace, count) = self.keyspace(&now)?;
        let partitions = self.wanted_partitions(&now, &keyspace)?;
        if self.partitions.is_none() && partitions <= count {
            writeln!(
                out,
                "nothing to change: keyspace {name} has {count} partitions, which is enough for its nodes. For more, add --partitions"
            )?;
            return Ok(Exit::Success);
        }
        if count == partitions {
            writeln!(out, "nothing to change")?;
            return Ok(Exit::Success);
        }
        if self.growth(&now, partitions).is_none() || self.dry_run {
            let plan: GrowthPlan = post(
                client,
                &path,
                json!({ "partitions": partitions, "dry_run": true }),
            )
            .await?;
            writeln!(
                out,
                "grow keyspace {name} from {count} to {partitions} partitions"
            )?;
            for note in notes(&plan, &keyspace, count, partitions) {
                writeln!(out, "note: {note}")?;
            }
            if let Some(warning) = cross_slot_warning(&plan.cross_slot_commands) {
                writeln!(out, "WARNING: {warning}")?;
            }
            if self.dry_run {
                return Ok(Exit::Success);
            }
            if !self.yes && !io::stdin().is_terminal() {
                return Err(CommandError::usage(
                    "nothing was changed: to grow a keyspace without a terminal, add --yes",
                ));
            }
            if !self.yes && !ask(out, "Go on?")? {
                return Err(CommandError::Negative("nothing was changed".to_owned()));
            }
            now = post(client, &path, json!({ "partitions": partitions })).await?;
        }
        writeln!(
            out,
            "if you stop this command, the cluster goes on without it. Repeat it to see the progress; `sterna keyspace grow {name} --abort` cancels"
        )?;
        let end = self.follow(client, now, partitions, out).await?;
        if self.keyspace(&end)?.1 < partitions {
            let mut changes = end.history.iter().flat_map(|it| &it.changes);
            let why = changes
                .rfind(|it| it.contains(&format!("keyspace {name}")))
                .and_then(|it| it.split_once(": "));
            return Err(CommandError::Negative(format!(
                "the growth was aborted: {}",
                why.map_or("see `sterna topology history`", |it| it.1)
            )));
        }
        writeln!(
            out,
            "done. Replace the topology file of each node with the output of `sterna topology get`. No restart is needed"
        )?;
        Ok(Exit::Success)
    }

    /// The keyspace, and its number of partitions.
    fn keyspace(&self, now: &CurrentTopology) -> Result<(Keyspace, u16)> {
        let topology = parse_stored(&now.text)?;
        let found = topology
            .keyspace_named(&self.name)
            .map(|it| (it.clone(), it.partition_count(topology.partitions)));
        found.ok_or_else(|| {
            CommandError::usage(format!(
                "keyspace `{}` does not exist: see `sterna keyspace list`",
                self.name
            ))
        })
    }

    /// The number that the user has given, or else that of the keyspace's running growth, or else the advised one.
    fn wanted_partitions(&self, now: &CurrentTopology, keyspace: &Keyspace) -> Result<u16> {
        let running = now.growth.as_ref().filter(|it| it.keyspace == self.name);
        if let Some(partitions) = self.partitions.or(running.map(|it| it.partitions)) {
            return Ok(partitions);
        }

        let topology = parse_stored(&now.text)?;
        Ok(topology.advised_partitions(keyspace))
    }

    /// The growth that is under way, if it is the one that this command asks for.
    fn growth<'a>(&self, now: &'a CurrentTopology, partitions: u16) -> Option<&'a GrowthState> {
        now.growth
            .as_ref()
            .filter(|it| it.keyspace == self.name && it.partitions == partitions)
    }

    /// Shows the progress. Returns the topology after the growth.
    async fn follow(
        &self,
        client: &Client,
        mut now: CurrentTopology,
        partitions: u16,
        out: &mut dyn Write,
    ) -> Result<CurrentTopology> {
        let style = ProgressStyle::with_template("{bar:30} {msg}")
            .unwrap_or_else(|_| ProgressStyle::default_bar());
        let bar = ProgressBar::new(100).with_style(style);
        while let Some(growth) = self.growth(&now, partitions) {
            let text = waits::line(stage(growth), &waits::of(&now));
            if bar.is_hidden() && text != bar.message() {
                writeln!(out, "{text}")?;
                out.flush()?;
            }
            bar.set_position(growth.percent.unwrap_or(bar.position()));
            bar.set_message(text);
            tokio::time::sleep(POLL_INTERVAL).await;
            now = std::cmp::max_by_key(now, current(client).await?, |it| it.epoch);
        }
        await_all_nodes(client, &now).await;
        bar.finish_and_clear();
        Ok(now)
    }
}

/// What a growth is doing.
pub(super) fn stage(growth: &GrowthState) -> String {
    match growth.percent {
        _ if growth.is_closed => "switching, clients wait".to_owned(),
        _ if growth.closings > 0 => format!(
            "attempt {} to switch took too long; regions that reach the home region serve clients again",
            growth.closings
        ),
        None => "waiting for a report from the new partitions".to_owned(),
        Some(100) => "copying the latest changes".to_owned(),
        Some(percent) => format!("copied {percent} %"),
    }
}

/// What a growth changes for a keyspace that has `count` partitions.
fn notes(plan: &GrowthPlan, keyspace: &Keyspace, count: u16, new_count: u16) -> Vec<String> {
    let size = plan.bytes.filter(|it| *it > 0).map(|it| {
        format!(
            ": its keys and values have {}, without indexes",
            DecimalBytes(it)
        )
    });
    let mut notes = vec![
        "after the copy, reads and writes wait for the switch: a few seconds, or until a region that is cut off just then returns. The switch cannot be undone".to_owned(),
        format!("until an hour after the switch, the keyspace takes twice its disk space{}", size.unwrap_or_default()),
        "positions in the change feed become invalid: the next backup copies the whole keyspace, and `backup --follow` has a gap".to_owned(),
    ];
    notes.extend(program_notes(keyspace, count, new_count));

    if keyspace.merge == MergePolicy::Redis && count == 1 {
        if plan.cross_slot_commands.is_empty() {
            notes.push("by the keys that they name, no commands of the last hour would have failed with CROSSSLOT. Scripts may use other keys".to_owned());
        }
        notes.extend(
            plan.silent_nodes
                .iter()
                .map(|node| format!("{node} has not reported its commands")),
        );
    }
    notes
}

/// Names the recent commands that several partitions would refuse, if there are any.
pub(super) fn cross_slot_warning(commands: &BTreeSet<String>) -> Option<String> {
    let names = Vec::from_iter(commands.iter().map(String::as_str)).join(", ");
    (!commands.is_empty()).then(|| {
        format!("these commands of the last hour would have failed with CROSSSLOT: {names}")
    })
}

/// What the programs that use a keyspace notice after its growth from `count` partitions.
pub(super) fn program_notes(keyspace: &Keyspace, count: u16, new_count: u16) -> Vec<String> {
    let mut notes = Vec::new();
    notes.push(if keyspace.merge == MergePolicy::Tables {
        format!("tokens stay valid. Transactions will lock their items, so programs must retry after TransactionConflict. A query on a global index asks all {new_count} partitions: see docs/sizing.md")
    } else {
        "tokens and sessions stay valid. ETags change, and HTTP clients must begin their listings again".to_owned()
    });
    if keyspace.merge == MergePolicy::Tables && new_count > 64 {
        notes.push("for tables, more than 64 partitions are rarely worth that".to_owned());
    }
    if keyspace.is_causal() && keyspace.regions.len() > 2 {
        notes.push(causal_scope(keyspace, new_count));
    }
    if let Some(capacity) = keyspace.capacity {
        let share = DecimalBytes(capacity.bytes_max / u64::from(new_count));
        notes.push(format!("each partition gets {share} of the size limit, and no key or {{tag}} can have more. A cache needs about 10 MB"));
    }
    if keyspace.merge == MergePolicy::Redis && count == 1 {
        notes.push("the keys of a transaction, a script, or a command such as RENAME will need a common {tag}. That breaks most job queues: see docs/partitions.md".to_owned());
    }
    notes
}
