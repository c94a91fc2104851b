//! Reads all data of a keyspace, and then its changes.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;
use sterna_wire::json::{KeyspaceEntry, NodeEntry, Status};

use crate::http::{Client, Error, keyspace_path, segment};

use super::super::CommandError;
use super::backoff::Backoff;

/// The position before all data.
pub(super) const START: &str = "start";
/// Most lines of a page while all data is read, so that other clients of the node need not wait.
const SCANNED_LINES: usize = 100;
/// Most lines of a page that has only changes. It must have room for all that clients write meanwhile.
const CHANGED_LINES: usize = 10_000;

/// A page of lines. They stay as the node has written them, because a later release may know more fields than this one.
#[derive(Deserialize)]
pub(super) struct Page {
    pub(super) items: Vec<Box<RawValue>>,
    next: String,
    /// Whether the reader now has exactly what the keyspace has.
    pub(super) is_current: bool,
}

impl Page {
    pub(super) fn text(&self) -> String {
        let lines = self.items.iter().flat_map(|line| [line.get(), "\n"]);
        lines.collect()
    }
}

/// Reads a keyspace page by page. If a node does not answer, it asks another one.
pub(super) struct Feed {
    client: Client,
    others: VecDeque<Client>,
    path: String,
    /// More parameters of the query. Each begins with `&`.
    pub(super) parameters: String,
    /// The position after the last page.
    pub(super) position: String,
    has_all: bool,
    patience: Duration,
}

impl Feed {
    /// A feed that goes on at `position`.
    pub(super) fn new(
        (client, status): (&Client, &Status),
        keyspace: &str,
        position: &str,
        patience: Duration,
    ) -> Result<Self, CommandError> {
        let mut clients = clients((client, status), keyspace)?;
        Ok(Self {
            client: clients.pop_front().unwrap_or_else(|| client.clone()),
            others: clients,
            path: keyspace_path("changes", keyspace),
            parameters: String::new(),
            position: position.to_owned(),
            has_all: position != START,
            patience,
        })
    }

    pub(super) async fn next(&mut self) -> Result<Page, Error> {
        let after = segment(self.position.as_bytes());
        let (path, more) = (&self.path, &self.parameters);
        let limit = if self.has_all {
            CHANGED_LINES
        } else {
            SCANNED_LINES
        };
        let path = format!("{path}?after={after}&limit={limit}{more}");
        let mut backoff = Backoff::new(self.patience);
        loop {
            match self.client.get_json::<Page>(&path).await {
                Ok(reply) => {
                    self.position.clone_from(&reply.body.next);
                    self.has_all |= reply.body.is_current;
                    return Ok(reply.body);
                }
                Err(error) => backoff.pause(error).await?,
            }
            if let Some(next) = self.others.pop_front() {
                self.others.push_back(mem::replace(&mut self.client, next));
            }
        }
    }
}

pub(super) fn find_keyspace<'a>(
    status: &'a Status,
    name: &str,
) -> Result<&'a KeyspaceEntry, CommandError> {
    let mut keyspaces = status.keyspaces.iter();
    let found = keyspaces.find(|keyspace| keyspace.name == name);
    found.ok_or_else(|| {
        let names = status
            .keyspaces
            .iter()
            .map(|keyspace| keyspace.name.as_str());
        let names: Vec<&str> = names.collect();
        let names = names.join(", ");
        CommandError::usage(format!("there is no keyspace `{name}`: use one of {names}"))
    })
}

/// A client of a node that has a keyspace, of the endpoint's region if possible.
pub(super) fn nearest(
    (client, status): (&Client, &Status),
    keyspace: &str,
) -> Result<Client, CommandError> {
    let nearest = clients((client, status), keyspace)?.pop_front();
    Ok(nearest.unwrap_or_else(|| client.clone()))
}

/// Clients of all nodes that have a keyspace: first that of the endpoint, then others of its region.
fn clients(
    (client, status): (&Client, &Status),
    keyspace: &str,
) -> Result<VecDeque<Client>, CommandError> {
    let regions = &find_keyspace(status, keyspace)?.regions;
    let nodes = status.nodes.iter();
    let mut nodes: Vec<&NodeEntry> = nodes.filter(|n| regions.contains(&n.region)).collect();
    nodes.sort_by_key(|node| (node.region != status.region, node.node != status.node));
    let clients = nodes.into_iter().map(|node| {
        if node.node == status.node {
            client.clone()
        } else {
            client.at(&node.http)
        }
    });
    Ok(clients.collect())
}
