//! Asks all nodes about credentials: when they have last seen each access token, and which certificates they use.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use sterna_placement::RevocationId;

use crate::api::{Api, NodeHandle, millis};

use super::Console;
use super::questions::{Question, ask};
use super::survey::ANSWER_TIMEOUT;

/// The answer to [`Question::Credentials`]. It is no part of a node's report, because a cluster may have thousands of tokens.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CredentialsReport {
    /// The epoch of the node's tokens and revocations. Only the previous release reads it.
    epoch: u64,
    /// The hash of the public key in the node's certificate.
    key_hash: Option<String>,
    /// When the node has started.
    since_ms: u64,
    /// The last use of tokens since then, by name.
    last_used_at_ms: BTreeMap<String, u64>,
}

/// `GET /v1/cluster/tokens`.
#[derive(PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LastUses {
    /// By name, when any node has last got a token, in milliseconds since 1970.
    pub last_used_at_ms: BTreeMap<String, u64>,
    /// The latest start of a node. Uses before it may be forgotten.
    pub complete_since_ms: u64,
    /// The nodes that have not answered, and whose uses are missing.
    pub silent: Vec<String>,
}

impl CredentialsReport {
    pub(super) fn new<N: NodeHandle>(api: &Api<N>) -> Self {
        let (revision, now_ms) = (api.node.revision(), api.node.now().0 / 1_000);
        Self {
            epoch: revision.epoch,
            key_hash: api.node.key_hash(),
            since_ms: now_ms.saturating_sub(millis(api.uptime())),
            last_used_at_ms: api.token_uses.last_uses(&revision),
        }
    }
}

/// When each token was last used, at any node.
pub(crate) async fn last_uses<N: NodeHandle>(console: &Console<N>) -> LastUses {
    let mut all = LastUses::default();
    for (node, report) in reports(console).await {
        let Some(report) = report else {
            all.silent.push(node.to_owned());
            continue;
        };

        all.complete_since_ms = all.complete_since_ms.max(report.since_ms);
        for (token, at_ms) in report.last_used_at_ms {
            let last = all.last_used_at_ms.entry(token).or_default();
            *last = at_ms.max(*last);
        }
    }
    all
}

/// The name of the node that answers and that a revocation would cut off, if there is one.
pub(crate) async fn node_covered_by<'a, N: NodeHandle>(
    console: &'a Console<N>,
    id: &RevocationId,
) -> Option<&'a str> {
    let RevocationId::Key(revoked) = id else {
        return None;
    };

    let mut reports = reports(console).await.into_iter();
    reports.find_map(|(node, report)| (report?.key_hash? == *revoked).then_some(node))
}

/// The name of each node, and its report if it answers.
async fn reports<N: NodeHandle>(console: &Console<N>) -> Vec<(&str, Option<CredentialsReport>)> {
    let questions = console.api.topology.nodes().map(|node| async move {
        let answer = ask(console, node.id, &Question::Credentials, ANSWER_TIMEOUT).await;
        (node.name.as_str(), answer.ok().map(|it| it.value))
    });
    join_all(questions).await
}
