//! The interface of the module: starts and stops the network, and sends messages.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::ArcSwap;
use quinn::{AsyncUdpSocket, Endpoint, ServerConfig, TokioRuntime};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use sterna_core::NodeId;
use sterna_core::node::{Message, TransportReport};

use super::accept::{Acceptor, Attempts, InboundPeers};
use super::config::{NetConfig, NetEvent, NetStats, PeerInfo};
use super::connection::EventSender;
use super::connector::Connector;
use super::dial::Dialer;
use super::greeting::{Greeter, greet_once};
use super::identity::{Expiries, Identity, PeerName};
use super::lane::Lane;
use super::liveness;
use super::peer::Peer;
use super::tls::{Tls, TrustedPeers};
use super::transport::{CLOSE_STOPPING, endpoint};

/// Why the network did not start.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The certificate belongs to another node.
    #[error("the certificate is that of {found}, but this node is {expected}: use the right file")]
    OtherNode {
        /// The name in the certificate.
        found: Box<PeerName>,
        /// The name in the configuration.
        expected: Box<PeerName>,
    },
    /// TLS rejects the certificate or key.
    #[error("cannot use the certificate or key: {0}")]
    Tls(#[from] rustls::Error),
    /// The UDP socket failed.
    #[error("cannot use the UDP socket: {0}")]
    Socket(#[from] io::Error),
}

/// The other nodes of the cluster.
#[derive(Debug, Default)]
struct Peers {
    present: BTreeMap<NodeId, Arc<Peer>>,
    /// Removed peers, kept for their counters. Each takes about a kilobyte, and only changes of the topology add to them.
    removed: Vec<Arc<Peer>>,
}

/// The network of one node. Dropping it closes the connections without telling the peers.
#[derive(Debug)]
pub struct Network {
    config: Arc<NetConfig>,
    pub(super) endpoint: Endpoint,
    trusted: Arc<TrustedPeers>,
    greeter: Arc<dyn Greeter>,
    peers: ArcSwap<Peers>,
    inbound: Arc<InboundPeers>,
    events: EventSender,
    tls: Arc<Tls>,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// The TCP listener that shows peers that this process is alive. It outlasts all connections, or their last messages would be lost.
    listening: TaskTracker,
    /// Cancelled when all connections are closed.
    closed: CancellationToken,
    _close_on_drop: DropGuard,
}

impl Network {
    /// Starts to listen and to connect. Must be called in a tokio runtime. `peers` are all nodes of the cluster. An entry for this
    /// node is ignored.
    pub fn start(
        config: NetConfig,
        socket: Arc<dyn AsyncUdpSocket>,
        identity: Identity,
        peers: BTreeMap<NodeId, PeerInfo>,
        greeter: Arc<dyn Greeter>,
    ) -> Result<(Self, mpsc::Receiver<NetEvent>), NetworkError> {
        let trusted = Arc::new(TrustedPeers::of_node(&config.cluster));
        let endpoint_config = endpoint(&identity);
        check_name(&config, &identity)?;
        let tls = Tls::new(identity, Arc::clone(&trusted), config.cluster_version)?;
        let endpoint = Endpoint::new_with_abstract_socket(
            endpoint_config,
            Some(ServerConfig::with_crypto(tls.server())),
            socket,
            Arc::new(TokioRuntime),
        )?;
        let closed = CancellationToken::new();
        let (events, receiver) = mpsc::channel(config.events_max.max(1));
        let network = Self {
            peers: ArcSwap::default(),
            inbound: Arc::default(),
            events: EventSender::new(events, config.received_bytes_max),
            config: Arc::new(config),
            endpoint,
            trusted,
            greeter,
            tls: Arc::new(tls),
            tasks: TaskTracker::new(),
            stop: closed.child_token(),
            listening: TaskTracker::new(),
            _close_on_drop: closed.clone().drop_guard(),
            closed,
        };
        network.set_peers(peers);
        if let Ok(address) = network.endpoint.local_addr() {
            let listening = liveness::listen(address, network.closed.clone());
            network.listening.spawn(listening);
        }
        let acceptor = Acceptor {
            config: Arc::clone(&network.config),
            endpoint: network.endpoint.clone(),
            tls: Arc::clone(&network.tls),
            trusted: Arc::clone(&network.trusted),
            greeter: Arc::clone(&network.greeter),
            inbound: Arc::clone(&network.inbound),
            attempts: Attempts::default(),
            stop: network.stop.clone(),
            tasks: network.tasks.clone(),
        };
        network.tasks.spawn(acceptor.run());
        Ok((network, receiver))
    }

    /// Replaces the nodes of the cluster. Connections to removed nodes are closed; those to nodes with new addresses stay. An entry for
    /// this node is ignored.
    pub fn set_peers(&self, mut infos: BTreeMap<NodeId, PeerInfo>) {
        infos.remove(&NodeId::of(&self.config.node));
        let before = self.peers.load_full();
        let mut present = BTreeMap::new();
        let mut added = Vec::new();
        for (&node, info) in &infos {
            let known = before.present.get(&node).filter(|peer| peer.update(info));
            let peer = known.cloned().unwrap_or_else(|| {
                let stop = self.stop.child_token();
                let peer = Arc::new(Peer::new(node, info.clone(), &self.config, stop));
                added.push(Arc::clone(&peer));
                peer
            });
            present.insert(node, peer);
        }
        self.trusted.set(infos);
        let mut removed = before.removed.clone();
        for (node, peer) in &before.present {
            if present
                .get(node)
                .is_none_or(|kept| !Arc::ptr_eq(kept, peer))
            {
                self.inbound.remove(*node);
                peer.stop.cancel();
                removed.push(Arc::clone(peer));
            }
        }
        for peer in added {
            self.start_peer(peer);
        }
        self.peers.store(Arc::new(Peers { present, removed }));
    }

    fn start_peer(&self, peer: Arc<Peer>) {
        if !peer.is_remote {
            self.tasks.spawn(liveness::watch(Arc::clone(&peer)));
        }
        let (connections, receiver) = mpsc::channel(1);
        self.inbound.add(Arc::clone(&peer), connections.clone());
        let connector = Connector {
            dialer: Dialer {
                config: Arc::clone(&self.config),
                endpoint: self.endpoint.clone(),
                tls: Arc::clone(&self.tls),
                peer,
            },
            trusted: Arc::clone(&self.trusted),
            greeter: Arc::clone(&self.greeter),
            events: self.events.clone(),
            connections,
            opening: watch::Sender::new(()),
            tasks: self.tasks.clone(),
        };
        self.tasks.spawn(Arc::new(connector).run(receiver));
    }

    /// Tells these nodes, if they connect, that they were removed from the cluster.
    pub fn set_removed(&self, names: BTreeSet<String>) {
        self.trusted.set_removed(names);
    }

    /// Refuses the certificates whose public keys have these hashes, and closes the connections that were made with them.
    pub fn set_revoked(&self, key_hashes: BTreeSet<String>) {
        self.trusted.set_revoked(key_hashes);
    }

    /// Tries once to exchange greetings with a removed node, in the background.
    pub fn greet(&self, node: NodeId, info: PeerInfo) {
        let stop = self.stop.child_token();
        let dialer = Dialer {
            config: Arc::clone(&self.config),
            endpoint: self.endpoint.clone(),
            tls: Arc::clone(&self.tls),
            peer: Arc::new(Peer::new(node, info, &self.config, stop.clone())),
        };

        let greeted = greet_once(dialer, Arc::clone(&self.greeter));
        self.tasks.spawn(stop.run_until_cancelled_owned(greeted));
    }

    /// Sets the cluster version. Nodes that do not support it are refused.
    pub fn set_version(&self, cluster_version: u16) {
        self.trusted.set_version(cluster_version);
        for peer in self.peers.load().present.values() {
            if peer
                .stats()
                .cluster_version
                .is_some_and(|known| known < cluster_version)
            {
                peer.disconnect("the cluster version was raised");
            }
        }
    }

    /// Whether this node was removed from the cluster without noticing: another region says so, and there is no connection to any other
    /// region. In a cluster of one region, any node counts.
    ///
    /// Connections to the `leaving` nodes do not count: nodes that are removed together stay connected to each other.
    pub fn was_removed(&self, leaving: &BTreeSet<NodeId>) -> bool {
        let peers = self.peers.load();
        let has_regions = peers.present.values().any(|peer| peer.is_remote);
        let others = peers.present.values();
        let mut witnesses = others.filter(|peer| peer.is_remote || !has_regions);

        let mut staying = witnesses.clone().filter(|it| !leaving.contains(&it.node));
        let is_connected = staying.any(|peer| peer.stats().is_connected);

        !is_connected && witnesses.any(|peer| peer.reported_removal.load(Ordering::Relaxed))
    }

    /// Uses another certificate, or another CA, for all new connections.
    ///
    /// # Errors
    /// The certificate belongs to another node, or cannot be used.
    pub fn set_identity(&self, identity: Identity) -> Result<(), NetworkError> {
        check_name(&self.config, &identity)?;
        Ok(self.tls.replace(identity)?)
    }

    /// The hash of the public key that this node shows on new connections.
    pub fn key_hash(&self) -> Option<String> {
        self.tls.key_hash()
    }

    /// When the certificates in use expire.
    pub fn certificate_expiries(&self) -> Expiries {
        self.tls.expiries()
    }

    /// Queues a message for a peer; never blocks. Without a connection, or if the queue is full, counts it as dropped and returns false.
    pub fn send(&self, to: NodeId, lane: Lane, message: &Message) -> bool {
        let peers = self.peers.load();
        let peer = peers.present.get(&to);
        peer.is_some_and(|peer| peer.send(lane, message))
    }

    /// What the connections to other regions have done since their last reports.
    pub fn take_reports(&self) -> Vec<(NodeId, TransportReport)> {
        let peers = self.peers.load();
        let remote = peers.present.values().filter(|peer| peer.is_remote);
        remote.map(|peer| (peer.node, peer.take_report())).collect()
    }

    /// Statistics of one peer.
    pub fn stats_of(&self, peer: NodeId) -> Option<NetStats> {
        Some(self.peers.load().present.get(&peer)?.stats())
    }

    /// Statistics of all peers, in order of their ids.
    pub fn stats(&self) -> Vec<NetStats> {
        let peers = self.peers.load();
        peers.present.values().map(|peer| peer.stats()).collect()
    }

    /// Statistics of all current and removed peers, so that their sums never decrease.
    pub fn stats_since_start(&self) -> Vec<NetStats> {
        let peers = self.peers.load();
        let all = peers.present.values().chain(&peers.removed);
        all.map(|peer| peer.stats()).collect()
    }

    /// Closes all connections, and waits up to [`NetConfig::shutdown_timeout`] until the peers know. Meanwhile the events must be
    /// received, or their receiver be dropped.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tasks.close();
        let closed = async {
            self.tasks.wait().await;
            self.endpoint.close(CLOSE_STOPPING, b"the node stops");
            self.endpoint.wait_idle().await;
        };
        if tokio::time::timeout(self.config.shutdown_timeout, closed)
            .await
            .is_err()
        {
            self.endpoint.close(CLOSE_STOPPING, b"the node stops");
        }
        self.closed.cancel();
        self.listening.close();
        self.listening.wait().await;
    }
}

fn check_name(config: &NetConfig, identity: &Identity) -> Result<(), NetworkError> {
    let expected = PeerName {
        cluster: config.cluster.clone(),
        region: config.region.clone(),
        node: config.node.clone(),
    };
    if *identity.name() == expected {
        return Ok(());
    }
    Err(NetworkError::OtherNode {
        found: Box::new(identity.name().clone()),
        expected: Box::new(expected),
    })
}
