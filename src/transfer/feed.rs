//! Reads all data of a keyspace, and then its changes.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::time::Duration;

use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny};
use serde_json::json;
use sterna_client::internal::{Failure, JsonReply, keyspace_path, segment};
use sterna_client::{Client, Error, Outcome};
use sterna_command::backoff::Backoff;
use sterna_command::merge_policy::policy_of;
use sterna_command::{CommandError, Result};
use sterna_core::Consistency;
use sterna_placement::MergePolicy;
use sterna_wire::RawJson;
use sterna_wire::feed::BulkDeletion;
use sterna_wire::json::{KeyspaceEntry, NodeEntry, Status};
use tokio::time::Instant;

use crate::page_limit::{PAGE_RECORDS_MAX, PAGE_RECORDS_MIN, PageCost, PageLimit};

/// The position before all data.
pub const START: &str = "start";
/// The position after the latest change.
pub const NOW: &str = "now";
/// Bounds for the timeout of a request, so that a hung node leaves time for retries at others.
const TIMEOUTS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));
/// Each page polls all partitions and carries their positions. With so many records for each, that is a small part of its cost.
const PAGE_RECORDS_PER_PARTITION: usize = 6;
/// A longer position is sent in the body. Many proxies take only 8 KiB for the head of a request.
const URL_POSITION_BYTES_MAX: usize = 4 << 10;
/// How long a current feed rests for each of its partitions; see [`Feed::is_resting`].
const REST_PER_PARTITION: Duration = Duration::from_millis(1);
/// The same for each keyspace of its reader. It is several times what a request takes.
const REST_PER_KEYSPACE: Duration = Duration::from_millis(10);

/// A page of change records. They stay raw JSON, because a later release may send fields that this one does not know.
#[derive(Deserialize)]
pub struct Page {
    /// The records.
    #[serde(skip)]
    pub items: Vec<RecordText>,
    /// Only checks that the page has a list of records.
    #[serde(rename = "items")]
    _list: Vec<IgnoredAny>,
    next: String,
    /// Whether the reader now has exactly what the keyspace has.
    pub is_current: bool,
    #[serde(default)]
    pub(crate) is_behind: bool,
    /// The flushes and deleted tables; see [`Feed::with_bulk_deletions`].
    #[serde(default)]
    pub bulk_deletions: Vec<BulkDeletion>,
    /// A session token that includes the page.
    #[serde(skip)]
    pub session: Option<String>,
}

/// The JSON of a change record, as the node has written it.
pub struct RecordText(Box<str>);

impl RecordText {
    /// The records in the member `items` of an answer.
    pub fn items_of(answer: RawJson<'_>) -> Vec<Self> {
        let records = answer
            .member("items")
            .into_iter()
            .flat_map(RawJson::elements);
        records.map(|it| Self(it.get().into())).collect()
    }

    /// The text.
    pub fn get(&self) -> &str {
        &self.0
    }
}

impl Page {
    fn parse(body: &[u8]) -> serde_json::Result<Self> {
        let text = str::from_utf8(body).map_err(serde_json::Error::custom)?;
        let (page, raw) = RawJson::parse_as::<Self>(text)?;

        Ok(Self {
            items: RecordText::items_of(raw),
            ..page
        })
    }

    /// The records, one in each line.
    pub fn text(&self) -> String {
        let mut text = String::with_capacity(self.bytes());
        text.extend(self.items.iter().flat_map(|record| [record.get(), "\n"]));
        text
    }

    /// The length of [`Self::text`].
    fn bytes(&self) -> usize {
        self.items.iter().map(|record| record.get().len() + 1).sum()
    }
}

/// Reads a keyspace page by page. If a node does not answer, it asks another one.
pub struct Feed {
    /// The node that is asked next, with its region.
    node: (String, Client),
    others: VecDeque<(String, Client)>,
    path: String,
    /// The fixed parameters of the query. Each ends with `&`.
    options: String,
    /// More parameters of the query. Each begins with `&`.
    pub parameters: String,
    /// The position after the last page.
    pub position: String,
    limit: PageLimit,
    /// When the last page arrived, or the feed was created.
    page_at: Instant,
    barrier: Barrier,
    may_rewind: bool,
    patience: Duration,
    partitions: u16,
    /// When the last page arrived, if it was current.
    current_at: Option<Instant>,
    is_replaced: bool,
}

/// Whether the node must first get what other regions have acknowledged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Barrier {
    None,
    Due,
    Passed,
}

impl Feed {
    /// Creates a feed that resumes at `position`.
    pub fn new(
        client: &Client,
        status: &Status,
        keyspace: &str,
        position: &str,
        patience: Duration,
    ) -> Result<Self> {
        let client = client.clone().or_timeout(request_timeout(patience));
        let entry = find_keyspace(status, keyspace)?;
        // Each page of a strong keyspace may take round trips between regions.
        let limit_min = if entry.strong {
            PAGE_RECORDS_MAX
        } else {
            let records = usize::from(entry.partition_count) * PAGE_RECORDS_PER_PARTITION;
            records.clamp(PAGE_RECORDS_MIN, PAGE_RECORDS_MAX)
        };
        let first_limit = if position == START {
            limit_min
        } else {
            PAGE_RECORDS_MAX
        };

        Ok(Self {
            node: nearest(&client, status, keyspace)?,
            others: nodes(&client, status, keyspace)?
                .into_iter()
                .skip(1)
                .collect(),
            path: keyspace_path("changes", keyspace),
            options: String::new(),
            parameters: String::new(),
            position: position.to_owned(),
            limit: PageLimit::new(first_limit, limit_min, request_timeout(patience)),
            page_at: Instant::now(),
            barrier: Barrier::None,
            may_rewind: false,
            patience,
            partitions: entry.partition_count,
            current_at: None,
            is_replaced: false,
        })
    }

    /// Asks for a single record, instead of the whole key, when the time to live of a large Redis key changes.
    pub fn with_expiry_of_keys(mut self) -> Self {
        self.options += "expiry=key&";
        self
    }

    /// Asks for the sequence numbers of stream entries. Without them, consumer groups report a wrong lag on the copy of a trimmed stream.
    pub fn with_numbers(mut self) -> Self {
        self.options += "entries=numbered&";
        self
    }

    /// Asks for flushes and deleted tables.
    pub fn with_bulk_deletions(mut self) -> Self {
        self.options += "bulk_deletions=true&";
        self
    }

    /// Restricts failover to the nearest region. Other regions may lack writes that it has acknowledged.
    pub fn within_region(mut self) -> Self {
        self.others.retain(|(region, _)| *region == self.node.0);
        self
    }

    /// Allows the feed to resume in a region that lacks changes which this reader has seen.
    pub fn with_rewind(mut self) -> Self {
        self.may_rewind = true;
        self
    }

    /// From now on, a page is current only with everything that was acknowledged before this call: in the region, or in all.
    pub fn catch_up(&mut self, consistency: Consistency) {
        self.current_at = None;
        // To wait for other regions with each page would be too slow to follow the writers.
        let each = Some(consistency.min(Consistency::Regional));
        for (_, client) in self.others.iter_mut().chain([&mut self.node]) {
            *client = client.clone().with_consistency(each);
        }
        if consistency == Consistency::AllRegions {
            self.barrier = Barrier::Due;
        }
    }

    /// From now on, a page is current only with whole transactions.
    pub fn complete_transactions(&mut self) {
        self.current_at = None;
        self.parameters += "&transactions=whole";
    }

    /// Whether the feed was current a moment ago. A reader of several keyspaces skips it then: otherwise each page of a large keyspace
    /// would poll all partitions of the others. The more `keyspaces` it reads, the longer is that moment.
    pub fn is_resting(&self, keyspaces: usize) -> bool {
        let keyspaces = u32::try_from(keyspaces).unwrap_or(u32::MAX);
        let rest = REST_PER_PARTITION * self.partitions.into() + REST_PER_KEYSPACE * keyspaces;
        self.current_at.is_some_and(|at| at.elapsed() < rest)
    }

    /// The region and client of the node that has given the last page.
    pub(crate) fn node(&self) -> (&str, &Client) {
        (&self.node.0, &self.node.1)
    }

    /// Whether the last error means that another keyspace has taken this one's name.
    pub fn is_replaced(&self) -> bool {
        self.is_replaced
    }

    /// Reads the next page, and moves the position behind it.
    pub async fn next(&mut self) -> Result<Page, Error> {
        self.current_at = None;
        let mut backoff = Backoff::new(self.patience);
        // Report an error that a node has sent in preference to a later connection error.
        let mut node_error = None;
        let (page, request_time) = loop {
            let sent_at = Instant::now();
            let error = match self.fetch().await {
                Ok(page) => break (page, sent_at.elapsed()),
                Err(failure) => {
                    self.is_replaced = is_of_replaced_keyspace(&failure);
                    failure.error
                }
            };
            self.limit.on_failure(sent_at.elapsed());
            if matches!(error, Error::Server { .. }) || error.outcome() == Outcome::Refused {
                node_error = Some(error.clone());
            }
            backoff.pause(node_error.clone().unwrap_or(error)).await?;
            if let Some(next) = self.others.pop_front() {
                self.others.push_back(mem::replace(&mut self.node, next));
            }
            if self.barrier == Barrier::Passed {
                // The next node may be in another region.
                self.barrier = Barrier::Due;
            }
        };
        self.position.clone_from(&page.next);
        self.current_at = page.is_current.then(Instant::now);

        let cost = PageCost {
            bytes: page.bytes(),
            request_time,
            turn_time: self.page_at.elapsed(),
        };
        self.limit.on_page(&page, cost);
        self.page_at = Instant::now();
        Ok(page)
    }

    async fn fetch(&mut self) -> Result<Page, Failure> {
        let (_, client) = &self.node;
        if self.barrier == Barrier::Due {
            let client = client
                .clone()
                .with_consistency(Some(Consistency::AllRegions));
            let path = format!("{}?{}after={NOW}", self.path, self.options);
            client.get_json::<Page>(&path).await?;
            self.barrier = Barrier::Passed;
        }

        let behind = if self.may_rewind {
            "&behind=rewind"
        } else {
            ""
        };
        let query = format!(
            "{}limit={}{behind}{}",
            self.options,
            self.limit.records(),
            self.parameters
        );
        let reply = self.request(&query).await?;
        Ok(Page {
            session: reply.metadata.session,
            ..reply.body
        })
    }

    /// Sends the position in the URL if it is short, and otherwise in the body.
    async fn request(&self, query: &str) -> Result<JsonReply<Page>, Failure> {
        let (_, client) = &self.node;
        if self.position.len() > URL_POSITION_BYTES_MAX {
            let path = format!("{}/read?{query}", self.path);
            let body = json!({ "after": self.position });
            return client.fetch_json(&path, Some(&body), Page::parse).await;
        }

        let after = segment(self.position.as_bytes());
        let path = format!("{}?after={after}&{query}", self.path);
        client.fetch_json(&path, None, Page::parse).await
    }
}

/// Whether a keyspace may have transactions over several partitions.
pub fn has_distributed_transactions(keyspace: &KeyspaceEntry) -> bool {
    policy_of(keyspace) == Some(MergePolicy::Tables) && keyspace.partition_count > 1
}

/// Whether an error says that another keyspace has taken the name of the one that was read.
pub fn is_of_replaced_keyspace(failure: &Failure) -> bool {
    failure.reason.as_deref() == Some("keyspace_replaced")
}

/// The timeout of each attempt of a request that is retried for `patience`.
pub fn request_timeout(patience: Duration) -> Duration {
    patience.clamp(TIMEOUTS.0, TIMEOUTS.1)
}

/// Says which of these regions the node cannot reach, if any.
pub fn cut_off<'a>(status: &Status, regions: impl Iterator<Item = &'a str>) -> Option<String> {
    let is_up = |region: &str| {
        region == status.region
            || status
                .peers
                .iter()
                .any(|peer| peer.up && peer.region == region)
    };
    let down: BTreeSet<&str> = regions.filter(|region| !is_up(region)).collect();
    let down = Vec::from_iter(down).join(", ");
    (!down.is_empty()).then(|| format!("{} cannot reach {down}", status.region))
}

/// The keyspace with this name, or an error for the user.
pub fn find_keyspace<'a>(status: &'a Status, name: &str) -> Result<&'a KeyspaceEntry> {
    let mut keyspaces = status.keyspaces.iter();
    let found = keyspaces.find(|keyspace| keyspace.name == name);
    found.ok_or_else(|| {
        let names = status.keyspaces.iter().map(|it| it.name.as_str());
        let names = Vec::from_iter(names).join(", ");
        CommandError::usage(format!("there is no keyspace `{name}`: use one of {names}"))
    })
}

/// The region and client of the nearest node that has a keyspace.
pub fn nearest(client: &Client, status: &Status, keyspace: &str) -> Result<(String, Client)> {
    let nearest = nodes(client, status, keyspace)?.pop_front();
    Ok(nearest.unwrap_or_else(|| (status.region.clone(), client.clone())))
}

/// The regions and clients of all nodes that have a keyspace: first the endpoint, then others of its region.
pub fn nodes(
    client: &Client,
    status: &Status,
    keyspace: &str,
) -> Result<VecDeque<(String, Client)>> {
    let regions = &find_keyspace(status, keyspace)?.regions;
    let nodes = status.nodes.iter();
    let mut nodes: Vec<&NodeEntry> = nodes.filter(|n| regions.contains(&n.region)).collect();
    nodes.sort_by_key(|node| (node.region != status.region, node.node != status.node));
    let clients = nodes.into_iter().map(|node| {
        let client = if node.node == status.node {
            client.clone()
        } else {
            client.at(&node.http)
        };
        (node.region.clone(), client)
    });
    Ok(clients.collect())
}
