//! The post-quantum key exchange, whose first message no longer fits into one datagram.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{
    AsyncUdpSocket, ClientConfig, Endpoint, EndpointConfig, ServerConfig, TokioRuntime, UdpPoller,
};
use rustls::NamedGroup;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, CryptoProvider, SupportedKxGroup};
use sterna_core::{CLUSTER_VERSION, Duration, RegionId};
use tokio::time::Instant;

use crate::identity::crypto_provider;
use crate::tls::{Tls, TrustedPeers};
use crate::wan::Wan;
use crate::wan::simulated::SimulatedSocket;

use super::harness::{Cluster, connected, shape, soon, talk, two_regions};

const RTT: Duration = Duration::from_millis(100);
/// The least that QUIC demands of a path.
const DATAGRAM_MIN: usize = 1200;

/// X25519MLKEM768, which notes when a server has chosen it.
#[derive(Debug)]
struct ObservedGroup(AtomicBool);

impl SupportedKxGroup for ObservedGroup {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        X25519MLKEM768.start()
    }

    fn start_and_complete(&self, share: &[u8]) -> Result<CompletedKeyExchange, rustls::Error> {
        self.0.store(true, Ordering::Relaxed);
        X25519MLKEM768.start_and_complete(share)
    }

    fn name(&self) -> NamedGroup {
        X25519MLKEM768.name()
    }
}

/// A socket whose path silently drops all datagrams above [`DATAGRAM_MIN`].
#[derive(Debug)]
struct NarrowSocket(Arc<SimulatedSocket>);

impl AsyncUdpSocket for NarrowSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.0).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if transmit.contents.len() > DATAGRAM_MIN {
            return Ok(());
        }
        self.0.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_recv(cx, bufs, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}

fn provider_with(groups: &[&'static dyn SupportedKxGroup]) -> CryptoProvider {
    CryptoProvider {
        kx_groups: groups.to_vec(),
        ..crypto_provider()
    }
}

/// Connects two nodes with these algorithms. Returns how long the dialing one waits for the handshake.
async fn handshake(dialing: CryptoProvider, accepting: CryptoProvider) -> Duration {
    let (cluster, wan) = two_regions(shape(RTT, 0.0));
    let tls = |index: usize, provider| {
        let member = &cluster.members[index];
        let trusted = Arc::new(TrustedPeers::new(&cluster.name));
        trusted.set(cluster.peers(member));
        Tls::with_provider(provider, cluster.identity(member), trusted, CLUSTER_VERSION).unwrap()
    };

    let [client, server] = cluster.simulated_sockets(&wan).map(|socket| {
        let runtime = Arc::new(TokioRuntime);
        Endpoint::new_with_abstract_socket(EndpointConfig::default(), None, socket, runtime)
            .unwrap()
    });
    server.set_server_config(Some(ServerConfig::with_crypto(tls(1, accepting).server())));

    let target = &cluster.members[1];
    let config = ClientConfig::new(tls(0, dialing).client(target.id()).unwrap());

    let began = Instant::now();
    let dialed = async {
        let connecting = client.connect_with(config, target.address, "sterna");
        let connection = connecting.unwrap().await.unwrap();
        (connection, began.elapsed())
    };
    let accepted = async { server.accept().await.unwrap().await.unwrap() };

    let ((_dialed, waited), _accepted) =
        soon("a handshake", async { tokio::join!(dialed, accepted) }).await;
    waited
}

#[tokio::test(start_paused = true)]
async fn two_nodes_agree_on_the_post_quantum_group_in_one_round_trip() {
    static OBSERVED: ObservedGroup = ObservedGroup(AtomicBool::new(false));

    let mut accepting = crypto_provider();
    let mut groups = accepting.kx_groups.iter_mut();
    *groups.find(|it| it.name() == OBSERVED.name()).unwrap() = &OBSERVED;

    let waited = handshake(crypto_provider(), accepting).await;

    assert!(OBSERVED.0.load(Ordering::Relaxed));
    assert!(waited < RTT * 3 / 2, "{waited:?}");
}

/// These are the groups of ring, in its order. Both sides choose secp384r1, for which each first message has a share.
#[tokio::test(start_paused = true)]
async fn the_previous_release_connects_in_one_round_trip() {
    let previous = || provider_with(&[SECP384R1, X25519, SECP256R1]);
    let to_it = handshake(crypto_provider(), previous()).await;
    let from_it = handshake(previous(), crypto_provider()).await;

    assert!(to_it.max(from_it) < RTT * 3 / 2, "{to_it:?}, {from_it:?}");
}

#[tokio::test(start_paused = true)]
async fn a_peer_with_only_x25519_connects_in_at_most_two_round_trips() {
    let to_it = handshake(crypto_provider(), provider_with(&[X25519])).await;
    let from_it = handshake(provider_with(&[X25519]), crypto_provider()).await;

    println!("to it: {to_it:?}, from it: {from_it:?}");
    assert!(to_it.max(from_it) < RTT * 5 / 2);
}

#[tokio::test(start_paused = true)]
async fn nodes_connect_over_a_narrow_path_that_loses_a_quarter_of_its_datagrams() {
    for seed in 0..20 {
        let wan = Wan::new(seed);
        wan.set(RegionId::of("eu"), RegionId::of("us"), shape(RTT, 0.25));
        let cluster = Cluster::new(&[("a", "eu"), ("b", "us")]);
        let sockets = cluster.simulated_sockets(&wan);

        let start = |index: usize| {
            let socket = NarrowSocket(Arc::clone(&sockets[index]));
            cluster.start_on(&cluster.members[index], Arc::new(socket))
        };

        let began = Instant::now();
        let [mut first, mut second] = connected([0, 1].map(start)).await;
        println!("seed {seed}: connected after {:?}", began.elapsed());

        talk(&mut first, &mut second, seed).await;
    }
}
