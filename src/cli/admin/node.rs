//! `sterna node`: which nodes are down or out, whether one may stop, and holds for planned work.

use std::collections::BTreeSet;
use std::io::Write;

use clap::{Args, Subcommand};
use indicatif::{HumanDuration, ProgressBar};
use serde_json::{Value, json};
use sterna_client::internal::segment;
use sterna_client::{Client, Error};
use sterna_command::options::{NodeArgs, duration};
use sterna_command::table::write;
use sterna_command::{CommandError, Exit, Result};
use sterna_core::Duration;
use sterna_server::console::{NodeHealth, NodeList, Spares};
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// See which nodes are down, ask whether one may stop, or hold one in place.
///
/// A node is down while its region does not hear it. After ten minutes, or `out_after_s` of the topology file, it is out: other nodes
/// get its replicas. When it returns, it comes back in by itself. See docs/healing.md.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  sterna node list
  sterna node may-stop us-east-2 --wait 15m && ssh us-east-2 sudo systemctl restart sterna
  sterna node hold us-east-2 --for 2h      before work that takes longer than out_after_s
  sterna node release us-east-2")]
pub(crate) struct NodeCommandArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand, Clone, Debug)]
enum Action {
    /// Show all nodes, the spare replicas, and what the cluster does about nodes that are down
    List,
    /// Say whether all partitions go on without a node; exit code 1 if not
    ///
    /// Their other replicas must work, reach each other, and have disk space. The answer reserves nothing: ask right before you stop the
    /// node, and stop one node at a time. Stop hooks that may run at the same time ask `GET /stopz`, which lets them take turns.
    MayStop(MayStopArgs),
    /// Keep a node's replicas where they are for a time, even if it is down
    ///
    /// A node that is out stays out. A later hold replaces an earlier one.
    Hold {
        /// The node's name
        name: String,
        /// How long, such as 30m or 2h; at most 7d
        #[arg(long = "for", value_parser = duration, value_name = "TIME")]
        time: Duration,
    },
    /// End a node's hold, and forget how often it has failed
    Release {
        /// The node's name
        name: String,
    },
}

#[derive(Args, Clone, Debug)]
struct MayStopArgs {
    /// The node's name
    name: String,
    /// Wait up to this time until it may stop, such as 30s or 15m
    #[arg(long, value_parser = duration, value_name = "TIME")]
    wait: Option<Duration>,
    /// Do not count partitions with fewer than three replicas. They are unavailable while one of their nodes is stopped
    #[arg(long)]
    ignore_unreplicated: bool,
}

impl NodeCommandArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let client = self.node.client()?;
        match &self.action {
            Action::List => {
                let list = read_list(&client).await?;
                if self.json {
                    writeln!(out, "{}", json!(list))?;
                } else {
                    print_list(out, &list)?;
                }
                Ok(Exit::Success)
            }
            Action::MayStop(args) => self.may_stop(&client, args, out).await,
            Action::Hold { name, time } => {
                let body = json!({ "for_s": time.as_secs() });
                client.post_json::<Value>(&hold_path(name), &body).await?;

                let text = format!("{name} is held in place for {}", HumanDuration(*time));
                self.print_change(out, name, Some(time.as_secs()), &text)
            }
            Action::Release { name } => {
                client.delete_json::<Value>(&hold_path(name)).await?;

                let text = format!(
                    "{name} is released: it has no hold now, and its earlier failures no longer count"
                );
                self.print_change(out, name, None, &text)
            }
        }
    }

    async fn may_stop(
        &self,
        client: &Client,
        args: &MayStopArgs,
        out: &mut dyn Write,
    ) -> Result<Exit> {
        let (node, causes) = await_stoppable(client, args, out, self.json).await?;
        let may_stop =
            node.may_stop || args.ignore_unreplicated && node.may_stop_but_for_unreplicated;

        let (name, why) = (&node.name, node.why_not.as_deref().unwrap_or_default());
        if self.json {
            let reply = json!({ "node": name, "may_stop": may_stop, "why_not": node.why_not });
            writeln!(out, "{reply}")?;
        } else if node.may_stop {
            writeln!(out, "{name} may stop")?;
        } else if may_stop {
            writeln!(out, "{name} may stop, as you allow an outage. {why}")?;
        } else if node.may_stop_but_for_unreplicated {
            writeln!(out, "{name} may not stop. {why}")?;
            writeln!(out, "To accept that outage, add --ignore-unreplicated")?;
        } else {
            writeln!(out, "{name} may not stop. {why}")?;
            for line in causes.iter().filter_map(outlook_line) {
                writeln!(out, "{line}")?;
            }
            writeln!(
                out,
                "`sterna node list` shows what the cluster does about it"
            )?;
        }
        Ok(Exit::success_if(may_stop))
    }

    fn print_change(
        &self,
        out: &mut dyn Write,
        name: &str,
        held_for_s: Option<u64>,
        text: &str,
    ) -> Result<Exit> {
        if self.json {
            writeln!(out, "{}", json!({ "node": name, "held_for_s": held_for_s }))?;
        } else {
            writeln!(out, "{text}")?;
        }
        Ok(Exit::Success)
    }
}

/// The state of a node and of those that it waits for, as soon as more waiting cannot make it stoppable, or the time is over.
async fn await_stoppable(
    client: &Client,
    args: &MayStopArgs,
    out: &mut dyn Write,
    is_quiet: bool,
) -> Result<(NodeHealth, Vec<NodeHealth>)> {
    let began = Instant::now();
    let bar = ProgressBar::new_spinner();
    let mut progress = WaitLog::default();
    loop {
        let is_over = began.elapsed() >= args.wait.unwrap_or_default();
        let list = match read_list(client).await {
            Ok(list) => list,
            // In a rolling restart, the node that is asked may be the one that was restarted last.
            Err(CommandError::Client(
                error @ (Error::Refused { .. } | Error::Unreachable { .. }),
            )) if !is_over => {
                bar.set_message(error.to_string());
                sleep(POLL_INTERVAL).await;
                continue;
            }
            Err(error) => return Err(error),
        };

        let (mut named, mut causes): (Vec<_>, Vec<_>) =
            list.nodes.into_iter().partition(|it| it.name == args.name);
        let Some(node) = named.pop() else {
            return Err(CommandError::usage(format!(
                "there is no node `{}`: see `sterna node list`",
                args.name.escape_debug()
            )));
        };
        causes.retain(|it| node.waits_for.contains(&it.name));

        if node.may_stop_but_for_unreplicated || is_over {
            bar.finish_and_clear();
            return Ok((node, causes));
        }

        if bar.is_hidden() && !is_quiet {
            for line in progress.new_lines(&node, &causes) {
                writeln!(out, "{line}")?;
            }
            out.flush()?;
        }

        // A terminal shows the whole state in place.
        bar.set_message(WaitLog::default().new_lines(&node, &causes).join("\n"));
        sleep(POLL_INTERVAL).await;
    }
}

/// What a wait has printed. The times in its lines change each second, which must not fill a log.
#[derive(Default)]
struct WaitLog {
    has_said_why: bool,
    /// The nodes whose outlook was printed, and whether they were out then.
    outlooks: BTreeSet<(String, bool)>,
}

impl WaitLog {
    fn new_lines(&mut self, node: &NodeHealth, causes: &[NodeHealth]) -> Vec<String> {
        let mut lines = Vec::new();
        if !std::mem::replace(&mut self.has_said_why, true) {
            let why = node.why_not.as_deref().unwrap_or_default();
            lines.push(format!("waiting. {why}"));
        }

        for cause in causes {
            if let Some(line) = outlook_line(cause)
                && self.outlooks.insert((cause.name.clone(), cause.out))
            {
                lines.push(line);
            }
        }
        lines
    }
}

async fn read_list(client: &Client) -> Result<NodeList> {
    Ok(client.get_json("/v1/nodes").await?.body)
}

fn hold_path(name: &str) -> String {
    format!("/v1/nodes/{}/hold", segment(name.as_bytes()))
}

fn print_list(out: &mut dyn Write, list: &NodeList) -> Result<()> {
    let rows = list.nodes.iter().map(|node| {
        vec![
            node.name.clone(),
            node.region.clone(),
            node.zone.clone(),
            state(node),
            node.replicas.to_string(),
            if node.may_stop { "yes" } else { "no" }.to_owned(),
        ]
    });
    let columns = ["node", "region", "zone", "state", ">replicas", "may stop"];
    write(out, &columns, rows)?;

    writeln!(out)?;
    let columns = [
        "region",
        "keyspace",
        ">spare replicas",
        ">partitions that lack one",
    ];
    write(out, &columns, list.spares.iter().map(spares_row))?;

    writeln!(out)?;
    for warning in &list.warnings {
        writeln!(out, "warning: {warning}")?;
    }
    for line in list.nodes.iter().filter_map(outlook_line) {
        writeln!(out, "{line}")?;
    }
    match list.out_after_s.map(Duration::from_secs) {
        Some(wait) => writeln!(
            out,
            "a node goes out when it has been down for {}",
            HumanDuration(wait)
        )?,
        None => writeln!(out, "self-healing is off, so no node goes out")?,
    }
    Ok(())
}

fn state(node: &NodeHealth) -> String {
    let seconds = |it: u64| HumanDuration(Duration::from_secs(it));
    let mut parts = vec![match node.down_for_s {
        // All that saw it fail may have been restarted since.
        Some(down_for) if node.out => format!("down for at least {}", seconds(down_for)),
        Some(down_for) => format!("down for {}", seconds(down_for)),
        None if node.up => "up".to_owned(),
        None => "no answer".to_owned(),
    }];

    parts.extend(node.out.then(|| "out".to_owned()));
    parts.extend(
        node.held_for_s
            .map(|it| format!("held for {}", seconds(it))),
    );
    parts.join(", ")
}

fn spares_row(spares: &Spares) -> Vec<String> {
    let spare = match spares.spare {
        ..0 => "no majority".to_owned(),
        spare => spare.to_string(),
    };
    vec![
        spares.region.clone(),
        spares.keyspace.clone(),
        spare,
        format!("{} of {}", spares.lacking, spares.partitions),
    ]
}

/// Says what the cluster does about a node that is out, or that its region takes for down.
pub(super) fn outlook_line(node: &NodeHealth) -> Option<String> {
    let outlook = node.outlook.as_ref()?;
    let is_affected = node.out || node.down_for_s.is_some();
    is_affected.then(|| format!("{} ({}): {outlook}", node.name, state(node)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(down_for_s: Option<u64>, is_out: bool) -> NodeHealth {
        let fields = json!({
            "name": "a", "region": "eu", "zone": "z", "up": false, "out": is_out, "down_for_s": down_for_s, "replicas": 0,
            "outlook": "Soon.", "may_stop": false, "may_stop_but_for_unreplicated": false, "why_not": "Why.", "waits_for": [],
        });
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn a_wait_says_once_that_its_cause_is_down_and_once_that_it_is_out() {
        let mut log = WaitLog::default();
        for (down_for_s, is_out, wanted) in [
            (None, false, "waiting. Why."),
            (Some(5), false, "a (down for 5 seconds): Soon."),
            (Some(6), false, ""),
            (
                Some(10),
                true,
                "a (down for at least 10 seconds, out): Soon.",
            ),
            (Some(11), true, ""),
        ] {
            let cause = health(down_for_s, is_out);
            let lines = log.new_lines(&health(None, false), &[cause]);
            assert_eq!(lines.join("\n"), wanted);
        }
    }

    #[test]
    fn the_list_warns_of_silent_regions() {
        let list = json!({ "nodes": [], "spares": [], "warnings": ["No region."] });
        let mut out = Vec::new();
        print_list(&mut out, &serde_json::from_value(list).unwrap()).unwrap();
        assert!(
            String::from_utf8(out)
                .unwrap()
                .contains("\nwarning: No region.\n")
        );
    }
}
