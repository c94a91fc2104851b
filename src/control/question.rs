//! What nodes ask each other to look after the cluster. Questions and answers are JSON, so that releases can add fields.
//!
//! A question may arrive late and several times, so to repeat it must do no harm. No question and no answer has the data of a client.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sterna_consensus::LogIndex;
use sterna_core::{Duration, Feature, KeyspaceId, NodeId, PartitionId, RegionId};
use sterna_placement::healing::Testimony;
use sterna_wire::json_tree;

use crate::cluster::{Cluster, NoAnswer};

/// The answer of a node that only exports to every question of a purge.
pub(crate) const EXPORT_ONLY: &str = "it runs with --export-only";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// Gets a [`Brief`]. Since cluster version 12.
    Brief,
    /// Gets the report of the console, which has all fields of a [`Brief`], and its samples after this time. The console answers it.
    #[serde(skip_deserializing)]
    Report { after_ms: u64 },
    /// A step of a purge, or its progress.
    Purge(PurgeQuestion),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PurgeQuestion {
    /// Has the logs compacted up to these entries. Gets [`UnpurgedReplicas`](sterna_core::node::UnpurgedReplicas).
    Logs(Vec<(PartitionId, LogIndex)>),
    /// Has the store work on the purge with this id. Gets a [`PurgeStep`](sterna_core::state::purge::PurgeStep), or `None` while a
    /// replica is incomplete.
    Files(u64),
    /// Gets the progress of the purge with this id, if the node runs it.
    Progress(u64),
    /// The purge goes on without these nodes, so the log entries that are archived only for them must go. Since cluster version 12.
    AbandonArchives(BTreeSet<NodeId>),
    /// Gets [`ForeignFiles`](sterna_wire::purge::ForeignFiles). Release 0.6.0 answers that it does not know the question.
    ForeignFiles,
    /// Has the store stop its work on the purges up to this id. Release 0.6.0 answers that it does not know the question.
    Cancel(u64),
}

/// What a node says about itself.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Brief {
    pub(crate) state: BriefState,
    /// The other regions that replicate a partition which the node leads.
    pub(crate) regions: Vec<BriefRegion>,
    /// The strong partitions that the node leads.
    pub(crate) strong_leading: Vec<(KeyspaceId, u16)>,
    pub(crate) testimony: Option<Testimony>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BriefState {
    pub(crate) epoch: u64,
    /// How many partitions the node leads, with the strong ones.
    pub(crate) leading: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BriefRegion {
    pub(crate) region: RegionId,
    /// The changes that the region has not acknowledged.
    pub(crate) backlog: u64,
    /// Their shares. Some keyspaces may be left out.
    pub(crate) keyspaces: Vec<(KeyspaceId, BriefFlow)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BriefFlow {
    pub(crate) backlog: Option<BriefBacklog>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BriefBacklog {
    pub(crate) changes: u64,
}

/// Whether [`answer`](crate::answer()) knows a question. The console answers the others.
pub fn is_for_control(question: &[u8]) -> bool {
    serde_json::from_slice::<Question>(question).is_ok()
}

impl Question {
    pub(crate) async fn ask<T: DeserializeOwned>(
        self,
        cluster: &dyn Cluster,
        node: NodeId,
        timeout: Duration,
    ) -> Result<T, NoAnswer> {
        let question = json_tree::encode(&self).into();
        let answer = cluster.ask(node, question, timeout).await?;

        serde_json::from_slice(&answer).map_err(|error| {
            NoAnswer::Failed(format!("its answer is that of another release: {error}"))
        })
    }
}

impl Brief {
    pub(crate) async fn ask(
        cluster: &dyn Cluster,
        node: NodeId,
        timeout: Duration,
    ) -> Result<Self, NoAnswer> {
        let question = if cluster.supports(Feature::BriefReports) || node == cluster.me() {
            Question::Brief
        } else {
            Question::Report { after_ms: u64::MAX }
        };
        question.ask(cluster, node, timeout).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_keep_their_json_and_the_console_gets_its_own() {
        for (question, json, is_ours) in [
            (Question::Brief, r#""brief""#, true),
            (
                Question::Report { after_ms: 1 },
                r#"{"report":{"after_ms":1}}"#,
                false,
            ),
            (
                Question::Purge(PurgeQuestion::Files(7)),
                r#"{"purge":{"files":7}}"#,
                true,
            ),
        ] {
            assert_eq!(json_tree::encode(&question), json);
            assert_eq!(is_for_control(json.as_bytes()), is_ours, "{json}");
        }
    }
}
