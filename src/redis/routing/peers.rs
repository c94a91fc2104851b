//! Requests between the Redis endpoints of a region, which make them look like one server.
//!
//! The sender has checked its client's permissions. A request is delivered at most once.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sterna_core::node::View;
use sterna_core::{NodeId, RegionId};

use crate::api::{Api, NodeHandle};
use crate::redis::clients::{Clients, Selection, Unblock, first_id, listen_address};

/// How long a node of the same region may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A request to another endpoint, sent as JSON.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// Lists the matching connections after this id. Returns a [`Page`](crate::redis::clients::Page).
    List(Selection, u64),
    /// Closes the matching connections. Returns their number.
    Kill(Selection),
    /// Unblocks the matching connections. Returns how many were blocked.
    Unblock(Selection, Unblock),
    /// Returns a [`RegionReport`] for each other region.
    Regions,
}

/// The state of replication with another region, as the leaders on one node see it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RegionReport {
    pub(crate) region: RegionId,
    pub(crate) is_reachable: bool,
    pub(crate) lag_ms: Option<u64>,
    pub(crate) backlog: u64,
}

impl RegionReport {
    fn all(view: &View) -> Vec<Self> {
        let millis = |lag: Duration| u64::try_from(lag.as_millis()).unwrap_or(u64::MAX);
        let reports = view.regions.iter().map(|(region, state)| Self {
            region: *region,
            is_reachable: state.is_reachable,
            lag_ms: state.lag.map(millis),
            backlog: state.backlog,
        });
        reports.collect()
    }
}

/// The nodes of this region, this one last.
pub(crate) fn region_nodes<N: NodeHandle>(api: &Api<N>) -> Vec<NodeId> {
    let me = api.node.node();
    let region = api.topology.region_of(me).into_iter();
    let nodes = region.flat_map(|region| &region.nodes).map(|node| node.id);
    nodes.filter(|node| *node != me).chain([me]).collect()
}

/// The node of this region that assigned a client id.
pub(crate) fn node_of<N: NodeHandle>(client: u64, api: &Api<N>) -> Option<NodeId> {
    let mut nodes = region_nodes(api).into_iter().rev();
    nodes.find(|node| first_id(*node) >> 32 == client >> 32)
}

/// Sends a request to a node, which may be this one. `None` if the node does not answer.
pub(crate) async fn ask<N: NodeHandle, T: DeserializeOwned>(
    node: NodeId,
    question: &Question,
    clients: &Clients,
    api: &Api<N>,
) -> Option<T> {
    let question = encode(question).ok()?;
    let answer = if node == api.node.node() {
        answer(&question, clients, &api.node).ok()?
    } else {
        let asked = api.node.ask_redis(node, question, ANSWER_TIMEOUT);
        asked.await.ok()?
    };
    serde_json::from_slice(&answer).ok()
}

/// Answers the requests of other nodes until the future is dropped.
pub(crate) async fn answer_all<N: NodeHandle>(clients: &Clients, node: &N) {
    while let Some(question) = node.next_redis_question().await {
        node.answer(&question, answer(&question.body, clients, node));
    }
}

fn answer<N: NodeHandle>(question: &[u8], clients: &Clients, node: &N) -> Result<Bytes, String> {
    let question = serde_json::from_slice(question)
        .map_err(|error| format!("its release does not know the question: {error}"))?;
    let topology = node.topology();
    let listen = listen_address(&topology, node.node());
    match question {
        Question::List(selection, after) => encode(&clients.page(&selection, after, listen)),
        Question::Kill(selection) => {
            let selected = clients.select(&selection, listen);
            selected.iter().for_each(|client| client.kill.cancel());
            encode(&selected.len())
        }
        Question::Unblock(selection, how) => {
            let selected = clients.select(&selection, listen);
            encode(&selected.iter().filter(|it| it.unblock(how)).count())
        }
        Question::Regions => encode(&RegionReport::all(&node.view())),
    }
}

fn encode<T: Serialize>(value: &T) -> Result<Bytes, String> {
    let json = serde_json::to_vec(value);
    json.map(Bytes::from).map_err(|error| error.to_string())
}
