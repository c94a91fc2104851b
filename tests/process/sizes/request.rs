//! Sends requests of any size and protocol, and tells a refusal from a failure.
//!
//! A request is a text: Redis commands with `|` between them, `METHOD PATH BODY` for HTTP, or `OPERATION BODY` for tables.

use std::io::{self, ErrorKind};

use bytes::Bytes;
use serde_json::Value;
use sterna_core::evaluation::Reply;

use crate::harness::{HttpClient, ProcessCluster, call_head, leaves, text_of};

/// A node may close the connection while a client still sends a request that exceeds one of these limits.
const VALUE_BYTES_MAX: usize = 8 << 20;
const ARGUMENTS_MAX: usize = 262_144;
/// Each Redis error about a limit has one of these texts.
const LIMIT_ERRORS: [&str; 6] = [
    "at most",
    "more than",
    "too long",
    "too big",
    "time limit",
    "Protocol error",
];

#[derive(Debug)]
pub(super) enum Error {
    /// The request exceeds a limit.
    Refused(String),
    /// Anything else, such as a timeout. The request may have taken effect.
    Failed(String),
}

/// Sends a request through a node that has to forward it, if the region has one. Returns the strings in the reply.
pub(super) fn send(
    cluster: &ProcessCluster,
    region: &str,
    keyspace: &str,
    request: &str,
) -> Result<Vec<Bytes>, Error> {
    let node = follower(cluster, region, keyspace);
    if keyspace == "redis" {
        return send_redis(cluster, &node, request);
    }

    let (operation, rest) = request.split_once(' ').unwrap();
    if keyspace == "tables" {
        return send_http(cluster, &node, &call_head(keyspace, operation), rest);
    }

    let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
    send_http(
        cluster,
        &node,
        &format!("{operation} {path}\nsterna-timeout: 60s"),
        body,
    )
}

/// A node that does not lead the keyspace's partition, or else the only node of the region.
fn follower(cluster: &ProcessCluster, region: &str, keyspace: &str) -> String {
    let first = format!("{region}-1");
    let leaders = cluster.get(&first, &format!("leaders/{keyspace}"));
    let follows =
        |node: &String| node.starts_with(region) && leaders["leaders"][0] != cluster.endpoint(node);
    cluster.nodes().into_iter().find(follows).unwrap_or(first)
}

fn send_redis(cluster: &ProcessCluster, node: &str, request: &str) -> Result<Vec<Bytes>, Error> {
    let commands = Vec::from_iter(
        request
            .split('|')
            .map(|line| Vec::from_iter(line.trim().split(' '))),
    );
    let is_oversized = request.len() > VALUE_BYTES_MAX || commands[0].len() > ARGUMENTS_MAX;
    let replies = cluster.redis(node).pipeline_args(&commands);
    let replies = replies.map_err(|error| connection_error(&error, is_oversized))?;

    let error = replies
        .iter()
        .find(|reply| matches!(reply, Reply::Error(_)));
    match error.map(text_of) {
        None => Ok(leaves(replies.last().unwrap())),
        Some(text) if LIMIT_ERRORS.iter().any(|part| text.contains(part)) => {
            Err(Error::Refused(text))
        }
        Some(text) => Err(Error::Failed(text)),
    }
}

fn send_http(
    cluster: &ProcessCluster,
    node: &str,
    head: &str,
    body: &str,
) -> Result<Vec<Bytes>, Error> {
    let mut client = HttpClient::connect(&cluster.endpoint(node)).unwrap();
    let response = client.try_send(head, body);
    let response =
        response.map_err(|error| connection_error(&error, body.len() > VALUE_BYTES_MAX))?;
    match response.status {
        200 | 204 => {}
        400 | 413 if !response.body.contains("Throttling") => {
            return Err(Error::Refused(response.body));
        }
        _ => return Err(Error::Failed(response.body)),
    }

    if !response.body.starts_with('{') {
        return Ok(vec![response.body.into()]);
    }

    // Each item of a batch can fail by itself.
    let reply = response.json();
    let mut results = reply["results"].as_array().into_iter().flatten();
    match results.find_map(|result| result.get("error")) {
        Some(error) => Err(Error::Failed(error.to_string())),
        None => Ok(strings(reply)),
    }
}

fn connection_error(error: &io::Error, is_oversized: bool) -> Error {
    let closed = [
        ErrorKind::BrokenPipe,
        ErrorKind::ConnectionReset,
        ErrorKind::UnexpectedEof,
    ];
    if is_oversized && closed.contains(&error.kind()) {
        Error::Refused(error.to_string())
    } else {
        Error::Failed(error.to_string())
    }
}

fn strings(value: Value) -> Vec<Bytes> {
    match value {
        Value::String(text) => vec![text.into()],
        Value::Array(items) => items.into_iter().flat_map(strings).collect(),
        Value::Object(fields) => fields.into_values().flat_map(strings).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}
