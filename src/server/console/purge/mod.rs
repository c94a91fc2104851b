//! Removes deleted data from the files of all nodes. `docs/internals/purge.md` explains the stages.
//!
//! The node that leads the topology in the home region leads the purge. It is here because it asks all nodes.

mod absence;
mod board;
mod lead;
mod nodes;
mod record;
mod release;

use std::convert::Infallible;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use sterna_core::{Duration, NodeId, Wall};
use sterna_wire::purge::{PurgeProgress, PurgeStage, PurgeWait, Purges, RunningPurge};
use tokio::time::{Instant, sleep};

use crate::api::{Api, Error, ErrorKind, NodeHandle};
use crate::node::NoAnswer;

use super::Console;

pub(super) use board::Board;
use lead::Lead;
pub(super) use nodes::PurgeQuestion;
use nodes::{EXPORT_ONLY, is_present};
use record::{Record, Running};

/// How often a node looks whether it must lead a purge.
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// A node goes on for so long after it has last led the topology. To begin a stage again costs more than two leaders for a moment.
const LEAD_GRACE: Duration = Duration::from_secs(10);

/// Asks for a purge that begins now, or after the running one. Its id is [`Purges::last_id`].
pub(crate) async fn request<N: NodeHandle>(console: &Console<N>) -> Result<Purges, Error> {
    let api = &console.api;
    api.require_purges()?;
    if api.node.is_export_only() {
        let message = "nothing happened: this node runs with --export-only, and so leaves its files as they are. Ask another node";
        return Err(Error::new(ErrorKind::Unavailable, message));
    }

    let record = Record::change(api, |it| it.request(now_ms(api))).await?;
    Ok(describe(console, record).await)
}

/// Stops the running purge, and the one that waits for it.
pub(crate) async fn cancel<N: NodeHandle>(console: &Console<N>) -> Result<Purges, Error> {
    let api = &console.api;
    api.require_purges()?;

    let record = Record::change(api, |it| it.cancel(now_ms(api))).await?;

    let nodes = api.topology.nodes();
    let cancels = nodes.map(|it| cancel_store(console, it.id, record.last_id));
    join_all(Vec::from_iter(cancels)).await;

    Ok(describe(console, record).await)
}

/// A store that misses this stops when its order runs out. It deletes no store until then, because it asks the home region first.
async fn cancel_store<N: NodeHandle>(console: &Console<N>, node: NodeId, last_id: u64) {
    let answer = PurgeQuestion::Cancel(last_id).ask::<_, ()>(console, node);

    if let Err(cause) = answer.await {
        let name = console.api.topology.node(node).map_or("?", |it| &it.name);
        tracing::info!(%cause, "node {name} has not confirmed that the purge is cancelled");
    }
}

/// The purges as this region knows them, which may be a moment behind the home region.
pub(crate) async fn status<N: NodeHandle>(console: &Console<N>) -> Result<Purges, Error> {
    let (record, _) = Record::read(&console.api, None).await?;
    Ok(describe(console, record).await)
}

async fn describe<N: NodeHandle>(console: &Console<N>, record: Record) -> Purges {
    let mut running = None;
    if let Some(purge) = &record.running {
        running = Some(RunningPurge {
            id: purge.id,
            began_ms: purge.began_ms,
            progress: progress(console, purge).await,
        });
    }

    Purges {
        last_id: record.last_id,
        running,
        queued: record.queued,
        completed: record.completed,
        partial: record.partial,
        every_s: console.api.topology.purge_every.map(|it| it.as_secs()),
    }
}

async fn progress<N: NodeHandle>(console: &Console<N>, purge: &Running) -> PurgeProgress {
    let revision = console.api.node.revision();
    let home = console.api.topology.region(revision.home());

    let nodes = home.into_iter().flat_map(|it| &it.nodes);
    let questions = nodes.map(|node| async move {
        let answer = PurgeQuestion::Progress(purge.id).ask(console, node.id);
        (node, answer.await)
    });
    let mut answers = FuturesUnordered::from_iter(questions);

    let mut waiting = Vec::new();
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Ok(progress) => return progress,
            Err(NoAnswer::Failed(cause)) if cause == EXPORT_ONLY => waiting.push(PurgeWait {
                region: Some(revision.home.clone()),
                node: Some(node.name.clone()),
                message: format!("node {} leads no purge: {cause}", node.name),
            }),
            Err(NoAnswer::Failed(_) | NoAnswer::Unreachable) => {}
        }
    }

    let wait = PurgeWait {
        region: Some(revision.home.clone()),
        node: None,
        message: format!(
            "a node of the home region {} has yet to take the lead",
            revision.home
        ),
    };
    waiting.push(wait);

    PurgeProgress {
        stage: if purge.is_released {
            PurgeStage::Files
        } else {
            PurgeStage::State
        },
        percent: 0,
        waiting,
    }
}

/// Keeps the metric of the last purge, and leads purges while that is up to this node, for as long as it is polled.
pub(super) async fn run<N: NodeHandle>(console: &Console<N>) -> Infallible {
    let board = &console.state.purge;
    let mut watch = Watch::default();

    loop {
        let Some(purge) = watch.next(console).await else {
            continue;
        };
        let id = purge.id;
        let is_over = async { while watch.next(console).await.is_some_and(|it| it.id == id) {} };

        board.lead(Some(id));
        tokio::select! {
            result = Lead::new(console, purge).run() => {
                if let Err(error) = result {
                    tracing::info!(error = %error.message, "the purge will repeat a stage");
                }
                // The view may not show the last write yet.
                watch.version = None;
            }
            () = is_over => {}
        }
        board.lead(None);
    }
}

/// This node's copy of the record.
#[derive(Default)]
struct Watch {
    /// The version of the metadata that it was read from.
    version: Option<u64>,
    record: Record,
    led_at: Option<Instant>,
}

impl Watch {
    /// After a pause, returns the purge that this node should lead. Begins one if that is due, or if a missing node has returned.
    async fn next<N: NodeHandle>(&mut self, console: &Console<N>) -> Option<Running> {
        let api = &console.api;
        sleep(POLL_PAUSE).await;
        api.require_purges().ok()?;

        let version = api.node.view().metadata_version;
        if version != self.version
            && let Ok((record, _)) = Record::read(api, None).await
        {
            let until = record.purged_until_ms();
            api.metrics
                .last_purge
                .set(until.map(|ms| Wall(ms.saturating_mul(1000))));
            (self.version, self.record) = (version, record);
        }

        if api.node.leads_metadata(&api.node.revision()) {
            self.led_at = Some(Instant::now());
        }
        self.led_at.filter(|it| it.elapsed() < LEAD_GRACE)?;

        let every = api.node.topology().purge_every;
        let is_due = |record: &Record| every.is_some_and(|it| record.is_due(it, now_ms(api)));
        if is_due(&self.record) {
            let begin = |record: &mut Record| {
                if is_due(record) {
                    record.request(now_ms(api));
                }
            };
            self.record = Record::change(api, begin).await.ok()?;
        }

        if let Some(node) = returned_node(console, &self.record).await {
            let begin = |record: &mut Record| record.on_returned(&node, now_ms(api));
            self.record = Record::change(api, begin).await.ok()?;
        }
        self.record.running.clone()
    }
}

/// A node that the last purge has lacked, and that would take part now.
async fn returned_node<N: NodeHandle>(console: &Console<N>, record: &Record) -> Option<String> {
    let topology = console.api.node.topology();
    let awaited = record.awaited_nodes(now_ms(&console.api)).iter();
    let awaited = Vec::from_iter(awaited.filter_map(|it| topology.node_named(it)));

    let questions = awaited.iter().map(|it| is_present(console, it.id));
    let answers = join_all(Vec::from_iter(questions)).await;

    let (node, _) = awaited
        .into_iter()
        .zip(answers)
        .find(|(_, is_back)| *is_back)?;
    Some(node.name.clone())
}

fn now_ms<N: NodeHandle>(api: &Api<N>) -> u64 {
    api.node.now().0 / 1000
}
