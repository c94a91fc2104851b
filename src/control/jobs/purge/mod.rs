//! Removes deleted data from the files of all nodes. Its state is a record beside the topology. `docs/internals/purge.md` explains the stages.

mod absence;
mod lead;
mod nodes;
mod partition;
mod record;
mod tally;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use sterna_core::{Duration, NodeId, Wall};
use sterna_wire::purge::{PurgeProgress, PurgeStage, Purges, RunningPurge};

use crate::cluster::{Cluster, Current, NoAnswer, unless};
use crate::question::{EXPORT_ONLY, PurgeQuestion};
use crate::wait::{Job, Wait};
use lead::Lead;
use nodes::{ask, is_present};
use record::{Record, Running};

pub(crate) use nodes::answer;
pub use record::PurgeError;

/// How often a node looks at the record.
const READ_EVERY: Duration = Duration::from_millis(500);

/// Asks for a purge that begins now, or after the running one. Its id is [`Purges::last_id`]. The cluster must have its id.
///
/// # Errors
/// The home region has not stored the request, or has not confirmed that.
pub async fn request(cluster: &dyn Cluster) -> Result<Purges, PurgeError> {
    let record = Record::change(cluster, |it| it.request(cluster.now_ms())).await?;
    Ok(describe(cluster, record).await)
}

/// Stops the running purge, and the one that waits for it.
///
/// # Errors
/// The home region has not stored the request, or has not confirmed that.
pub async fn cancel(cluster: &dyn Cluster) -> Result<Purges, PurgeError> {
    let record = Record::change(cluster, |it| it.cancel(cluster.now_ms())).await?;

    let topology = cluster.current().topology;
    let nodes = topology.nodes();
    let cancels = nodes.map(|it| cancel_store(cluster, it.id, &it.name, record.last_id));
    join_all(Vec::from_iter(cancels)).await;

    Ok(describe(cluster, record).await)
}

/// The purges as this region knows them, which may be a moment behind the home region.
///
/// # Errors
/// This region cannot read them.
pub async fn status(cluster: &dyn Cluster) -> Result<Purges, PurgeError> {
    let (record, _) = Record::read(cluster, None).await?;
    Ok(describe(cluster, record).await)
}

/// A store that misses this stops when its order runs out. It deletes no store until then, because it asks the home region first.
async fn cancel_store(cluster: &dyn Cluster, node: NodeId, name: &str, last_id: u64) {
    if let Err(cause) = ask::<()>(cluster, node, PurgeQuestion::Cancel(last_id)).await {
        tracing::info!(%cause, "node {name} has not confirmed that the purge is cancelled");
    }
}

async fn describe(cluster: &dyn Cluster, record: Record) -> Purges {
    let mut running = None;
    if let Some(purge) = &record.running {
        running = Some(RunningPurge {
            id: purge.id,
            began_ms: purge.began_ms,
            progress: progress(cluster, purge).await,
        });
    }

    let every = cluster.current().topology.purge_every;
    Purges {
        last_id: record.last_id,
        running,
        queued: record.queued,
        completed: record.completed,
        partial: record.partial,
        every_s: every.map(|it| it.as_secs()),
    }
}

/// Asks all nodes of the home region, because this one may not know which of them runs the controller.
async fn progress(cluster: &dyn Cluster, purge: &Running) -> PurgeProgress {
    let Current {
        revision, topology, ..
    } = cluster.current();

    let mut answers = FuturesUnordered::new();
    for node in topology
        .region(revision.home())
        .iter()
        .flat_map(|it| &it.nodes)
    {
        let (node, question) = (node.id, PurgeQuestion::Progress(purge.id));
        answers.push(async move { (node, ask(cluster, node, question).await) });
    }

    let mut waits = Vec::new();
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Ok(progress) => return progress,
            Err(NoAnswer::Failed(cause)) if cause == EXPORT_ONLY => {
                let why = format!("leads no purge: {cause}");
                waits.push(Wait::for_node(&topology, node, &why));
            }
            Err(NoAnswer::Failed(_) | NoAnswer::Unreachable) => {}
        }
    }

    let home = &revision.home;
    let message = format!("a node of the home region {home} has yet to take the lead");
    waits.push(Wait::Region(revision.home(), message));

    PurgeProgress {
        stage: if purge.are_replicas_clean {
            PurgeStage::Files
        } else {
            PurgeStage::State
        },
        percent: 0,
        waiting: waits.iter().map(|it| it.to_json(&topology)).collect(),
    }
}

/// Takes each purge through its stages.
#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(super) async fn run(cluster: &dyn Cluster) {
    let mut known = KnownRecord::default();

    loop {
        let Some(purge) = known.next_purge(cluster).await else {
            continue;
        };

        let id = purge.id;
        let cancelled = async {
            while known
                .next_purge(cluster)
                .await
                .is_some_and(|it| it.id == id)
            {}
        };
        if let Some(Err(error)) = unless(cancelled, Lead::new(cluster, purge).run()).await {
            tracing::info!(%error, "the purge will repeat a stage");
        }

        // The view may not show the last write yet.
        known.version = None;
        cluster.note_waits(Job::Purge, []);
        cluster.state().board().purge = None;
    }
}

/// Keeps [`State::purged_until`](crate::State::purged_until) current, for as long as it is polled.
#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(crate) async fn watch_results(cluster: &dyn Cluster) {
    let mut known = KnownRecord::default();

    loop {
        known.refresh(cluster).await;

        let until_ms = known.record.purged_until_ms();
        let until = until_ms.map(|ms| Wall(ms.saturating_mul(1000)));
        cluster.state().set_purged_until(until);
    }
}

/// A node's copy of the record.
#[derive(Default)]
struct KnownRecord {
    /// The version of the metadata that it was read from.
    version: Option<u64>,
    record: Record,
}

impl KnownRecord {
    /// After a pause, reads the record again if it may have changed.
    async fn refresh(&mut self, cluster: &dyn Cluster) {
        cluster.tick(READ_EVERY).await;

        // Without a complete replica there is no version, so a change cannot be ruled out. Even the controller's node may have none.
        let version = cluster.view().metadata_version;
        if version.is_some() && version == self.version {
            return;
        }

        match Record::read(cluster, None).await {
            Ok((record, _)) => {
                cluster.set_warning("purges", None);
                (self.version, self.record) = (version, record);
            }
            Err(error @ PurgeError::Damaged(_)) => {
                cluster.set_warning("purges", Some(format!("no purge can run: {error}")));
            }
            // The status names a region that does not answer.
            Err(PurgeError::Unavailable(_) | PurgeError::Unknown) => {}
        }
    }

    /// After a pause, returns the purge that should run. Begins one if that is due, or if a missing node has returned.
    async fn next_purge(&mut self, cluster: &dyn Cluster) -> Option<Running> {
        self.refresh(cluster).await;

        // Without an id, the node may still join another cluster. A write beside the topology would keep it from that.
        cluster.membership().stored().lineage.id?;

        let every = cluster.current().topology.purge_every;
        let is_due = |record: &Record| every.is_some_and(|it| record.is_due(it, cluster.now_ms()));
        if is_due(&self.record) {
            let begin = |record: &mut Record| {
                if is_due(record) {
                    record.request(cluster.now_ms());
                }
            };
            self.record = Record::change(cluster, begin).await.ok()?;
        }

        if let Some(node) = returned_node(cluster, &self.record).await {
            let begin = |record: &mut Record| record.on_returned(&node, cluster.now_ms());
            self.record = Record::change(cluster, begin).await.ok()?;
        }
        self.record.running.clone()
    }
}

/// A node that the last purge has lacked, and that would take part now.
async fn returned_node(cluster: &dyn Cluster, record: &Record) -> Option<String> {
    let topology = cluster.current().topology;
    let awaited = record.awaited_nodes(cluster.now_ms()).iter();
    let awaited = Vec::from_iter(awaited.filter_map(|it| topology.node_named(it)));

    let questions = awaited.iter().map(|it| is_present(cluster, it.id));
    let answers = join_all(Vec::from_iter(questions)).await;

    let (node, _) = awaited
        .into_iter()
        .zip(answers)
        .find(|(_, is_back)| *is_back)?;
    Some(node.name.clone())
}
