//! The network side of `sterna doctor`: examines the paths to other nodes, and answers their doctors while this node does not run.
//!
//! A probe is a QUIC connection with the node's certificate and a protocol name of its own, so it never replaces a connection
//! between nodes. It stays open while the path is measured: its end tells the answering doctor that it is no longer needed.

mod ping;
pub(super) mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quinn::{
    ClientConfig, Connection, ConnectionError, Endpoint, Incoming, ServerConfig, TokioRuntime,
    TransportErrorCode,
};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use sterna_core::{Duration, NodeId};

use super::dial::{SERVER_NAME, look_up};
use super::tls::{NOT_IN_TOPOLOGY, Tls, TrustedPeers, certificate};
use super::transport::{CLOSE_STOPPING, Distance, canonical, endpoint, transport};
use super::{Identity, NetworkError, PeerInfo, liveness};

pub use ping::PathQuality;
pub use status::{ClockOffset, PeerStatus};

/// Time limit of each step: a look-up, a handshake, a question.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum time between two attempts to reach a peer.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// Limit of concurrent incoming probes, and of remembered remote addresses.
const INCOMING_MAX: usize = 1024;
/// The TLS alert for an unknown ALPN protocol.
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// Probes other nodes on behalf of one node.
#[derive(Debug)]
pub struct Prober {
    endpoint: Endpoint,
    tls: Tls,
    trusted: Arc<TrustedPeers>,
    inbound: watch::Sender<Inbound>,
}

/// What has arrived at the port of this node.
#[derive(Clone, Default, Debug)]
pub struct Inbound {
    /// The addresses from which packets have arrived.
    pub sources: BTreeSet<SocketAddr>,
    /// The addresses that have also received a reply.
    pub connected: BTreeSet<SocketAddr>,
    /// The doctors of these nodes have finished examining this one.
    pub probed_by: BTreeSet<NodeId>,
}

/// The result of probing a peer.
#[derive(Clone, Debug)]
pub struct Probe {
    /// The addresses that were tried.
    pub addresses: Vec<SocketAddr>,
    /// What happened over UDP.
    pub reply: Reply,
    /// The measurements of the path. `None` if no ping was answered.
    pub path: Option<PathQuality>,
    /// The best result of all attempts over TCP.
    pub tcp: Tcp,
}

/// How a peer replied over UDP.
#[derive(Clone, Debug)]
pub enum Reply {
    /// Both sides have accepted each other's certificate.
    Status(PeerStatus, ClockOffset),
    /// The peer's topology does not have this node.
    NotListed,
    /// The peer has refused this node, for this reason.
    Refuses(String),
    /// This node has refused the peer, for this reason.
    Refused(String),
    /// There is no address that this node can use, for this reason.
    NoAddress(String),
    /// Nothing came back.
    Silence,
}

/// The result of connecting over TCP, the best one last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tcp {
    /// Nothing came back.
    Silent,
    /// Nothing listens, or a firewall rejects it.
    Refused,
    /// The port accepts connections.
    Open,
}

impl Prober {
    /// Sends from this socket. `nodes` includes this node. Must be called in a tokio runtime.
    pub fn new(
        socket: UdpSocket,
        identity: Identity,
        nodes: BTreeMap<NodeId, PeerInfo>,
    ) -> Result<Self, NetworkError> {
        let trusted = Arc::new(TrustedPeers::new(&identity.name().cluster));
        trusted.set(nodes);
        let endpoint = Endpoint::new(endpoint(&identity), None, socket, Arc::new(TokioRuntime))?;
        Ok(Self {
            endpoint,
            // Offer no cluster version, so that nodes do not mistake the doctor for a node.
            tls: Tls::new(identity, Arc::clone(&trusted), 0)?,
            trusted,
            inbound: watch::Sender::default(),
        })
    }

    /// Follows what [`Self::listen`] receives.
    pub fn inbound(&self) -> watch::Receiver<Inbound> {
        self.inbound.subscribe()
    }

    /// Answers other doctors over UDP and TCP, until the future is dropped.
    pub async fn listen(&self) -> io::Result<()> {
        let mut config = ServerConfig::with_crypto(self.tls.server());
        config.transport_config(Arc::new(transport(Distance::Remote, TIMEOUT)));
        self.endpoint.set_server_config(Some(config));
        let tcp = liveness::listen(self.endpoint.local_addr()?, CancellationToken::new());
        let udp = async {
            let mut probes = FuturesUnordered::new();
            loop {
                tokio::select! {
                    Some(_) = probes.next() => {}
                    incoming = self.endpoint.accept(), if probes.len() < INCOMING_MAX => match incoming {
                        Some(incoming) => probes.push(self.on_incoming(incoming)),
                        None => return,
                    },
                }
            }
        };
        tokio::join!(tcp, udp);
        Ok(())
    }

    async fn on_incoming(&self, incoming: Incoming) -> Option<()> {
        let address = canonical(incoming.remote_address());
        let note = |addresses: &mut BTreeSet<SocketAddr>| {
            addresses.len() < INCOMING_MAX && addresses.insert(address)
        };
        if !incoming.remote_address_validated() {
            (self.inbound).send_if_modified(|inbound| note(&mut inbound.sources));
            // Send a QUIC Retry. If the caller comes back, our packets reach it.
            return incoming.retry().ok();
        }
        let connection = incoming.await;
        (self.inbound).send_if_modified(|inbound| note(&mut inbound.connected));
        let connection = connection.ok()?;
        let caller = self
            .trusted
            .identify(&certificate(&connection).ok()?)
            .ok()?;
        status::answer(&connection, PeerStatus::default()).await?;
        (self.inbound).send_if_modified(|inbound| inbound.probed_by.insert(caller));
        Some(())
    }

    /// Tries to reach a node until it replies, at least once and until the deadline. Then measures the path.
    pub async fn probe(&self, node: NodeId, names: &[String], deadline: Instant) -> Probe {
        let mut tcp = Tcp::Silent;
        loop {
            let again_at = Instant::now() + RETRY_EVERY;
            let mut probe = self.attempt(node, names).await;
            tcp = tcp.max(probe.tcp);
            let has_failed = matches!(probe.reply, Reply::Silence | Reply::NoAddress(_));
            if !has_failed || again_at.max(Instant::now()) >= deadline {
                probe.tcp = tcp;
                return probe;
            }
            tokio::time::sleep_until(again_at).await;
        }
    }

    async fn attempt(&self, node: NodeId, names: &[String]) -> Probe {
        let mut found = Probe {
            addresses: Vec::new(),
            reply: Reply::Silence,
            path: None,
            tcp: Tcp::Silent,
        };
        for name in names {
            match look_up(name, TIMEOUT).await {
                Ok(addresses) => found.addresses.extend(addresses),
                Err(error) => found.reply = Reply::NoAddress(format!("look up {name}: {error}")),
            }
        }
        let attempts = found.addresses.iter().map(|to| self.examine(node, *to));
        let results = join_all(attempts).await.into_iter();
        let best = results.max_by_key(|(reply, _, tcp)| {
            let has_status = matches!(reply, Reply::Status(..));
            let is_usable = !matches!(reply, Reply::NoAddress(_));
            let has_replied = !matches!(reply, Reply::Silence);
            (has_status, is_usable, has_replied, *tcp)
        });
        if let Some(best) = best {
            (found.reply, found.path, found.tcp) = best;
        }
        found
    }

    async fn examine(&self, node: NodeId, to: SocketAddr) -> (Reply, Option<PathQuality>, Tcp) {
        let (connection, reply) = match self.connect(node, to).await {
            Ok(connection) => {
                let reply = match timeout(TIMEOUT, status::ask(&connection)).await {
                    Ok(Some((status, offset))) => Reply::Status(status, offset),
                    Ok(None) | Err(_) => connection.close_reason().map_or(Reply::Silence, reply_of),
                };
                (Some(connection), reply)
            }
            Err(reply) => (None, reply),
        };
        let path = async {
            if !matches!(reply, Reply::Status(..) | Reply::NotListed) {
                return None;
            }
            let from = SocketAddr::new(self.endpoint.local_addr().ok()?.ip(), 0);
            ping::measure(from, to).await.ok()?
        };
        let (path, tcp) = tokio::join!(path, connect_tcp(to));
        if let Some(connection) = connection {
            connection.close(CLOSE_STOPPING, b"the doctor is done");
        }
        (reply, path, tcp)
    }

    #[expect(
        clippy::result_large_err,
        reason = "a connection is dialed only once for each peer"
    )]
    async fn connect(&self, node: NodeId, to: SocketAddr) -> Result<Connection, Reply> {
        let tls = self.tls.probe_client(node);
        let mut config = ClientConfig::new(tls.map_err(|error| Reply::Refused(error.to_string()))?);
        config.transport_config(Arc::new(transport(Distance::Remote, TIMEOUT)));
        let connecting = (self.endpoint.connect_with(config, to, SERVER_NAME))
            .map_err(|error| Reply::NoAddress(error.to_string()))?;
        let connected = timeout(TIMEOUT, connecting).await;
        connected.or(Err(Reply::Silence))?.map_err(reply_of)
    }

    /// Asks the node that listens on this address of this machine.
    pub async fn probe_local(&self, node: NodeId, mut listen: SocketAddr) -> Reply {
        if listen.ip().is_unspecified() {
            listen.set_ip(match listen {
                SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        self.examine(node, listen).await.0
    }

    /// Waits briefly until the peers know that the probes have ended.
    pub async fn shutdown(&self) {
        self.endpoint.close(CLOSE_STOPPING, b"the doctor is done");
        _ = timeout(RETRY_EVERY, self.endpoint.wait_idle()).await;
    }
}

fn reply_of(error: ConnectionError) -> Reply {
    let refuses = |reason: &[u8]| {
        let reason = String::from_utf8_lossy(reason).replace(char::is_control, " ");
        if reason.contains(NOT_IN_TOPOLOGY) {
            Reply::NotListed
        } else {
            Reply::Refuses(reason)
        }
    };
    match error {
        ConnectionError::ConnectionClosed(close) => {
            if close.error_code == TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL) {
                Reply::Refuses("it runs an old release: start this one there".to_owned())
            } else if close.reason.is_empty() {
                // The peer is busy or stopping.
                Reply::Silence
            } else {
                refuses(&close.reason)
            }
        }
        ConnectionError::ApplicationClosed(close) if close.error_code != CLOSE_STOPPING => {
            refuses(&close.reason)
        }
        ConnectionError::TransportError(error) => Reply::Refused(error.reason),
        ConnectionError::ApplicationClosed(_)
        | ConnectionError::VersionMismatch
        | ConnectionError::Reset
        | ConnectionError::TimedOut
        | ConnectionError::LocallyClosed
        | ConnectionError::CidsExhausted => Reply::Silence,
    }
}

async fn connect_tcp(to: SocketAddr) -> Tcp {
    // Long enough to repeat a lost packet once.
    match timeout(2 * RETRY_EVERY, TcpStream::connect(to)).await {
        Ok(Ok(_)) => Tcp::Open,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Tcp::Refused,
        Ok(Err(_)) | Err(_) => Tcp::Silent,
    }
}
