//! The open connections, for `CLIENT LIST`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// What others may know about a connection.
#[derive(Debug)]
pub(super) struct ClientRecord {
    pub(super) id: u64,
    pub(super) address: SocketAddr,
    began: Instant,
    shown: Mutex<Shown>,
    /// Ends the connection.
    pub(super) kill: CancellationToken,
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
    /// See [`Session::subscriptions`](super::session::Session::subscriptions).
    pub(super) subscriptions: [usize; 3],
    pub(super) command: &'static str,
    pub(super) used: Instant,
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

    /// A line for `CLIENT LIST`, without its end.
    pub(super) fn line(&self, listen: &str) -> String {
        let shown = self.shown().clone();
        let flags = match shown.queued {
            Some(_) => "x",
            None if shown.is_subscribed() => "P",
            None => "N",
        };
        let [sub, psub, ssub] = shown.subscriptions;
        let queued = shown
            .queued
            .map_or(-1, |count| i64::try_from(count).unwrap_or(i64::MAX));
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        format!(
            "id={} addr={} laddr={listen} fd=0 name={} age={} idle={} flags={flags} db={} sub={sub} psub={psub} ssub={ssub} \
             multi={queued} watch={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={} \
             user={} redir=-1 resp={} lib-name={} lib-ver={}",
            self.id,
            self.address,
            text(&shown.name),
            self.began.elapsed().as_secs(),
            shown.used.elapsed().as_secs(),
            shown.database,
            shown.watched,
            shown.command,
            shown.user,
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
#[derive(Debug, Default)]
pub(super) struct Clients(Mutex<Numbered>);

#[derive(Debug, Default)]
struct Numbered {
    last: u64,
    open: BTreeMap<u64, Arc<ClientRecord>>,
}

impl Clients {
    fn lock(&self) -> MutexGuard<'_, Numbered> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a connection, until the result is dropped.
    pub(super) fn add(&self, address: SocketAddr) -> Registration<'_> {
        let mut all = self.lock();
        all.last += 1;
        let now = Instant::now();
        let record = Arc::new(ClientRecord {
            id: all.last,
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
            }),
            kill: CancellationToken::new(),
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
        self.lock().last
    }

    /// Those that this user may see: all, or those with the same token.
    pub(super) fn visible(&self, user: Option<&str>) -> Vec<Arc<ClientRecord>> {
        let all: Vec<_> = self.lock().open.values().cloned().collect();
        let is_visible =
            |client: &Arc<ClientRecord>| user.is_none_or(|user| client.shown().user == user);
        all.into_iter().filter(is_visible).collect()
    }
}

/// The lines of these connections.
pub(super) fn list(clients: &[Arc<ClientRecord>], listen: &str) -> String {
    let mut text = String::new();
    for client in clients {
        // Writing to a string does not fail.
        _ = writeln!(text, "{}", client.line(listen));
    }
    text
}
