//! Keeps this node connected with one peer.
//!
//! It is enough if one of the two nodes can reach the other. The node with the smaller id dials whenever there is no connection, the
//! other one only if there has been none for [`DIAL_AFTER`]. So normally one connection is opened. If both dial at the same time, both
//! keep the same connection: see [`Origin::replaces`].

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use quinn::{Connection, ConnectionError};
use sterna_placement::membership::Member;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinError;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use sterna_core::{Duration, NodeId};

use super::connection::{ConnectionEnd, EventSender, PeerConnection, PeerError};
use super::dial::{DialError, Dialer};
use super::greeting::{Greeter, GreetingError, Greetings};
use super::silence::Silence;
use super::tls::{NOT_IN_TOPOLOGY, TrustedPeers, VersionError};
use super::transport::{CLOSE_PROTOCOL_ERROR, CLOSE_REMOVED, Distance};

/// The node with the larger id dials after this time without a connection. On most links, the other node has connected by then.
const DIAL_AFTER: Duration = Duration::from_millis(500);
/// Once the peer has answered a handshake, a silent connection has this long to answer, too. It covers delayed and lost packets.
const REPLACE_AFTER: Duration = Duration::from_millis(150);
/// It also gets this multiple of the time that the handshake has waited in queues, because an overloaded link drops many packets in a row.
const REPLACE_AFTER_QUEUE_DELAYS: u32 = 4;
/// A dialed connection is expected to open within two round trips and this margin.
const OPENING_MARGIN: Duration = Duration::from_millis(500);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// A shorter-lived connection does not end an outage.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// The task that connects to one peer and runs the connections with it, one at a time.
#[derive(Debug)]
pub(super) struct Connector {
    pub(super) dialer: Dialer,
    pub(super) trusted: Arc<TrustedPeers>,
    pub(super) greeter: Arc<dyn Greeter>,
    pub(super) events: EventSender,
    /// All new connections with the peer, dialed and accepted ones.
    pub(super) connections: mpsc::Sender<PeerConnection>,
    /// Has a receiver for each dialed connection whose lanes are being opened.
    pub(super) opening: watch::Sender<()>,
    pub(super) tasks: TaskTracker,
}

#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error("{0}")]
    Dial(#[from] DialError),
    #[error("{0}")]
    Peer(#[from] PeerError),
    #[error("{0}")]
    ClusterVersion(#[from] VersionError),
    #[error("the attempt failed: {0}")]
    Task(#[from] JoinError),
}

impl Connector {
    /// Runs until the network stops or the peer is removed.
    pub(super) async fn run(self: Arc<Self>, mut connections: mpsc::Receiver<PeerConnection>) {
        let peer = &self.dialer.peer;
        let mut backoff = Backoff::default();
        let mut outage = Outage::new(Instant::now());
        let mut next = None;
        loop {
            let established = match next.take() {
                Some(established) => established,
                None => tokio::select! {
                    biased;
                    () = peer.stop.cancelled() => return,
                    Some(established) = connections.recv() => self.prefer_dialed(established, &mut connections).await,
                    () = self.dial(&mut backoff, &mut outage) => continue,
                },
            };
            let current = self.origin(&established);
            let connection = established.connection.clone();
            let newer = async {
                tokio::select! {
                    biased;
                    never = self.close_when_revoked(&connection) => match never {},
                    Some(newer) = self.replacement(&current, &mut connections) => newer,
                    never = self.dial_when_silent(connection.clone()) => match never {},
                }
            };
            match established.run(peer, &self.events, newer).await {
                ConnectionEnd::Stopped => return,
                ConnectionEnd::Replaced(established) => next = Some(established),
                ConnectionEnd::Lost(error) => {
                    let lasted = current.opened_at.elapsed();
                    if lasted >= STABLE_AFTER && !error.is_protocol_error() {
                        backoff = Backoff::default();
                        outage = Outage::new(Instant::now());
                    }
                    self.log(&mut outage, &error.into());
                }
            }
        }
    }

    /// If both nodes have dialed, the node with the smaller id waits for the connection that it has dialed. If it used the accepted
    /// connection meanwhile, the replacement would lose the answers to forwarded writes.
    async fn prefer_dialed(
        &self,
        first: PeerConnection,
        connections: &mut mpsc::Receiver<PeerConnection>,
    ) -> PeerConnection {
        let origin = self.origin(&first);
        if origin.is_from_smaller || !self.is_smaller() {
            return first;
        }

        let wait_max = first.connection.rtt() * 2 + OPENING_MARGIN;
        _ = tokio::time::timeout(wait_max, self.opening.closed()).await;

        let arrived = self.replacement(&origin, connections).now_or_never();
        let Some(dialed) = arrived.flatten() else {
            return first;
        };

        first.close();
        dialed
    }

    /// Waits for a connection that replaces the current one, and closes all others.
    async fn replacement(
        &self,
        current: &Origin,
        connections: &mut mpsc::Receiver<PeerConnection>,
    ) -> Option<PeerConnection> {
        loop {
            let established = connections.recv().await?;
            let is_open = established.connection.close_reason().is_none();
            if is_open && self.origin(&established).replaces(current) {
                return Some(established);
            }
            established.close();
        }
    }

    /// TLS checks a certificate only in the handshake, and a connection may last for months.
    async fn close_when_revoked(&self, connection: &Connection) -> Infallible {
        let error = self.trusted.revocation_of(connection).await;
        connection.close(CLOSE_PROTOCOL_ERROR, error.to_string().as_bytes());
        std::future::pending().await
    }

    /// Dials once whenever an accepted connection from another region falls silent.
    ///
    /// QUIC follows only the dialing node to a new address. If a NAT gives the accepting node a new port, it needs a new connection.
    async fn dial_when_silent(self: &Arc<Self>, current: Connection) -> Infallible {
        let peer = &self.dialer.peer;
        if !peer.is_remote || current.side().is_client() {
            std::future::pending::<!>().await;
        }

        // When many connections begin at once on a narrow link, one may lose all its packets for a while.
        tokio::time::sleep(STABLE_AFTER).await;

        let keep_alive = Distance::Remote.keep_alive(self.dialer.config.idle_timeout);
        loop {
            let Some(silence) = Silence::wait_for(&current, keep_alive).await else {
                std::future::pending().await
            };

            let began_at = Instant::now();
            let dialed = tokio::select! {
                biased;
                () = silence.ping_until_ended() => None,
                dialed = self.dial_back(&current, silence.answer_timeout()) => dialed,
            };
            if let Some(connection) = dialed
                && silence.lasts()
                && let Err(error) = self.open_in_task(connection, began_at).await
            {
                tracing::debug!(node = peer.own_name, peer = peer.name, %error, "cannot replace a silent connection");
            }

            silence.ended().await;
        }
    }

    /// Without an answer within `timeout`, the link is cut. The current connection may survive that, and then loses no message.
    async fn dial_back(&self, current: &Connection, timeout: Duration) -> Option<Connection> {
        let dialed = tokio::time::timeout(timeout, self.dialer.connect_urgently()).await;
        let connection = dialed.ok()?.ok()?;

        let queue_delay = connection.rtt().saturating_sub(current.min_rtt());
        tokio::time::sleep(REPLACE_AFTER + queue_delay * REPLACE_AFTER_QUEUE_DELAYS).await;
        Some(connection)
    }

    /// Dials until an established connection is in the channel.
    async fn dial(self: &Arc<Self>, backoff: &mut Backoff, outage: &mut Outage) {
        let mut addresses = self.dialer.peer.addresses.subscribe();
        let after = if self.is_smaller() {
            Duration::ZERO
        } else {
            DIAL_AFTER
        };
        let mut pause = after + backoff.next();
        loop {
            let attempt = async {
                tokio::time::sleep(pause).await;
                self.attempt().await
            };
            pause = tokio::select! {
                attempt = attempt => {
                    let Err(error) = attempt else { return };
                    self.log(outage, &error);

                    // A silent peer may return without its data and with a file that lacks this node. It listens only for a moment.
                    if matches!(&error, AttemptError::Dial(error) if error.is_silence()) {
                        Duration::ZERO
                    } else {
                        after + backoff.next()
                    }
                }
                Ok(()) = addresses.changed() => {
                    *backoff = Backoff::default();
                    after
                }
            };
        }
    }

    async fn attempt(self: &Arc<Self>) -> Result<(), AttemptError> {
        let began_at = Instant::now();
        let connection = self.dialer.connect().await?;
        self.open_in_task(connection, began_at).await
    }

    /// The peer may already use the connection. So a separate task opens the lanes, even if the peer's own attempt succeeds first.
    async fn open_in_task(
        self: &Arc<Self>,
        connection: Connection,
        began_at: Instant,
    ) -> Result<(), AttemptError> {
        let this = Arc::clone(self);
        let guard = self.opening.subscribe();
        let opening = self.tasks.spawn(async move {
            let _guard = guard;
            let stop = &this.dialer.peer.stop;
            let opened = stop.run_until_cancelled(this.open(connection, began_at));
            opened.await.unwrap_or(Ok(()))
        });
        opening.await?
    }

    async fn open(&self, connection: Connection, began_at: Instant) -> Result<(), AttemptError> {
        let peer = &self.dialer.peer;
        let timeout = self.dialer.config.handshake_timeout;

        let version_check = self.trusted.check_version(peer.node, &connection);
        if let Err(error) = version_check {
            peer.is_too_old.store(true, Ordering::Relaxed);

            // The peer can read the reason only after the handshake. Its first lane shows that the handshake is complete.
            _ = tokio::time::timeout(timeout, connection.accept_uni()).await;
            connection.close(CLOSE_PROTOCOL_ERROR, error.to_string().as_bytes());
            return Err(error.into());
        }

        let member = Member {
            node: peer.name.clone(),
            region: peer.region.clone(),
        };
        let established = match Greetings::exchange(&self.greeter, &connection, member, timeout)
            .await
        {
            Ok(greetings) => {
                PeerConnection::establish(connection.clone(), greetings, began_at, timeout).await
            }
            Err(error) => Err(error),
        };
        self.note_refusal(&connection);

        let is_outdated = matches!(
            established,
            Err(PeerError::Greeting(GreetingError::Outdated { .. }))
        );
        peer.is_too_old.store(is_outdated, Ordering::Relaxed);

        // Fails only when the network stops.
        let _is_sent = self.connections.send(established?).await.is_ok();
        Ok(())
    }

    /// Remembers if the peer has closed a connection because its topology lacks this node.
    fn note_refusal(&self, connection: &Connection) {
        let peer = &self.dialer.peer;
        let reason = match connection.close_reason() {
            Some(ConnectionError::ApplicationClosed(close)) => {
                let is_removed = close.error_code == CLOSE_REMOVED;
                peer.reported_removal.store(is_removed, Ordering::Relaxed);
                close.reason
            }
            Some(ConnectionError::ConnectionClosed(close)) => close.reason,
            _ => return,
        };

        if String::from_utf8_lossy(&reason).contains(NOT_IN_TOPOLOGY) {
            peer.refuses_as_unlisted.store(true, Ordering::Relaxed);
        }
    }

    /// Whether this node has the smaller id.
    fn is_smaller(&self) -> bool {
        NodeId::of(&self.dialer.config.node) < self.dialer.peer.node
    }

    fn origin(&self, established: &PeerConnection) -> Origin {
        Origin {
            is_from_smaller: established.connection.side().is_client() == self.is_smaller(),
            began_at: established.began_at,
            opened_at: established.opened_at,
        }
    }

    fn log(&self, outage: &mut Outage, error: &AttemptError) {
        let peer = &self.dialer.peer;
        let reason = error.to_string();

        // Two clusters have a warning of their own, with the right advice.
        let is_apart = matches!(error, AttemptError::Peer(PeerError::Apart));
        let must_warn =
            !is_apart && outage.must_warn(Instant::now(), self.dialer.config.warn_after);
        if must_warn && peer.is_too_old.load(Ordering::Relaxed) {
            tracing::warn!(
                node = peer.own_name,
                peer = peer.name,
                reason,
                "a node must be upgraded"
            );
        } else if must_warn {
            let addresses = peer.addresses.borrow().clone();
            tracing::warn!(
                node = peer.own_name,
                peer = peer.name,
                ?addresses,
                reason,
                "no connection to a node: check that it runs, and that UDP passes between the two nodes"
            );
        } else {
            tracing::debug!(
                node = peer.own_name,
                peer = peer.name,
                reason,
                "no connection"
            );
        }
    }
}

/// Who dialed a connection, and when.
#[derive(Clone, Copy, Debug)]
struct Origin {
    is_from_smaller: bool,
    began_at: Instant,
    opened_at: Instant,
}

impl Origin {
    /// Whether a new connection replaces the current one. Both nodes reach the same decision:
    ///
    /// - Of two connections that one node dialed, the later one stays, because a node dials only after losing its connection.
    /// - If both nodes dialed at the same time, the connection of the smaller id stays.
    /// - The larger node (by id) sees an incoming connection open before the smaller node does, and dials only without a working one. So if
    ///   it began to dial after the current connection was open, it has lost that connection, for example in a restart.
    fn replaces(&self, current: &Self) -> bool {
        match (self.is_from_smaller, current.is_from_smaller) {
            (true, false) => !current.replaces(self),
            (false, true) => self.began_at > current.opened_at,
            (true, true) | (false, false) => self.began_at > current.began_at,
        }
    }
}

/// A time without a usable connection.
#[derive(Debug)]
pub(super) struct Outage {
    since: Instant,
    is_logged: bool,
}

impl Outage {
    pub(super) fn new(since: Instant) -> Self {
        Self {
            since,
            is_logged: false,
        }
    }

    /// Returns true once, at the first failure after `warn_after`.
    pub(super) fn must_warn(&mut self, now: Instant, warn_after: Duration) -> bool {
        let must_warn = !self.is_logged && now - self.since >= warn_after;
        self.is_logged |= must_warn;
        must_warn
    }
}

/// Exponential backoff from [`BACKOFF_MIN`] to [`BACKOFF_MAX`], with jitter, so that nodes do not all reconnect at the same time. The
/// first attempt does not wait.
#[derive(Debug, Default)]
struct Backoff {
    next: Duration,
}

impl Backoff {
    fn next(&mut self) -> Duration {
        let pause = self.next;
        self.next = (pause * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        pause.mul_f64(0.5 + fastrand::f64() / 2.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_its_limit() {
        let mut backoff = Backoff::default();
        let waits: Vec<Duration> = (0..20).map(|_| backoff.next()).collect();
        assert_eq!(waits[0], Duration::ZERO);
        assert!(waits[1] >= BACKOFF_MIN / 2 && waits[1] <= BACKOFF_MIN);
        assert!(waits[19] >= BACKOFF_MAX / 2 && waits[19] <= BACKOFF_MAX);
    }

    #[test]
    fn an_outage_is_logged_once_if_it_lasts() {
        let (start, limit) = (Instant::now(), Duration::from_secs(10));
        let mut outage = Outage::new(start);
        let warned = (0..20).filter(|n| outage.must_warn(start + limit * *n / 5, limit));
        assert_eq!(warned.collect::<Vec<_>>(), [5]);
    }

    fn origin(is_from_smaller: bool, began_ms: u64, opened_ms: u64) -> Origin {
        static START: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);
        let at = |ms| *START + Duration::from_millis(ms);
        Origin {
            is_from_smaller,
            began_at: at(began_ms),
            opened_at: at(opened_ms),
        }
    }

    #[test]
    fn the_same_of_two_connections_stays_in_either_order() {
        let at_the_same_time = [origin(true, 0, 10), origin(false, 5, 12)];
        let redialed = [origin(true, 20, 30), origin(true, 0, 10)];
        let redialed_by_larger = [origin(false, 20, 30), origin(false, 0, 10)];
        let larger_was_restarted = [origin(false, 20, 30), origin(true, 0, 10)];
        let smaller_was_restarted = [origin(true, 20, 30), origin(false, 0, 10)];
        for [stays, goes] in [
            at_the_same_time,
            redialed,
            redialed_by_larger,
            larger_was_restarted,
            smaller_was_restarted,
        ] {
            assert!(stays.replaces(&goes), "{stays:?} {goes:?}");
            assert!(!goes.replaces(&stays), "{stays:?} {goes:?}");
        }
    }
}
