//! Reads all data of a keyspace, and then its changes.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;
use sterna_core::{Consistency, Feature};
use sterna_wire::json::{KeyspaceEntry, NodeEntry, Status};

use crate::http::{Client, Error, keyspace_path, segment};

use super::super::CommandError;
use super::backoff::Backoff;

/// The position before all data.
pub(super) const START: &str = "start";
/// Lines of a page while all data is read, so that other clients of the node need not wait. More if the reader falls behind them.
const LINES_MIN: usize = 100;
/// Lines of a page that has only changes. It must have room for all that clients write meanwhile.
const LINES_MAX: usize = 10_000;

/// A page of lines. They stay as the node has written them, because a later release may know more fields than this one.
#[derive(Deserialize)]
pub(super) struct Page {
    pub(super) items: Vec<Box<RawValue>>,
    next: String,
    /// Whether the reader now has exactly what the keyspace has.
    pub(super) is_current: bool,
    #[serde(default)]
    is_behind: bool,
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
    /// With the beginning of the query.
    path: String,
    /// More parameters of the query. Each begins with `&`.
    pub(super) parameters: String,
    /// The position after the last page.
    pub(super) position: String,
    limit: usize,
    barrier: Barrier,
    patience: Duration,
}

/// Whether the node must first get what other regions have acknowledged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Barrier {
    None,
    Due,
    Passed,
}

impl Feed {
    /// A feed that goes on at `position`.
    pub(super) fn new(
        (client, status): (&Client, &Status),
        keyspace: &str,
        position: &str,
        patience: Duration,
    ) -> Result<Self, CommandError> {
        check_feed_level(status)?;
        let mut clients = clients((client, status), keyspace)?;
        Ok(Self {
            client: clients.pop_front().unwrap_or_else(|| client.clone()),
            others: clients,
            path: keyspace_path("changes", keyspace) + "?",
            parameters: String::new(),
            position: position.to_owned(),
            limit: if position == START {
                LINES_MIN
            } else {
                LINES_MAX
            },
            barrier: Barrier::None,
            patience,
        })
    }

    /// Asks for one line, not for all of a large Redis key, when its time to live changes.
    pub(super) fn with_expiry_of_keys(mut self, status: &Status) -> Self {
        if status.level >= Some(Feature::FeedKeyExpiry.level()) {
            self.path += "expiry=key&";
        }
        self
    }

    /// From now on, a page is current only with everything that was acknowledged before this call: in the region, or in all.
    pub(super) fn catch_up(&mut self, consistency: Consistency) {
        // To wait for other regions with each page would be too slow to follow the writers.
        let each = Some(consistency.min(Consistency::Regional));
        for client in self.others.iter_mut().chain([&mut self.client]) {
            *client = client.clone().with_consistency(each);
        }
        if consistency == Consistency::AllRegions {
            self.barrier = Barrier::Due;
        }
    }

    pub(super) async fn next(&mut self) -> Result<Page, Error> {
        let mut backoff = Backoff::new(self.patience);
        let page = loop {
            match self.ask().await {
                Ok(page) => break page,
                Err(error) => backoff.pause(error).await?,
            }
            if let Some(next) = self.others.pop_front() {
                self.others.push_back(mem::replace(&mut self.client, next));
            }
            if self.barrier == Barrier::Passed {
                // The next node may be in another region.
                self.barrier = Barrier::Due;
            }
        };
        self.position.clone_from(&page.next);
        self.limit = match (page.is_current, page.is_behind) {
            (true, _) => LINES_MAX,
            (false, true) => (self.limit * 2).min(LINES_MAX),
            (false, false) => (self.limit / 2).max(LINES_MIN),
        };
        Ok(page)
    }

    async fn ask(&mut self) -> Result<Page, Error> {
        let (path, limit, more) = (&self.path, self.limit, &self.parameters);
        if self.barrier == Barrier::Due {
            let client = self.client.clone();
            let client = client.with_consistency(Some(Consistency::AllRegions));
            client.get_json::<Page>(&format!("{path}after=now")).await?;
            self.barrier = Barrier::Passed;
        }
        let after = segment(self.position.as_bytes());
        let path = format!("{path}after={after}&limit={limit}{more}");
        Ok(self.client.get_json(&path).await?.body)
    }
}

/// Refuses to read or write the change feed of a cluster whose level has none. The node would answer `unavailable`, and the
/// request would be repeated in vain.
pub(super) fn check_feed_level(status: &Status) -> Result<(), CommandError> {
    // A node that is not ready may be about to learn a higher level.
    match status.level.filter(|_| status.ready) {
        Some(level) if !Feature::Feed.is_in(level) => Err(CommandError::usage(format!(
            "this command needs the change feed of level {}, but the cluster has level {level}, so that nodes of earlier releases can \
             take part. If all nodes run this release, type `sterna upgrade finish`",
            Feature::Feed.level()
        ))),
        Some(_) | None => Ok(()),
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
