//! Accepts connections, identifies the peer, and passes the connection to the task of that peer.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::join_all;
use quinn::{
    Connection, ConnectionError, Endpoint, Incoming, ServerConfig, TransportErrorCode, VarInt,
};
use sterna_placement::membership::Member;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use sterna_core::{CLUSTER_VERSION_MIN, Duration, NodeId};

use super::config::NetConfig;
use super::connection::{PeerConnection, PeerError};
use super::connector::Outage;
use super::greeting::{Greeter, Greetings};
use super::identity::PeerName;
use super::peer::Peer;
use super::probe::status::{PeerStatus, answer};
use super::tls::{
    CertificateError, Tls, TrustedPeers, VersionError, certificate, common_version, is_probe,
};
use super::transport::{
    CLOSE_PROTOCOL_ERROR, CLOSE_REFUSED, CLOSE_REMOVED, Distance, canonical, transport,
};

/// Concurrent handshakes. Further connections are refused, and the peers try again.
const HANDSHAKES_MAX: usize = 64;
/// Connections of one peer whose lanes are not all open yet. Data that arrives on them is buffered in memory.
const OPENING_MAX: usize = 2;
/// Time limit for resolving the addresses of the peers. Meanwhile no connection is accepted.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after resolving the addresses of the peers, because anybody can connect from an unknown address.
const LOOKUP_PAUSE: Duration = Duration::from_secs(5);
/// Refusals that are remembered, so that each one is logged once.
const REFUSALS_MAX: usize = 256;
/// A refusal that has not occurred for this time is forgotten. Longer than the pauses between the attempts of a node.
const REFUSAL_FORGOTTEN_AFTER: Duration = Duration::from_secs(30);
/// Remote addresses that are remembered for `sterna doctor`.
const ATTEMPTS_MAX: usize = 1024;

/// The task that accepts connections.
#[derive(Debug)]
pub(super) struct Acceptor {
    pub(super) config: Arc<NetConfig>,
    pub(super) endpoint: Endpoint,
    pub(super) tls: Arc<Tls>,
    pub(super) trusted: Arc<TrustedPeers>,
    pub(super) greeter: Arc<dyn Greeter>,
    pub(super) inbound: Arc<InboundPeers>,
    pub(super) attempts: Attempts,
    pub(super) stop: CancellationToken,
    pub(super) tasks: TaskTracker,
}

/// The channel for the connections that one peer has dialed.
#[derive(Clone, Debug)]
struct InboundPeer {
    peer: Arc<Peer>,
    connections: mpsc::Sender<PeerConnection>,
    opening: Arc<Semaphore>,
}

/// The peers whose connections are accepted.
#[derive(Debug, Default)]
pub(super) struct InboundPeers(Mutex<BTreeMap<NodeId, InboundPeer>>);

impl InboundPeers {
    pub(super) fn add(&self, peer: Arc<Peer>, connections: mpsc::Sender<PeerConnection>) {
        let opening = Arc::new(Semaphore::new(OPENING_MAX));
        self.lock().insert(
            peer.node,
            InboundPeer {
                peer,
                connections,
                opening,
            },
        );
    }

    pub(super) fn remove(&self, node: NodeId) {
        self.lock().remove(&node);
    }

    fn get(&self, node: NodeId) -> Option<InboundPeer> {
        self.lock().get(&node).cloned()
    }

    /// The names of the peers that have a connection, whoever has dialed it.
    fn connected(&self) -> Vec<String> {
        let all = self.lock();
        let connected = all
            .values()
            .filter(|inbound| inbound.peer.stats().is_connected);
        connected.map(|inbound| inbound.peer.name.clone()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, InboundPeer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// When each address last began to connect. This tells the doctor that packets arrive, even if the replies are lost.
#[derive(Debug, Default)]
pub(super) struct Attempts(Mutex<BTreeMap<SocketAddr, Instant>>);

impl Attempts {
    fn add(&self, address: SocketAddr, now: Instant) {
        let mut attempts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if attempts.len() >= ATTEMPTS_MAX {
            attempts.clear();
        }
        attempts.insert(address, now);
    }

    fn ages(&self) -> Vec<(SocketAddr, Duration)> {
        let attempts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        attempts
            .iter()
            .map(|(address, at)| (*address, at.elapsed()))
            .collect()
    }
}

/// Why a connection was refused.
#[derive(Debug, thiserror::Error)]
enum AcceptError {
    #[error("{0}")]
    Connection(#[from] ConnectionError),
    #[error("{0}")]
    Certificate(#[from] CertificateError),
    #[error("{0}")]
    ClusterVersion(#[from] VersionError),
    #[error("the node is just being added or removed")]
    Changing,
    #[error("the peer has too many connections whose lanes are not open yet")]
    Opening,
    #[error("{0}")]
    Peer(#[from] PeerError),
}

impl AcceptError {
    fn close_code(&self) -> VarInt {
        if matches!(self, Self::Certificate(CertificateError::Removed { .. })) {
            CLOSE_REMOVED
        } else if matches!(self, Self::Peer(PeerError::Apart | PeerError::NotJoined)) {
            CLOSE_REFUSED
        } else {
            CLOSE_PROTOCOL_ERROR
        }
    }

    /// Whether the error is harmless: the peer has found another connection, is stopping, was removed, or cannot be reached.
    fn is_normal(&self) -> bool {
        let (Self::Connection(error) | Self::Peer(PeerError::Connection(error))) = self else {
            return matches!(self, Self::Certificate(CertificateError::Removed { .. }));
        };
        match error {
            ConnectionError::ApplicationClosed(close) => close.error_code != CLOSE_PROTOCOL_ERROR,
            ConnectionError::ConnectionClosed(close) => {
                close.error_code == TransportErrorCode::APPLICATION_ERROR
            }
            ConnectionError::TimedOut | ConnectionError::Reset | ConnectionError::LocallyClosed => {
                true
            }
            ConnectionError::TransportError(_)
            | ConnectionError::VersionMismatch
            | ConnectionError::CidsExhausted => false,
        }
    }
}

/// A reason for which connections from a host are refused again and again.
#[derive(Debug)]
struct Refusal {
    outage: Outage,
    last_at: Instant,
}

/// The recent refusals, by host and reason.
#[derive(Debug, Default)]
struct Refusals(BTreeMap<(IpAddr, String), Refusal>);

impl Refusals {
    /// Returns true once for each refusal that has recurred for `warn_after`.
    fn must_warn(
        &mut self,
        host: IpAddr,
        reason: &str,
        now: Instant,
        warn_after: Duration,
    ) -> bool {
        self.0
            .retain(|_, refusal| now - refusal.last_at < REFUSAL_FORGOTTEN_AFTER);
        if self.0.len() >= REFUSALS_MAX {
            self.0.clear();
        }
        let key = (host, reason.to_owned());
        let refusal = self.0.entry(key).or_insert(Refusal {
            outage: Outage::new(now),
            last_at: now,
        });
        refusal.last_at = now;
        refusal.outage.must_warn(now, warn_after)
    }
}

impl Acceptor {
    /// Runs until the network stops.
    pub(super) async fn run(self) {
        let this = Arc::new(self);
        let mut distances = Distances::default();
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        let refusals = Arc::new(Mutex::new(Refusals::default()));
        loop {
            let incoming = tokio::select! {
                () = this.stop.cancelled() => return,
                incoming = this.endpoint.accept() => incoming,
            };
            let Some(incoming) = incoming else {
                return;
            };
            let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else {
                incoming.refuse();
                continue;
            };
            let began_at = Instant::now();
            let address = canonical(incoming.remote_address());
            this.attempts.add(address, began_at);
            let distance = distances.of(address, &this.trusted).await;
            let task = Arc::clone(&this);
            let refusals = Arc::clone(&refusals);
            this.tasks.spawn(async move {
                let accepted = tokio::select! {
                    () = task.stop.cancelled() => return,
                    accepted = task.accept(incoming, began_at, distance) => accepted,
                };
                if let Err(error) = accepted {
                    task.log(&refusals, address, &error);
                }
                drop(permit);
            });
        }
    }

    fn log(&self, refusals: &Mutex<Refusals>, address: SocketAddr, error: &AcceptError) {
        let (node, reason) = (&self.config.node, error.to_string());
        let must_warn = !error.is_normal() && {
            let mut refusals = refusals.lock().unwrap_or_else(PoisonError::into_inner);
            let warn_after = self.config.warn_after;
            refusals.must_warn(address.ip(), &reason, Instant::now(), warn_after)
        };
        if must_warn {
            tracing::warn!(node, %address, reason, "refusing the connections of a node");
        } else {
            tracing::debug!(node, %address, reason, "refused a connection");
        }
    }

    async fn accept(
        &self,
        incoming: Incoming,
        began_at: Instant,
        distance: Distance,
    ) -> Result<(), AcceptError> {
        let mut config = ServerConfig::with_crypto(self.tls.server());
        config.transport_config(Arc::new(transport(distance, self.config.idle_timeout)));
        // A NAT may give the peer a new port. QUIC follows only packets with the keys of the handshake, and validates the new address.
        config.migration(distance == Distance::Remote);
        let timeout = self.config.handshake_timeout;
        let connection = tokio::time::timeout(timeout, incoming.accept_with(Arc::new(config))?)
            .await
            .map_err(|_elapsed| PeerError::Handshake(timeout))??;

        let certificate = certificate(&connection)?;
        let name = PeerName::of(&certificate).ok_or(CertificateError::Unnamed)?;
        let caller = self.trusted.identify(&certificate);
        if is_probe(&connection) && (caller.is_ok() || name.node == self.config.node) {
            let status = PeerStatus {
                is_node: true,
                split: self.greeter.split(),
                waiting: self.greeter.waiting(),
                connected: self.inbound.connected(),
                attempts: self.attempts.ages(),
                ..PeerStatus::default()
            };
            _ = tokio::time::timeout(timeout, answer(&connection, status)).await;
            return Ok(());
        }

        let admitted = self.admit(name, caller, &connection).await;
        let (greetings, connections, opening) = admitted.inspect_err(|error| {
            connection.close(error.close_code(), error.to_string().as_bytes());
        })?;
        let established =
            PeerConnection::establish(connection, greetings, began_at, timeout).await?;
        drop(opening);
        // Fails only when the network stops.
        let _is_sent = connections.send(established).await.is_ok();
        Ok(())
    }

    /// Checks whether the peer may connect. Returns its greetings, the channel for its connection, and the permit to open the lanes.
    async fn admit(
        &self,
        name: PeerName,
        caller: Result<NodeId, CertificateError>,
        connection: &Connection,
    ) -> Result<
        (
            Greetings,
            mpsc::Sender<PeerConnection>,
            OwnedSemaphorePermit,
        ),
        AcceptError,
    > {
        let can_greet =
            common_version(connection) >= CLUSTER_VERSION_MIN && name.node != self.config.node;
        let member = Member {
            node: name.node,
            region: name.region,
        };
        let timeout = self.config.handshake_timeout;
        let exchange = Greetings::exchange(&self.greeter, connection, member, timeout);

        let node = match caller {
            Ok(node) => node,
            Err(revoked @ CertificateError::Revoked { .. }) => return Err(revoked.into()),
            Err(unlisted) if !can_greet => return Err(unlisted.into()),
            // A node of another cluster must not be told that it was removed: it would stop for good.
            Err(unlisted) => {
                return Err(match exchange.await {
                    Ok(_) | Err(PeerError::NotJoined) => unlisted.into(),
                    Err(error) => error.into(),
                });
            }
        };

        self.trusted.check_version(node, connection)?;
        let peer = self.inbound.get(node).ok_or(AcceptError::Changing)?;
        let opening = peer.opening.try_acquire_owned();
        let opening = opening.map_err(|_full| AcceptError::Opening)?;
        Ok((exchange.await?, peer.connections, opening))
    }
}

/// The distance of each address in the topology.
#[derive(Debug, Default)]
struct Distances {
    known: BTreeMap<SocketAddr, Distance>,
    resolved_at: Option<Instant>,
}

impl Distances {
    /// The distance of an address. For an unknown one, resolves all peers again, because DNS may have changed. An address that is still
    /// unknown counts as remote.
    async fn of(&mut self, address: SocketAddr, peers: &TrustedPeers) -> Distance {
        let resolved_at = self.resolved_at;
        let may_resolve = resolved_at.is_none_or(|at| at.elapsed() >= LOOKUP_PAUSE);
        if may_resolve && !self.known.contains_key(&address) {
            self.known = resolve(peers).await;
            self.resolved_at = Some(Instant::now());
        }
        self.known
            .get(&address)
            .copied()
            .unwrap_or(Distance::Remote)
    }
}

async fn resolve(peers: &TrustedPeers) -> BTreeMap<SocketAddr, Distance> {
    let peers = peers.peers();
    let mut lookups = Vec::new();
    for peer in peers.values() {
        for address in &peer.addresses {
            lookups.push(async move {
                let lookup = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(address));
                let distance =
                    |address| (canonical(address), Distance::of(address, peer.is_remote));
                let found = lookup.await.into_iter().flatten().flatten();
                found.map(distance).collect::<Vec<_>>()
            });
        }
    }
    join_all(lookups).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use crate::PeerInfo;

    use super::*;

    #[tokio::test]
    async fn new_addresses_of_peers_are_found() {
        let peers = TrustedPeers::new("test");
        let mut distances = Distances::default();
        for address in ["127.0.0.1:1", "127.0.0.1:2"] {
            let info = PeerInfo {
                name: "a".to_owned(),
                region: "eu".to_owned(),
                addresses: vec![address.to_owned()],
                is_remote: false,
                is_compressed: false,
            };
            peers.set(BTreeMap::from([(NodeId::of("a"), info)]));
            let address = address.parse().unwrap();
            assert_eq!(distances.of(address, &peers).await, Distance::SameMachine);
            let unknown = "127.0.0.1:3".parse().unwrap();
            assert_eq!(distances.of(unknown, &peers).await, Distance::Remote);
            distances.resolved_at = distances.resolved_at.map(|at| at - LOOKUP_PAUSE);
        }
    }

    #[test]
    fn a_refusal_is_logged_once_if_it_lasts() {
        let (start, limit) = (Instant::now(), Duration::from_secs(10));
        let mut refusals = Refusals::default();
        let mut warned = |second: u64| {
            let now = start + Duration::from_secs(second);
            refusals.must_warn(IpAddr::from([127, 0, 0, 1]), "why", now, limit)
        };
        let seconds = [0, 5, 10, 15, 100, 105, 110, 115];
        let warned: Vec<u64> = seconds
            .into_iter()
            .filter(|second| warned(*second))
            .collect();
        assert_eq!(warned, [10, 110]);
    }
}
