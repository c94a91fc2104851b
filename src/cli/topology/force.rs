//! `sterna topology apply --force` is meant for lost regions. This warns of those that may still be there, and asks at a terminal.
//! Afterwards, it names the running nodes that were given up.

use std::io::{self, IsTerminal as _, Write};

use sterna_client::Client;
use sterna_command::current_topology::CurrentTopology;
use sterna_command::{CommandError, Result};
use sterna_core::Duration;
use sterna_placement::{ChangeEntry, Region, Topology};
use sterna_wire::status::FullStatus;
use tokio::time::{sleep, timeout};

/// A script may have a terminal, too, and a region that has just died is still connected. So the question must not wait for ever.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the terminal is checked for an answer.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Warns of the regions that `next` removes although nodes of them are connected. Fails if the user then says no.
pub(super) async fn confirm(
    client: &Client,
    before: &Topology,
    next: &Topology,
    has_said_yes: bool,
    out: &mut dyn Write,
) -> Result<()> {
    let status: FullStatus = client.get_json("/v1/status").await?.body;
    let regions = before.regions.iter();
    let removed = regions.filter(|region| next.region(region.id).is_none());

    let mut must_ask = false;
    for region in removed {
        if let Some(signs) = signs_of_life(region, &status) {
            let losses = losses(region, before, next);
            writeln!(out, "warning: {signs}. {losses}")?;
            must_ask = !has_said_yes && io::stdin().is_terminal();
        }
    }

    if must_ask && !ask_to_go_on(out).await? {
        return Err(CommandError::Negative(
            "nothing was changed: `sterna status` shows which region is lost".to_owned(),
        ));
    }
    Ok(())
}

/// Names the running nodes that were given up after the change `epoch`, because their disks may have the only copy of some writes.
pub(super) fn report_given_up(
    now: &CurrentTopology,
    epoch: u64,
    out: &mut dyn Write,
) -> Result<()> {
    let later = now.history.iter().filter(|entry| entry.epoch > epoch);
    for names in later.filter_map(ChangeEntry::given_up_running) {
        writeln!(
            out,
            "warning: gave up {names}, which still ran, because partitions of the region had no leader. Their last writes may be \
             nowhere else: keep the data directories, start these nodes with `sterna serve --export-only`, and use `sterna export`"
        )?;
    }
    Ok(())
}

/// Says when a region last answered. `None` if none of its nodes is connected.
fn signs_of_life(region: &Region, status: &FullStatus) -> Option<String> {
    let own = &status.identified.answer;
    let peers = own.peers.iter().filter(|peer| peer.up);
    let connected = peers.map(|peer| &peer.node).chain([&own.node]);
    let is_member = |name: &&String| region.nodes.iter().any(|node| node.name == **name);
    let connected: Vec<&String> = connected.filter(is_member).collect();
    if connected.is_empty() {
        return None;
    }

    // A node tells no time for its own region. But it closes a connection that has been silent for a few seconds.
    let silences = connected.iter().filter_map(|it| status.silent_ms.get(*it));
    let when = match silences.min() {
        Some(millis) => format!("{:.1} s ago", Duration::from_millis(*millis).as_secs_f64()),
        None => "within the last seconds".to_owned(),
    };
    Some(format!(
        "region {} last answered {when}, and {} of its {} nodes still count as connected",
        region.name,
        connected.len(),
        region.nodes.len()
    ))
}

/// Says what goes with a region.
fn losses(region: &Region, before: &Topology, next: &Topology) -> String {
    let mut text = "This removes its nodes and their replicas".to_owned();
    for keyspace in &before.keyspaces {
        if keyspace.regions.contains(&region.id) && next.keyspace(keyspace.id).is_none() {
            text.push_str(", and all data of keyspace ");
            text.push_str(&keyspace.name);
        }
    }
    text
}

/// Returns whether the user says yes, or nothing.
async fn ask_to_go_on(out: &mut dyn Write) -> Result<bool> {
    let seconds = ANSWER_TIMEOUT.as_secs();
    write!(
        out,
        "The command removes it in {seconds} s, or when you type y and Enter. Type n and Enter, or Ctrl-C, to stop: "
    )?;
    out.flush()?;

    let Ok(answer) = timeout(ANSWER_TIMEOUT, read_answer()).await else {
        writeln!(out, "\nno answer: going on")?;
        return Ok(true);
    };
    let answer = answer?.trim().to_lowercase();
    Ok(matches!(answer.as_str(), "y" | "yes"))
}

/// Waits for a line from the terminal.
///
/// It reads only once the line is there. A read that waits could not be cancelled, and would take the answer to the next question. It would
/// also stop a process that runs in the background, as those under `timeout` do.
async fn read_answer() -> io::Result<String> {
    let mut line = String::new();

    // The end of the input is no answer. A script without input gets it at once, through `ssh -tt` for example.
    while rustix::io::ioctl_fionread(io::stdin())? == 0 || io::stdin().read_line(&mut line)? == 0 {
        sleep(POLL_INTERVAL).await;
    }
    Ok(line)
}
