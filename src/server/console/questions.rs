//! The console's requests between nodes. The asking node has already checked its caller's permissions.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sterna_control::NoAnswer;
use sterna_core::{Duration, KeyspaceId, NodeId};
use sterna_wire::Blob;

use crate::api::{Api, ErasureQuestion, KeyCopy, NodeHandle};
use crate::node::{PeerAnswer, Subject};

use super::confinement::Answer;
use super::credentials::CredentialsReport;
use super::disk_space::DiskReport;
use super::report::{Report, keyspace_reports};
use super::{Console, State};

/// How many questions of one subject a node answers concurrently.
const CONCURRENT_MAX: usize = 32;
/// The timeout of the read at a replica.
const READ_TIME_MAX: Duration = Duration::from_millis(700);

/// A question may be delivered more than once, so to repeat it must do no harm.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Question {
    /// The state of the node, with its samples after `after_ms`.
    Report { after_ms: u64 },
    /// The leaders, sizes and busiest keys that the node knows.
    Keyspaces,
    /// The copy of a key in the node's region.
    Key(KeyQuestion),
    /// The node's free disk space, and how much its replicas of a keyspace take.
    DiskSpace(KeyspaceId),
    /// The node's certificate, and when it has last seen each access token.
    Credentials,
    /// A question of an erasure, which needs the same access to the clients of a node.
    #[serde(untagged)]
    Erasure(ErasureQuestion),
}

/// Asks a node for its region's copy of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct KeyQuestion {
    pub(super) keyspace: KeyspaceId,
    /// The key in its stored form.
    pub(super) key: Blob,
    /// The elements to skip.
    pub(super) offset: u16,
}

impl Question {
    /// The keyspace of which it has names.
    fn keyspace(&self) -> Option<KeyspaceId> {
        match self {
            Self::Key(key) => Some(key.keyspace),
            Self::Report { .. }
            | Self::Keyspaces
            | Self::DiskSpace(_)
            | Self::Credentials
            | Self::Erasure(_) => None,
        }
    }
}

impl KeyQuestion {
    /// Reads the key through `node`.
    pub(super) async fn answer(&self, node: &impl NodeHandle) -> Result<KeyCopy, String> {
        let key = self.key.0.clone();
        let read = KeyCopy::read(node, self.keyspace, key, self.offset, READ_TIME_MAX);
        Ok(read.await?)
    }
}

/// Asks a node, which may be this one.
pub(super) async fn ask<N: NodeHandle, T: DeserializeOwned>(
    console: &Console<N>,
    node: NodeId,
    question: &Question,
    timeout: Duration,
) -> Result<PeerAnswer<T>, NoAnswer> {
    let (api, keyspace) = (&console.api, question.keyspace());
    let question = encode(question).map_err(NoAnswer::Failed)?;
    let PeerAnswer { value, via } = if node == api.node.node() {
        // This node may remember names from before a keyspace was confined to other regions.
        let keyspaces = api.topology.keyspaces.iter();
        let hidden = keyspaces.filter(|it| !it.is_visible_in(api.own_region));
        let hidden = hidden.map(|it| it.id).collect();

        let answer = answer(api, &console.state, &question, &hidden);
        let answer = tokio::time::timeout(timeout, answer).await;
        let answer = answer.map_err(|_elapsed| NoAnswer::Unreachable)?;
        PeerAnswer {
            value: answer.map_err(NoAnswer::Failed)?,
            via: None,
        }
    } else if let Some(keyspace) = keyspace {
        api.node
            .ask_about(keyspace, node, question, timeout)
            .await?
    } else {
        api.node.ask(node, question, timeout).await?
    };
    let value = serde_json::from_slice(&value).map_err(|error| {
        NoAnswer::Failed(format!("its answer is that of another release: {error}"))
    })?;
    Ok(PeerAnswer { value, via })
}

/// Answers the questions of other nodes for as long as it is polled.
pub(super) async fn answer_all<N: NodeHandle>(api: Api<N>, state: &State) {
    let api = Arc::new(api);
    let answering =
        [Subject::Cluster, Subject::Keys].map(|it| answer_each(it, Arc::clone(&api), state));
    join_all(answering).await;
}

async fn answer_each<N: NodeHandle>(subject: Subject, api: Arc<Api<N>>, state: &State) {
    let questions = stream::unfold(api, |api| async move {
        let question = api.node.next_question(subject).await?;
        let api = api.refreshed().map_or(api, Arc::new);
        Some(((question, Arc::clone(&api)), api))
    });
    let answering = questions.for_each_concurrent(CONCURRENT_MAX, |(question, api)| async move {
        let answer = answer(&api, state, &question.body, &question.hidden).await;
        api.node.answer(&question, answer);
    });
    answering.await;
}

/// The answer of this node as JSON, without names and values of the `hidden` keyspaces, or why it has none.
async fn answer<N: NodeHandle>(
    api: &Api<N>,
    state: &State,
    question: &[u8],
    hidden: &BTreeSet<KeyspaceId>,
) -> Result<Bytes, String> {
    let question: Question = serde_json::from_slice(question)
        .map_err(|error| format!("its release does not know the question: {error}"))?;
    if question.keyspace().is_some_and(|it| hidden.contains(&it)) {
        return Err("the keyspace is confined, and can be seen only in its regions".to_owned());
    }

    match question {
        Question::Report { after_ms } => {
            without(hidden, Report::new(api, &state.recorder, after_ms))
        }
        Question::Keyspaces => without(hidden, keyspace_reports(api).await),
        Question::DiskSpace(id) => without(hidden, DiskReport::new(&api.node, id).await),
        Question::Credentials => encode(&CredentialsReport::new(api)),
        Question::Key(key) => encode(&key.answer(&api.node).await?),
        Question::Erasure(question) => {
            api.on_erasure_question(&question);
            encode(&())
        }
    }
}

fn without(hidden: &BTreeSet<KeyspaceId>, mut answer: impl Answer) -> Result<Bytes, String> {
    answer.hide(hidden);
    encode(&answer)
}

pub(super) fn encode<T: Serialize>(value: &T) -> Result<Bytes, String> {
    let json = serde_json::to_vec(value);
    json.map(Bytes::from).map_err(|error| error.to_string())
}
