//! The open connections of this node, as other connections see them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_core::NodeId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::node::{Inbox, Stale};
use crate::placement::Topology;

/// A page with so many bytes gets no further lines. It must fit into an answer to another node.
const PAGE_BYTES_FULL: usize = 256 << 10;

/// What others may know about a connection.
#[derive(Debug)]
pub(super) struct ClientRecord {
    pub(super) id: u64,
    pub(super) address: SocketAddr,
    began: Instant,
    shown: Mutex<Shown>,
    /// Ends the connection.
    pub(super) kill: CancellationToken,
    /// The invalidations that other connections redirect to this one.
    pub(super) redirected: Arc<Inbox>,
}

/// The part that changes.
#[derive(Clone, Debug)]
pub(super) struct Shown {
    pub(super) name: Bytes,
    pub(super) lib_name: Bytes,
    pub(super) lib_version: Bytes,
    pub(super) user: String,
    pub(super) database: u8,
    pub(super) protocol: u8,
    /// The commands in its transaction.
    pub(super) queued: Option<usize>,
    /// Keys that it watches.
    pub(super) watched: usize,
    /// See [`ClientState::subscriptions`](super::connection::client_state::ClientState::subscriptions).
    pub(super) subscriptions: [usize; 3],
    pub(super) command: &'static str,
    pub(super) used: Instant,
    /// See [`ClientState::redirect`](super::connection::client_state::ClientState::redirect).
    pub(super) redirect: i64,
    pub(super) blocking: Blocking,
}

/// Whether a connection waits in a blocking command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Blocking {
    No,
    Yes,
    /// It must stop waiting.
    Ended(Unblock),
}

/// How `CLIENT UNBLOCK` ends a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Unblock {
    Timeout,
    Error,
}

/// The connections for which all of this holds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Selection {
    /// The only token whose connections the client may see.
    pub(super) owner: Option<String>,
    pub(super) ids: Option<BTreeSet<u64>>,
    pub(super) except: Option<u64>,
    pub(super) address: Option<String>,
    pub(super) listen_address: Option<String>,
    pub(super) user: Option<String>,
    pub(super) kind: Option<ClientKind>,
}

/// A `TYPE` of connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum ClientKind {
    Normal,
    Subscriber,
    /// Masters and replicas. There are none.
    Server,
}

/// Some lines of `CLIENT LIST`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) lines: String,
    /// The id after which to go on, if there may be more.
    pub(super) next: Option<u64>,
}

impl Selection {
    fn has(&self, client: &ClientRecord, listen: &str) -> bool {
        let shown = client.shown();
        let kind = if shown.is_subscribed() {
            ClientKind::Subscriber
        } else {
            ClientKind::Normal
        };
        let allows = |wanted: &Option<String>, text: &str| wanted.iter().all(|it| it == text);
        self.ids.iter().all(|ids| ids.contains(&client.id))
            && self.except != Some(client.id)
            && self.kind.is_none_or(|wanted| wanted == kind)
            && allows(&self.owner, &shown.user)
            && allows(&self.user, &shown.user)
            && allows(&self.listen_address, listen)
            && (self.address.iter()).all(|it| *it == client.address.to_string())
    }
}

impl Shown {
    pub(super) fn is_subscribed(&self) -> bool {
        self.subscriptions != [0; 3]
    }
}

impl ClientRecord {
    pub(super) fn shown(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends its blocking command. Returns whether it has one.
    pub(super) fn unblock(&self, how: Unblock) -> bool {
        let blocking = &mut self.shown().blocking;
        let is_blocked = *blocking == Blocking::Yes;
        if is_blocked {
            *blocking = Blocking::Ended(how);
        }
        is_blocked
    }

    /// A line for `CLIENT LIST`, without its end.
    pub(super) fn line(&self, listen: &str) -> String {
        let shown = self.shown().clone();
        let flags = [
            shown.is_subscribed().then_some('P'),
            shown.queued.map(|_| 'x'),
            (shown.blocking == Blocking::Yes).then_some('b'),
            (shown.redirect >= 0).then_some('t'),
        ];
        let flags: String = flags.into_iter().flatten().collect();
        let flags = if flags.is_empty() { "N" } else { &flags };
        let [sub, psub, ssub] = shown.subscriptions;
        let queued = shown
            .queued
            .map_or(-1, |count| i64::try_from(count).unwrap_or(i64::MAX));
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        format!(
            "id={} addr={} laddr={listen} fd=0 name={} age={} idle={} flags={flags} db={} sub={sub} psub={psub} ssub={ssub} \
             multi={queued} watch={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={} \
             user={} redir={} resp={} lib-name={} lib-ver={}",
            self.id,
            self.address,
            text(&shown.name),
            self.began.elapsed().as_secs(),
            shown.used.elapsed().as_secs(),
            shown.database,
            shown.watched,
            shown.command,
            shown.user,
            shown.redirect,
            shown.protocol,
            text(&shown.lib_name),
            text(&shown.lib_version),
        )
    }
}

/// A connection among the others, while it is open.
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
pub(super) struct Clients(Mutex<Numbered>);

#[derive(Debug)]
struct Numbered {
    first_id: u64,
    /// The number of connections since the start.
    total: u64,
    open: BTreeMap<u64, Arc<ClientRecord>>,
}

impl Clients {
    pub(super) fn new(node: NodeId) -> Self {
        Self(Mutex::new(Numbered {
            // Clients may still know ids from before a restart.
            first_id: first_id(node) + fastrand::u64(..1 << 31),
            total: 0,
            open: BTreeMap::new(),
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Numbered> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a connection, until the result is dropped.
    pub(super) fn add(&self, address: SocketAddr) -> Registration<'_> {
        let mut all = self.lock();
        let id = all.first_id + all.total;
        all.total += 1;
        let now = Instant::now();
        let record = Arc::new(ClientRecord {
            id,
            address,
            began: now,
            shown: Mutex::new(Shown {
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
                used: now,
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

    /// The connections of a selection, in order. `listen` is the address of this endpoint.
    pub(super) fn select(&self, selection: &Selection, listen: &str) -> Vec<Arc<ClientRecord>> {
        let mut all: Vec<_> = self.lock().open.values().cloned().collect();
        all.retain(|client| selection.has(client, listen));
        all
    }

    /// The lines of the first connections of a selection after an id.
    pub(super) fn page(&self, selection: &Selection, after: u64, listen: &str) -> Page {
        let mut page = Page::default();
        let selected = self.select(selection, listen);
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

    /// Gives invalidations to a connection. Returns whether it exists.
    pub(super) fn invalidate(&self, id: u64, all: Vec<Stale>) -> bool {
        let Some(client) = self.lock().open.get(&id).cloned() else {
            return false;
        };
        for stale in all {
            client.redirected.push(stale);
        }
        true
    }
}

/// The lowest id of a node's connections. Its upper bits tell the nodes of a region apart, and it is exact as a floating-point number.
pub(super) fn first_id(node: NodeId) -> u64 {
    u64::from(node.0 % (1 << 20)) << 32 | 1
}

/// The address of a node's endpoint.
pub(super) fn listen_address(topology: &Topology, node: NodeId) -> &str {
    let node = topology.node(node);
    node.and_then(|node| node.redis.as_deref()).unwrap_or("")
}
