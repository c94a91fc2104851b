//! `sterna purge`: removes deleted data from the files of all nodes.

use std::io::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::HumanDuration;
use serde_json::json;
use sterna_client::Client;
use sterna_command::options::{NodeArgs, duration};
use sterna_command::{CommandError, Exit, Result};
use sterna_wire::purge::{CompletedPurge, PurgeProgress, PurgeStage, Purges};
use tokio::time::Instant;

use super::progress::Progress;
use super::time;
use crate::cli::waits;

const PATH: &str = "/v1/purges";
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// The command outlasts a restart of its node, if that takes no longer.
const SILENCE_MAX: Duration = Duration::from_mins(2);

/// Remove all that was deleted, overwritten or has expired from the files of all nodes.
///
/// A delete hides a value at once, but the value stays in the nodes' files for days or longer. When a purge has succeeded, no
/// file of any node has a name or value that was deleted, overwritten or had expired before the purge began. Only kept conflicts
/// and the streams of tables are exempt: `sterna erase` removes those, too.
///
/// Each node rewrites all its data, in small steps, while it serves clients. The purge says what it waits for. It goes on if you
/// stop this command, and after restarts. It also deletes the stores that nodes have set aside, and shortens the change feed: a
/// reader that is more than five seconds behind loses its position, and the next backup is a full one.
///
/// If a node is dead, the others purge without it, and the exit code is 1. Another purge begins when that node returns. Files that
/// others have put into a data directory stay, and the result names them.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna purge
  sterna purge --wait 10m
  sterna purge status
  sterna purge cancel

To purge regularly, set `purge_every_s` in the topology file.")]
pub(crate) struct PurgeArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(subcommand)]
    action: Option<PurgeAction>,
    /// Stop waiting after this time, with exit code 1. The purge goes on [default: wait until it ends]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    wait: Option<Duration>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand, Clone, Copy, Debug)]
enum PurgeAction {
    /// Show the last complete purge, and what the running one waits for
    Status,
    /// Stop the running purge. What it has removed stays removed. If another is due, it begins within an hour
    Cancel,
}

impl PurgeArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        let client = self.node.client()?;

        let purges: Purges = match self.action {
            Some(PurgeAction::Status) => client.get_json(PATH).await?.body,
            Some(PurgeAction::Cancel) => {
                let purges = client.delete_json(PATH).await?.body;
                writeln!(notes, "any purge that was running or waiting is cancelled")?;
                purges
            }
            None => {
                let done = purge(&client, self.wait, notes).await?;
                if self.json {
                    writeln!(out, "{}", json!(done))?;
                } else if done.is_complete() {
                    write_completed(out, "The purge is complete.", &done)?;
                } else {
                    write_completed(out, "The purge has ended without some nodes.", &done)?;
                }
                return Ok(Exit::success_if(done.is_complete()));
            }
        };

        if self.json {
            writeln!(out, "{}", json!(purges))?;
        } else {
            write_status(out, &purges)?;
        }
        Ok(Exit::Success)
    }
}

/// Asks for a purge, and waits until one that has begun since then has ended. It may have lacked nodes.
pub(super) async fn purge(
    client: &Client,
    wait: Option<Duration>,
    notes: &mut dyn Write,
) -> Result<CompletedPurge> {
    let mut purges: Purges = client.post_json(PATH, &json!({})).await?.body;
    let id = purges.last_id;

    let mut progress = Progress::new(notes);
    let (began, mut answered_at) = (Instant::now(), Instant::now());
    loop {
        let mut ended = purges.completed.iter().chain(&purges.partial);
        if let Some(done) = ended.find(|it| it.id >= id) {
            return Ok(done.clone());
        }
        let Some(running) = &purges.running else {
            return Err(CommandError::Negative("the purge was cancelled".to_owned()));
        };

        let mut text = waits::line(stage(&running.progress), &running.progress.waiting);
        if running.id < id {
            text = format!("an earlier purge must end first: {text}");
        }
        if wait.is_some_and(|it| began.elapsed() >= it) {
            return Err(CommandError::Negative(format!(
                "the purge is not complete yet, and goes on: {text}. See `sterna purge status`"
            )));
        }
        progress.show(running.progress.percent, text)?;

        tokio::time::sleep(POLL_PAUSE).await;
        match client.get_json::<Purges>(PATH).await {
            Ok(reply) => {
                answered_at = Instant::now();
                // The node's region may not have heard of the request yet.
                if reply.body.last_id >= id {
                    purges = reply.body;
                }
            }
            Err(error) if answered_at.elapsed() > SILENCE_MAX => {
                return Err(CommandError::Stopped(format!(
                    "cannot follow the purge, which goes on: {error}. Ask another node with `sterna purge status`"
                )));
            }
            Err(error) => tracing::debug!(%error, "cannot follow the purge now"),
        }
    }
}

fn stage(progress: &PurgeProgress) -> String {
    let (number, what) = match progress.stage {
        PurgeStage::State => (1, "letting go of deleted data"),
        PurgeStage::Logs => (2, "shortening the logs"),
        PurgeStage::Files => (3, "replacing the files"),
    };
    format!("stage {number} of 3, {what}, {} %", progress.percent)
}

fn write_status(out: &mut dyn Write, purges: &Purges) -> Result<()> {
    if let Some(running) = &purges.running {
        let began = time(running.began_ms);
        let stage = stage(&running.progress);
        let heading = format!("A purge has been running since {began}: {stage}.");
        writeln!(out, "{}", waits::list(heading, &running.progress.waiting))?;
    } else {
        writeln!(out, "No purge is running.")?;
    }

    if purges.queued.is_some() {
        writeln!(out, "Another one begins when it ends.")?;
    }
    if let Some(seconds) = purges.every_s {
        let every = HumanDuration(Duration::from_secs(seconds));
        writeln!(
            out,
            "A purge begins by itself {every} after the last complete one began."
        )?;
    }

    if let Some(partial) = &purges.partial {
        let heading = format!(
            "The last purge ended at {} without some nodes.",
            time(partial.ended_ms)
        );
        write_completed(out, &heading, partial)?;
    }

    let Some(last) = purges.completed.last() else {
        return Ok(writeln!(out, "No purge has been completed.")?);
    };
    let heading = format!("The last complete purge ended at {}.", time(last.ended_ms));
    write_completed(out, &heading, last)
}

fn write_completed(out: &mut dyn Write, heading: &str, purge: &CompletedPurge) -> Result<()> {
    writeln!(out, "{heading}")?;

    let files = if covers_all_files(purge) {
        "no file of"
    } else {
        "none of Sterna's own files on"
    };
    writeln!(
        out,
        "What was deleted, overwritten or had expired before {} is in {files} these nodes: {}.",
        time(purge.began_ms),
        purge.nodes.join(", ")
    )?;

    for sentence in remains(purge) {
        writeln!(out, "{sentence}")?;
    }

    if !purge.unchecked_nodes.is_empty() {
        let nodes = purge.unchecked_nodes.join(", ");
        writeln!(out, "Not checked: the disks of the removed nodes {nodes}.")?;
    }
    Ok(())
}

/// The files from which a purge has removed the data, for a receipt.
pub(super) fn scope(purge: &CompletedPurge) -> String {
    let files = if covers_all_files(purge) {
        "all files of"
    } else {
        "Sterna's own files on"
    };
    let purged = format!("{files} the nodes {}", purge.nodes.join(", "));

    if purge.is_complete() {
        return purged;
    }
    format!("{purged}, but NOT from {}", purge.missing_nodes.join(", "))
}

/// Whether it is known that the nodes which have purged have no foreign files.
fn covers_all_files(purge: &CompletedPurge) -> bool {
    let has_none = |node| {
        purge
            .foreign_files
            .get(node)
            .is_some_and(|it| it.count == 0)
    };
    purge.nodes.iter().all(has_none)
}

/// A sentence for each place on the cluster's nodes that the purge has not reached.
pub(super) fn remains(purge: &CompletedPurge) -> Vec<String> {
    let missing = purge.missing_nodes.iter().map(|node| {
        format!(
            "Not purged: node {node} was away, and has the data until the next purge is complete. That begins when the node \
             returns; see `sterna purge status`. If the node is gone for good, remove it and wipe its disk."
        )
    });
    let mut sentences = Vec::from_iter(missing);

    let with_files = purge.foreign_files.iter().filter(|(_, it)| it.count > 0);
    for (node, files) in with_files {
        // The paths are quoted as in JSON, so that none can pass for other text.
        let mut paths = Vec::from_iter(files.paths.iter().map(|it| json!(it).to_string()));
        let more = files.count.saturating_sub(paths.len());
        paths.extend((more > 0).then(|| format!("and {more} more")));

        sentences.push(format!(
            "Not purged: the data directory of node {node} has foreign files, which may have the data until you delete them: {}.",
            paths.join(", ")
        ));
    }

    let unsearched = purge
        .nodes
        .iter()
        .filter(|it| !purge.foreign_files.contains_key(*it));
    let unsearched = Vec::from_iter(unsearched.map(String::as_str));
    if !unsearched.is_empty() {
        sentences.push(format!(
            "Not checked: whether the data directories of {} have foreign files, because an earlier release took part.",
            unsearched.join(", ")
        ));
    }
    sentences
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn purge_with(missing: &[&str], foreign: &Value) -> CompletedPurge {
        let purge = json!({
            "id": 1, "began_ms": 1, "ended_ms": 2, "nodes": ["us-1"], "unchecked_nodes": [],
            "missing_nodes": missing, "foreign_files": foreign,
        });
        serde_json::from_value(purge).unwrap()
    }

    #[test]
    fn a_result_claims_all_files_only_of_nodes_that_have_purged_and_found_no_others() {
        let none = json!({"us-1": {"count": 0, "paths": []}});
        let clean = purge_with(&[], &none);
        assert_eq!(scope(&clean), "all files of the nodes us-1");
        assert_eq!(remains(&clean), [""; 0]);

        let some = json!({"us-1": {"count": 3, "paths": ["/data/old-\n"]}});
        for (purge, claim, rest) in [
            (
                purge_with(&["us-2"], &none),
                "us-1, but NOT from us-2",
                "node us-2 was away",
            ),
            (
                purge_with(&[], &some),
                "Sterna's own files on",
                r#""/data/old-\n", and 2 more."#,
            ),
            (
                purge_with(&[], &json!({})),
                "Sterna's own files on",
                "Not checked: whether",
            ),
        ] {
            assert!(scope(&purge).contains(claim), "{purge:?}");
            assert!(remains(&purge)[0].contains(rest), "{purge:?}");
        }
    }
}
