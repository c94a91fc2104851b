//! The stages of a purge in which each node takes part: its replicas shorten their logs, and then its store replaces its files.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_consensus::LogIndex;
use sterna_core::node::UnpurgedReplicas;
use sterna_core::{Duration, Feature, NodeId, PartitionId};
use sterna_placement::Topology;
use sterna_storage::PurgeStep;
use sterna_wire::purge::{ForeignFiles, PurgeWait};
use tokio::time::timeout;

use crate::api::{Api, NodeHandle};
use crate::console::Console;
use crate::console::questions::{Question, ask, encode};
use crate::node::NoAnswer;

use super::Board;
use super::record::Record;

/// The event loop looks for the question only a few times a second.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A node names so many of its foreign files. The record of purges keeps those of all nodes in one value.
const FOREIGN_PATHS_MAX: usize = 5;

/// The answer of a node that only exports to every question.
pub(super) const EXPORT_ONLY: &str = "it runs with --export-only";

/// What nodes ask each other about a purge. No question and no answer has the data of a client.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::console) enum PurgeQuestion {
    /// Has the logs compacted up to these entries. Gets [`UnpurgedReplicas`].
    Logs(Vec<(PartitionId, LogIndex)>),
    /// Has the store work on the purge with this id. Gets a [`PurgeStep`], or `None` while a replica is incomplete.
    Files(u64),
    /// Gets the progress of the purge with this id, if the node leads it.
    Progress(u64),
    /// [`Self::Files`] in a purge that goes on without these nodes. Since cluster version 12.
    FilesWithout(u64, BTreeSet<NodeId>),
    /// Gets [`ForeignFiles`]. Release 0.6.0 answers that it does not know the question.
    ForeignFiles,
    /// Has the store stop its work on the purges up to this id. Release 0.6.0 answers that it does not know the question.
    Cancel(u64),
}

impl PurgeQuestion {
    pub(in crate::console) async fn answer<N: NodeHandle>(
        self,
        api: &Api<N>,
        board: &Board,
    ) -> Result<Bytes, String> {
        let node = &api.node;
        if node.is_export_only() {
            return Err(EXPORT_ONLY.to_owned());
        }

        match self {
            Self::Logs(indexes) => {
                let unpurged = node.purge_logs(indexes.into_iter().collect());
                let unpurged = timeout(ANSWER_TIMEOUT, unpurged).await.ok().flatten();
                encode(&unpurged.ok_or("it is stopping")?)
            }
            Self::Files(id) => encode(&advance_store(api, id).await?),
            Self::FilesWithout(id, missing) => {
                node.abandon_archives_for(missing);
                encode(&advance_store(api, id).await?)
            }
            Self::ForeignFiles => encode(&list_foreign_files(node).await?),
            Self::Cancel(last_id) => {
                node.cancel_purges(last_id);
                encode(&())
            }
            Self::Progress(id) => encode(&board.progress(id).ok_or("it does not lead the purge")?),
        }
    }

    pub(super) async fn ask<N: NodeHandle, T: serde::de::DeserializeOwned>(
        self,
        console: &Console<N>,
        node: NodeId,
    ) -> Result<T, NoAnswer> {
        let answer = ask(console, node, &Question::Purge(self), ANSWER_TIMEOUT).await?;
        Ok(answer.value)
    }
}

/// Has this node's store work on a purge, and returns how far it is.
///
/// The question proves little, because its sender may have missed a cancel. So the home region decides whether a store may be deleted.
async fn advance_store<N: NodeHandle>(api: &Api<N>, id: u64) -> Result<Option<PurgeStep>, String> {
    let step = api.node.purge_files(id);
    if step.is_none() || !api.node.awaits_purge_confirmation(id) {
        return Ok(step);
    }

    let home = api.node.revision().home();
    let (record, _) = Record::read(api, Some(home)).await.map_err(|error| {
        format!(
            "it cannot make sure that the purge still runs: {}",
            error.message
        )
    })?;

    if let Some(purge) = record.running.filter(|it| it.id == id) {
        api.node
            .confirm_purge(id, purge.verdict_for(api.node.node()));
    } else {
        api.node.cancel_purges(id);
    }
    Ok(step)
}

async fn list_foreign_files(node: &impl NodeHandle) -> Result<ForeignFiles, String> {
    let found = node.foreign_files().await;
    let found = found.map_err(|error| format!("it cannot list its data directory: {error}"))?;

    let named = found.iter().take(FOREIGN_PATHS_MAX);
    Ok(ForeignFiles {
        count: found.len(),
        paths: named.map(|it| it.display().to_string()).collect(),
    })
}

/// What keeps a node from the end of a stage.
pub(super) struct Unfinished {
    pub(super) percent: u64,
    /// Whether the node takes no part at all, as opposed to being busy.
    pub(super) is_absent: bool,
    why: String,
}

impl Unfinished {
    fn new(percent: u64, why: impl Into<String>) -> Self {
        let why = why.into();
        Self {
            percent,
            is_absent: false,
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
            percent: 0,
            is_absent: true,
            why,
        }
    }

    pub(super) fn mention_patience(&mut self, patience: Duration) {
        let seconds = patience.as_secs();
        self.why = format!(
            "{} (after {seconds} s, the others go on without it)",
            self.why
        );
    }

    pub(super) fn into_wait(self, topology: &Topology, node: NodeId) -> PurgeWait {
        let name = topology.node(node).map_or("?", |it| it.name.as_str());

        PurgeWait {
            region: topology.region_of(node).map(|it| it.name.clone()),
            node: Some(name.to_owned()),
            message: format!("node {name} {}", self.why),
        }
    }
}

/// Succeeds if the node uses this epoch, and all its replicas have applied and deleted their entries.
pub(super) async fn purge_logs<N: NodeHandle>(
    console: &Console<N>,
    node: NodeId,
    indexes: Vec<(PartitionId, LogIndex)>,
    epoch: u64,
) -> Result<(), Unfinished> {
    let answer = PurgeQuestion::Logs(indexes).ask(console, node).await;
    let unpurged: UnpurgedReplicas = answer.map_err(|it| Unfinished::of_silence(&it))?;

    let why = if unpurged.epoch != epoch {
        "uses another version of the topology".to_owned()
    } else if unpurged.behind > 0 {
        format!(
            "has {} replicas that must catch up, or shorten their logs",
            unpurged.behind
        )
    } else if unpurged.leaving > 0 {
        format!(
            "keeps {} replicas that were moved or dropped, for up to an hour",
            unpurged.leaving
        )
    } else {
        return Ok(());
    };
    Err(Unfinished::new(0, why))
}

/// Whether a node would take part in a purge now. Without any entries, the question has no effect.
pub(super) async fn is_present<N: NodeHandle>(console: &Console<N>, node: NodeId) -> bool {
    let answer = PurgeQuestion::Logs(Vec::new()).ask::<_, UnpurgedReplicas>(console, node);
    answer.await.is_ok()
}

/// Succeeds if the node has replaced its files for this purge, which goes on without the `missing` nodes.
///
/// Returns its foreign files, or `None` if it runs a release that does not look for them.
pub(super) async fn purge_files<N: NodeHandle>(
    console: &Console<N>,
    node: NodeId,
    id: u64,
    missing: &BTreeSet<NodeId>,
) -> Result<Option<ForeignFiles>, Unfinished> {
    let question = if missing.is_empty() {
        PurgeQuestion::Files(id)
    } else {
        PurgeQuestion::FilesWithout(id, missing.clone())
    };
    let answer = question.ask(console, node).await;

    Err(match answer.map_err(|it| Unfinished::of_silence(&it))? {
        Some(PurgeStep::Done) => return foreign_files(console, node).await,
        None => Unfinished::new(0, "has replicas that are not complete"),
        Some(PurgeStep::Logs) => Unfinished::new(0, "is replacing its logs"),
        Some(PurgeStep::Tables(percent)) => {
            Unfinished::new(percent, format!("has rewritten {percent} % of its data"))
        }
        Some(PurgeStep::AwaitsSpace) => Unfinished::new(0, "needs more free disk space"),
        Some(PurgeStep::AwaitsReaders) => {
            Unfinished::new(99, "still reads old files, for a copy or a scrub")
        }
        Some(PurgeStep::Failed(cause)) => Unfinished::new(0, format!("will try again: {cause}")),
    })
}

async fn foreign_files<N: NodeHandle>(
    console: &Console<N>,
    node: NodeId,
) -> Result<Option<ForeignFiles>, Unfinished> {
    let may_run_earlier_release = !console.api.supports(Feature::PartialPurges);

    match PurgeQuestion::ForeignFiles.ask(console, node).await {
        Ok(files) => Ok(Some(files)),
        Err(NoAnswer::Failed(cause)) if may_run_earlier_release => {
            tracing::info!(%cause, "a node does not name its foreign files");
            Ok(None)
        }
        Err(cause) => Err(Unfinished::of_silence(&cause)),
    }
}
