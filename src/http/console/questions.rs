//! The console's requests between nodes. The asking node has already checked its caller's permissions.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sterna_core::{Duration, NodeId};

use crate::api::NodeHandle;
use crate::http::http_api::HttpApi;
use crate::http::inspect::KeyQuestion;
use crate::http::service::HttpService;
use crate::node::{Answered, NoAnswer};

use super::keyspaces;
use super::report::Report;

/// How many questions a node answers concurrently.
const CONCURRENT_MAX: usize = 32;

/// A question may be delivered more than once, so it must have no side effects.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::http) enum Question {
    /// The state of the node, with its samples after `after_ms`.
    Report { after_ms: u64 },
    /// The leaders, sizes and busiest keys that the node knows.
    Keyspaces,
    /// The copy of a key in the node's region.
    Key(KeyQuestion),
}

/// Asks a node, which may be this one.
pub(in crate::http) async fn ask<N: NodeHandle, T: DeserializeOwned>(
    http: &HttpApi<N>,
    node: NodeId,
    question: &Question,
    timeout: Duration,
) -> Result<Answered<T>, NoAnswer> {
    let question = encode(question).map_err(NoAnswer::Failed)?;
    let Answered { value, via } = if node == http.api.node.node() {
        let answer = tokio::time::timeout(timeout, answer(http, &question)).await;
        let answer = answer.map_err(|_elapsed| NoAnswer::Unreachable)?;
        Answered {
            value: answer.map_err(NoAnswer::Failed)?,
            via: None,
        }
    } else {
        http.api.node.ask(node, question, timeout).await?
    };
    let value = serde_json::from_slice(&value).map_err(|error| {
        NoAnswer::Failed(format!("its answer is that of another release: {error}"))
    })?;
    Ok(Answered { value, via })
}

/// Answers the questions of other nodes for as long as it is polled.
pub(in crate::http) async fn answer_all<N: NodeHandle>(service: &HttpService<N>) {
    let node = &service.http().api.node.clone();
    let questions = stream::unfold((), |()| async { Some((node.next_question().await?, ())) });
    let answering = questions.for_each_concurrent(CONCURRENT_MAX, |question| async move {
        let answer = answer(&service.http(), &question.body).await;
        node.answer(&question, answer);
    });
    answering.await;
}

/// The answer of this node as JSON, or why it has none.
async fn answer<N: NodeHandle>(http: &HttpApi<N>, question: &[u8]) -> Result<Bytes, String> {
    let question = serde_json::from_slice(question)
        .map_err(|error| format!("its release does not know the question: {error}"))?;
    match question {
        Question::Report { after_ms } => encode(&Report::new(http, after_ms)),
        Question::Keyspaces => encode(&keyspaces::report(&http.api).await),
        Question::Key(key) => encode(&key.answer(&http.api.node).await?),
    }
}

fn encode<T: Serialize>(value: &T) -> Result<Bytes, String> {
    let json = serde_json::to_vec(value);
    json.map(Bytes::from).map_err(|error| error.to_string())
}
