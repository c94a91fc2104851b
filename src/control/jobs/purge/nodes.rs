//! The stages of a purge in which each node takes part: its replicas shorten their logs, and then its store replaces its files.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sterna_consensus::LogIndex;
use sterna_core::node::UnpurgedReplicas;
use sterna_core::state::purge::PurgeStep;
use sterna_core::{Duration, Feature, NodeId, PartitionId};
use sterna_placement::Topology;
use sterna_wire::json_tree;
use sterna_wire::purge::{ForeignFiles, PurgeProgress};

use super::record::Record;
use crate::cluster::{Cluster, NoAnswer};
use crate::question::{EXPORT_ONLY, PurgeQuestion, Question};
use crate::wait::{Job, Wait};

/// A busy event loop looks for the question only a few times a second.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A node names so many of its foreign files. The record of purges keeps those of all nodes in one value.
const FOREIGN_PATHS_MAX: usize = 5;
/// More waits would not help a person, and might not fit into an answer.
const WAITS_MAX: usize = 256;

/// This node's answer to a question of a purge.
pub(crate) async fn answer(
    cluster: &dyn Cluster,
    question: PurgeQuestion,
) -> Result<Bytes, String> {
    if cluster.process().is_export_only {
        return Err(EXPORT_ONLY.to_owned());
    }

    Ok(match question {
        PurgeQuestion::Logs(indexes) => {
            let unpurged = cluster.purge_logs(indexes.into_iter().collect());
            let unpurged = cluster.within(ANSWER_TIMEOUT, unpurged).await.flatten();
            encode(&unpurged.ok_or("it is stopping")?)
        }
        PurgeQuestion::Files(id) => encode(&advance_store(cluster, id).await?),
        PurgeQuestion::AbandonArchives(missing) => {
            cluster.abandon_archives(missing).await;
            encode(&())
        }
        PurgeQuestion::ForeignFiles => encode(&list_foreign_files(cluster).await?),
        PurgeQuestion::Cancel(last_id) => {
            cluster.cancel_purges(last_id);
            encode(&())
        }
        PurgeQuestion::Progress(id) => {
            encode(&progress(cluster, id).ok_or("it does not lead the purge")?)
        }
    })
}

pub(super) async fn ask<T: DeserializeOwned>(
    cluster: &dyn Cluster,
    node: NodeId,
    question: PurgeQuestion,
) -> Result<T, NoAnswer> {
    let question = Question::Purge(question);
    question.ask(cluster, node, ANSWER_TIMEOUT).await
}

fn encode(answer: &impl Serialize) -> Bytes {
    json_tree::encode(answer).into()
}

/// `None` unless this node runs that purge.
fn progress(cluster: &dyn Cluster, id: u64) -> Option<PurgeProgress> {
    let position = cluster.state().board().purge.filter(|it| it.id == id)?;

    let (waits, topology) = (
        cluster.state().waits_of(Job::Purge),
        cluster.current().topology,
    );
    let waiting = waits.iter().take(WAITS_MAX);
    Some(PurgeProgress {
        stage: position.stage,
        percent: position.percent,
        waiting: waiting.map(|it| it.to_json(&topology)).collect(),
    })
}

/// Has this node's store work on a purge, and returns how far it is.
///
/// `None` while a replica is incomplete. The node may have started with an earlier state of its disk, and must catch up first. Or it
/// waits for lost data, of which a store that was set aside may have the only copy.
///
/// The question proves little, because its sender may have missed a cancel. So the home region decides whether a store may be deleted.
async fn advance_store(cluster: &dyn Cluster, id: u64) -> Result<Option<PurgeStep>, String> {
    let view = cluster.view();
    if !view.is_ready() || view.strong_unavailable > 0 || !view.without_data.is_empty() {
        return Ok(None);
    }

    let step = cluster.purge_files(id);
    if !cluster.awaits_purge_confirmation(id) {
        return Ok(Some(step));
    }

    let home = cluster.revision().home();
    let (record, _) = Record::read(cluster, Some(home))
        .await
        .map_err(|error| format!("it cannot make sure that the purge still runs: {error}"))?;

    if let Some(purge) = record.running.filter(|it| it.id == id) {
        cluster.confirm_purge(id, purge.verdict_for(cluster.me()));
    } else {
        cluster.cancel_purges(id);
    }
    Ok(Some(step))
}

async fn list_foreign_files(cluster: &dyn Cluster) -> Result<ForeignFiles, String> {
    let found = cluster.foreign_files().await;
    let mut paths = found.map_err(|error| format!("it cannot list its data directory: {error}"))?;

    let count = paths.len();
    paths.truncate(FOREIGN_PATHS_MAX);
    Ok(ForeignFiles { count, paths })
}

/// What keeps a node from the end of a stage.
pub(super) struct Unfinished {
    pub(super) percent: u64,
    /// Whether the node takes no part at all, as opposed to being busy.
    pub(super) is_absent: bool,
    /// Whether it cannot replace its files yet, because a replica lacks data or a leader.
    pub(super) is_incomplete: bool,
    why: String,
}

impl Unfinished {
    fn new(percent: u64, why: impl Into<String>) -> Self {
        let why = why.into();
        Self {
            percent,
            is_absent: false,
            is_incomplete: false,
            why,
        }
    }

    fn of_silence(cause: &NoAnswer) -> Self {
        let why = match cause {
            NoAnswer::Unreachable => {
                "does not answer: start it, or remove it from the topology if it is gone for good"
                    .to_owned()
            }
            NoAnswer::Failed(_) => format!("cannot take part: {cause}"),
        };
        Self {
            is_absent: true,
            ..Self::new(0, why)
        }
    }

    pub(super) fn of_left_out() -> Self {
        let why =
            "does not answer: the purge goes on without it, but the replicas of others may need it";
        Self::new(0, why)
    }

    pub(super) fn mention_patience(&mut self, patience: Duration) {
        let seconds = patience.as_secs();
        self.why = format!(
            "{} (after {seconds} s, the others go on without it)",
            self.why
        );
    }

    pub(super) fn into_wait(self, topology: &Topology, node: NodeId) -> Wait {
        Wait::for_node(topology, node, &self.why)
    }
}

/// Succeeds if the node uses this epoch, and all its replicas have applied and deleted their entries.
pub(super) async fn purge_logs(
    cluster: &dyn Cluster,
    node: NodeId,
    indexes: Vec<(PartitionId, LogIndex)>,
    epoch: u64,
) -> Result<(), Unfinished> {
    let answer = ask(cluster, node, PurgeQuestion::Logs(indexes)).await;
    let unpurged: UnpurgedReplicas = answer.map_err(|it| Unfinished::of_silence(&it))?;

    let why = if unpurged.epoch != epoch {
        "uses another version of the topology".to_owned()
    } else if unpurged.behind > 0 {
        format!(
            "has replicas that must catch up, or shorten their logs ({})",
            unpurged.behind
        )
    } else if unpurged.leaving > 0 {
        format!(
            "keeps old replicas ({}) until they have moved, or until an hour after their drop or the end of a resharding",
            unpurged.leaving
        )
    } else {
        return Ok(());
    };
    Err(Unfinished::new(0, why))
}

/// Whether a node would take part in a purge now. Without any entries, the question has no effect.
pub(super) async fn is_present(cluster: &dyn Cluster, node: NodeId) -> bool {
    let answer = ask::<UnpurgedReplicas>(cluster, node, PurgeQuestion::Logs(Vec::new()));
    answer.await.is_ok()
}

/// Tells a node to keep no log entries for the `missing` ones. The next round repeats that, if the node is still unfinished.
pub(super) async fn abandon_archives(
    cluster: &dyn Cluster,
    node: NodeId,
    missing: &BTreeSet<NodeId>,
) {
    let question = PurgeQuestion::AbandonArchives(missing.clone());

    if let Err(cause) = ask::<()>(cluster, node, question).await {
        tracing::debug!(%cause, "cannot tell a node that the purge goes on without others");
    }
}

/// Succeeds if the node has replaced its files for this purge.
///
/// Returns its foreign files, or `None` if it runs a release that does not look for them.
pub(super) async fn purge_files(
    cluster: &dyn Cluster,
    node: NodeId,
    id: u64,
) -> Result<Option<ForeignFiles>, Unfinished> {
    let answer = ask(cluster, node, PurgeQuestion::Files(id)).await;

    Err(match answer.map_err(|it| Unfinished::of_silence(&it))? {
        Some(PurgeStep::Done) => return foreign_files(cluster, node).await,
        None => Unfinished {
            is_incomplete: true,
            ..Unfinished::new(0, "has replicas that are not complete")
        },
        Some(PurgeStep::Logs) => Unfinished::new(0, "is replacing its logs"),
        Some(PurgeStep::Tables(percent)) => {
            Unfinished::new(percent, format!("has rewritten {percent} % of its data"))
        }
        Some(PurgeStep::AwaitsSpace) => Unfinished::new(0, "needs more free disk space"),
        Some(PurgeStep::AwaitsReaders) => Unfinished::new(
            99,
            "still needs old files, for a copy, a scrub, or a replica that is behind",
        ),
        Some(PurgeStep::Failed(cause)) => Unfinished::new(0, format!("will try again: {cause}")),
    })
}

async fn foreign_files(
    cluster: &dyn Cluster,
    node: NodeId,
) -> Result<Option<ForeignFiles>, Unfinished> {
    let may_run_earlier_release = !cluster.supports(Feature::PartialPurges);

    match ask(cluster, node, PurgeQuestion::ForeignFiles).await {
        Ok(files) => Ok(Some(files)),
        Err(NoAnswer::Failed(cause)) if may_run_earlier_release => {
            tracing::info!(%cause, "a node does not name its foreign files");
            Ok(None)
        }
        Err(cause) => Err(Unfinished::of_silence(&cause)),
    }
}
