//! The registry of this node's open connections, for `CLIENT LIST`, `KILL` and `UNBLOCK`, and for redirected invalidations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_core::NodeId;
use sterna_placement::Topology;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::node::{InvalidationQueue, StaleKeys};

/// A page of `CLIENT LIST` ends at this size, because it must fit into one message between nodes.
const PAGE_BYTES_FULL: usize = 256 << 10;

/// The part of a connection that other connections can access.
#[derive(Debug)]
pub(super) struct ClientRecord {
    pub(super) id: u64,
    pub(super) address: SocketAddr,
    connected_at: Instant,
    info: Mutex<ClientInfo>,
    /// Ends the connection.
    pub(super) kill: CancellationToken,
    /// The invalidations that other connections redirect to this one.
    pub(super) redirected: Arc<InvalidationQueue>,
}

/// The mutable fields of `CLIENT INFO`.
#[derive(Clone, Debug)]
pub(super) struct ClientInfo {
    pub(super) name: Bytes,
    pub(super) lib_name: Bytes,
    pub(super) lib_version: Bytes,
    pub(super) user: String,
    pub(super) database: u8,
    pub(super) protocol: u8,
    /// The number of queued commands, inside `MULTI`.
    pub(super) queued: Option<usize>,
    /// The number of watched keys.
    pub(super) watched: usize,
    /// The numbers of subscribed channels, patterns and shard channels.
    pub(super) subscriptions: [usize; 3],
    pub(super) command: &'static str,
    pub(super) last_active: Instant,
    /// The reply to `CLIENT GETREDIR`.
    pub(super) redirect: i64,
    pub(super) blocking: Blocking,
}

/// Whether a connection waits in a blocking command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Blocking {
    No,
    Yes,
    /// `CLIENT UNBLOCK` has told the command to stop waiting.
    Unblocked(Unblock),
}

/// How `CLIENT UNBLOCK` ends a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Unblock {
    Timeout,
    Error,
}

/// Matches the connections that meet all of the given conditions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ClientFilter {
    /// Restricts the caller to the connections of this token.
    pub(super) owner: Option<String>,
    pub(super) ids: Option<BTreeSet<u64>>,
    pub(super) except: Option<u64>,
    pub(super) address: Option<String>,
    pub(super) listen_address: Option<String>,
    pub(super) user: Option<String>,
    pub(super) kind: Option<ClientKind>,
    pub(super) age_min_s: Option<u64>,
}

/// The `TYPE` option of `CLIENT LIST` and `CLIENT KILL`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum ClientKind {
    Normal,
    Subscriber,
    /// Masters and replicas. Sterna has no such connections.
    Server,
}

/// A page of `CLIENT LIST`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) lines: String,
    /// The id after which the next page begins, if there may be one.
    pub(super) next: Option<u64>,
}

impl ClientFilter {
    fn matches(&self, client: &ClientRecord, listen: &str) -> bool {
        let info = client.info();
        let kind = if info.is_subscribed() {
            ClientKind::Subscriber
        } else {
            ClientKind::Normal
        };
        let allows = |wanted: &Option<String>, text: &str| wanted.iter().all(|it| it == text);
        self.ids.iter().all(|ids| ids.contains(&client.id))
            && self.except != Some(client.id)
            && self.kind.is_none_or(|wanted| wanted == kind)
            && Some(client.connected_at.elapsed().as_secs()) >= self.age_min_s
            && allows(&self.owner, &info.user)
            && allows(&self.user, &info.user)
            && allows(&self.listen_address, listen)
            && (self.address.iter()).all(|it| *it == client.address.to_string())
    }
}

impl ClientInfo {
    pub(super) fn is_subscribed(&self) -> bool {
        self.subscriptions != [0; 3]
    }
}

impl ClientRecord {
    pub(super) fn info(&self) -> MutexGuard<'_, ClientInfo> {
        self.info.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the client's blocking command. Returns whether the client was blocked.
    pub(super) fn unblock(&self, reason: Unblock) -> bool {
        let blocking = &mut self.info().blocking;
        let is_blocked = *blocking == Blocking::Yes;
        if is_blocked {
            *blocking = Blocking::Unblocked(reason);
        }
        is_blocked
    }

    /// The client's line in `CLIENT LIST`, without a line break.
    pub(super) fn line(&self, listen: &str) -> String {
        let info = self.info().clone();
        let flags = [
            info.is_subscribed().then_some('P'),
            info.queued.map(|_| 'x'),
            (info.blocking == Blocking::Yes).then_some('b'),
            (info.redirect >= 0).then_some('t'),
        ];
        let flags: String = flags.into_iter().flatten().collect();
        let flags = if flags.is_empty() { "N" } else { &flags };
        let [sub, psub, ssub] = info.subscriptions;
        let queued = info
            .queued
            .map_or(-1, |count| i64::try_from(count).unwrap_or(i64::MAX));
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        format!(
            "id={} addr={} laddr={listen} fd=0 name={} age={} idle={} flags={flags} db={} sub={sub} psub={psub} ssub={ssub} \
             multi={queued} watch={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={} \
             user={} redir={} resp={} lib-name={} lib-ver={}",
            self.id,
            self.address,
            text(&info.name),
            self.connected_at.elapsed().as_secs(),
            info.last_active.elapsed().as_secs(),
            info.database,
            info.watched,
            info.command,
            info.user,
            info.redirect,
            info.protocol,
            text(&info.lib_name),
            text(&info.lib_version),
        )
    }
}

/// Removes a connection from the registry when dropped.
#[derive(Debug)]
pub(super) struct Registration<'a> {
    clients: &'a Clients,
    pub(super) record: Arc<ClientRecord>,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.clients.lock().open.remove(&self.record.id);
    }
}

/// All open connections.
#[derive(Debug)]
pub(super) struct Clients(Mutex<Registry>);

#[derive(Debug)]
struct Registry {
    first_id: u64,
    total: u64,
    open: BTreeMap<u64, Arc<ClientRecord>>,
}

impl Clients {
    pub(super) fn new(node: NodeId) -> Self {
        Self(Mutex::new(Registry {
            // Clients may still know ids from before a restart.
            first_id: first_id(node) + fastrand::u64(..1 << 31),
            total: 0,
            open: BTreeMap::new(),
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a connection until the result is dropped.
    pub(super) fn add(&self, address: SocketAddr) -> Registration<'_> {
        let mut all = self.lock();
        let id = all.first_id + all.total;
        all.total += 1;
        let now = Instant::now();
        let record = Arc::new(ClientRecord {
            id,
            address,
            connected_at: now,
            info: Mutex::new(ClientInfo {
                name: Bytes::new(),
                lib_name: Bytes::new(),
                lib_version: Bytes::new(),
                user: String::new(),
                database: 0,
                protocol: 2,
                queued: None,
                watched: 0,
                subscriptions: [0; 3],
                command: "NULL",
                last_active: now,
                redirect: -1,
                blocking: Blocking::No,
            }),
            kill: CancellationToken::new(),
            redirected: Arc::default(),
        });
        all.open.insert(record.id, Arc::clone(&record));
        Registration {
            clients: self,
            record,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.lock().open.len()
    }

    /// The number of connections since the start.
    pub(super) fn total(&self) -> u64 {
        self.lock().total
    }

    /// The matching connections, ordered by id. `listen` is the address of this endpoint.
    pub(super) fn select(&self, filter: &ClientFilter, listen: &str) -> Vec<Arc<ClientRecord>> {
        let mut all: Vec<_> = self.lock().open.values().cloned().collect();
        all.retain(|client| filter.matches(client, listen));
        all
    }

    /// The page of matching connections that begins after the id `after`.
    pub(super) fn page(&self, filter: &ClientFilter, after: u64, listen: &str) -> Page {
        let mut page = Page::default();
        let selected = self.select(filter, listen);
        for client in selected.iter().filter(|client| client.id > after) {
            // Writing to a string does not fail.
            _ = writeln!(page.lines, "{}", client.line(listen));
            if page.lines.len() >= PAGE_BYTES_FULL {
                page.next = Some(client.id);
                break;
            }
        }
        page
    }

    /// Queues redirected invalidations for a connection. Returns whether the connection exists.
    pub(super) fn invalidate(&self, id: u64, all: Vec<StaleKeys>) -> bool {
        let Some(client) = self.lock().open.get(&id).cloned() else {
            return false;
        };
        for stale in all {
            client.redirected.push(stale);
        }
        true
    }
}

/// The lowest client id of a node. The upper bits identify the node, and every id is exact as a 64-bit float.
pub(super) fn first_id(node: NodeId) -> u64 {
    u64::from(node.0 % (1 << 20)) << 32 | 1
}

/// The address of a node's endpoint.
pub(super) fn listen_address(topology: &Topology, node: NodeId) -> &str {
    let node = topology.node(node);
    node.and_then(|node| node.redis.as_deref()).unwrap_or("")
}
