//! The stages of a purge in which each node takes part: its replicas shorten their logs, and then its store replaces its files.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_consensus::LogIndex;
use sterna_core::node::UnpurgedReplicas;
use sterna_core::{Duration, NodeId, PartitionId};
use sterna_placement::Topology;
use sterna_storage::PurgeStep;
use sterna_wire::purge::PurgeWait;
use tokio::time::timeout;

use crate::api::NodeHandle;
use crate::console::Console;
use crate::console::questions::{Question, ask, encode};
use crate::node::NoAnswer;

use super::Board;

/// The event loop looks for the question only a few times a second.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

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
}

impl PurgeQuestion {
    pub(in crate::console) async fn answer(
        self,
        node: &impl NodeHandle,
        board: &Board,
    ) -> Result<Bytes, String> {
        match self {
            Self::Logs(indexes) => {
                let unpurged = node.purge_logs(indexes.into_iter().collect());
                let unpurged = timeout(ANSWER_TIMEOUT, unpurged).await.ok().flatten();
                encode(&unpurged.ok_or("it is stopping")?)
            }
            Self::Files(id) => encode(&node.purge_files(id)),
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

/// What keeps a node from the end of a stage.
pub(super) struct Unfinished {
    pub(super) percent: u64,
    why: String,
}

impl Unfinished {
    fn new(percent: u64, why: impl Into<String>) -> Self {
        let why = why.into();
        Self { percent, why }
    }

    fn of_silence(cause: &NoAnswer) -> Self {
        match cause {
            NoAnswer::Unreachable => Self::new(
                0,
                "does not answer: start it, or remove it from the topology if it is gone for good",
            ),
            NoAnswer::Failed(_) => Self::new(0, format!("cannot take part: {cause}")),
        }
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

/// Succeeds if the node has replaced its files for this purge.
pub(super) async fn purge_files<N: NodeHandle>(
    console: &Console<N>,
    node: NodeId,
    id: u64,
) -> Result<(), Unfinished> {
    let answer = PurgeQuestion::Files(id).ask(console, node).await;

    Err(match answer.map_err(|it| Unfinished::of_silence(&it))? {
        Some(PurgeStep::Done) => return Ok(()),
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
