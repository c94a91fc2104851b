//! Peers that violate the protocol.

use std::net::UdpSocket;
use std::sync::Arc;

use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, EndpointConfig, TokioRuntime};
use sterna_core::CLUSTER_VERSION;

use crate::direct;
use crate::lane::Lane;
use crate::tls::{Tls, TrustedPeers};

use super::harness::{Cluster, NEVER, TestNode, small, soon};

/// A misbehaving peer with the valid certificate of the first node.
struct FaultyPeer {
    endpoint: Endpoint,
    cluster: Cluster,
}

impl FaultyPeer {
    fn new() -> (Self, TestNode) {
        let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu")]);
        cluster.warn_after = NEVER;
        let node = cluster.start(1);
        let member = cluster.members[0].clone();
        let endpoint = Endpoint::new_with_abstract_socket(
            EndpointConfig::default(),
            None,
            direct(cluster.take_socket(&member)).unwrap(),
            Arc::new(TokioRuntime),
        )
        .unwrap();
        (Self { endpoint, cluster }, node)
    }

    fn tls(&self) -> Tls {
        let own = &self.cluster.members[0];
        let trusted = TrustedPeers::new(&self.cluster.name);
        trusted.set(self.cluster.peers(own));
        Tls::new(
            self.cluster.identity(own),
            Arc::new(trusted),
            CLUSTER_VERSION,
        )
        .unwrap()
    }

    async fn call(&self) -> Connection {
        let other = &self.cluster.members[1];
        let config = ClientConfig::new(self.tls().client(other.id()).unwrap());
        let connecting = self.endpoint.connect_with(config, other.address, "sterna");
        soon("a connection", connecting.unwrap()).await.unwrap()
    }

    /// Greets, and sends these bytes at the start of a stream for each lane. Returns why the node closed the connection.
    async fn provoke(&self, tags: [u8; Lane::ALL.len()], bytes: &[u8]) -> String {
        let connection = self.call().await;
        let mut greetings = connection.open_uni().await.unwrap();
        greetings.write_all(&0_u32.to_be_bytes()).await.unwrap();

        let mut streams = vec![greetings];
        for tag in tags {
            let mut stream = connection.open_uni().await.unwrap();
            let mut all = vec![tag];
            all.extend(bytes);
            // The node may have closed the connection already.
            drop(stream.write_all(&all).await);
            streams.push(stream);
        }
        let closed = soon("the close", connection.closed()).await;
        let ConnectionError::ApplicationClosed(close) = closed else {
            panic!("{closed}");
        };
        String::from_utf8_lossy(&close.reason).into_owned()
    }
}

#[tokio::test]
async fn bad_frames_close_the_connection_and_nothing_else() {
    let (caller, mut node) = FaultyPeer::new();
    let tags = [0, 1, 2, 3, 4, 5, 6, 7];
    for (bytes, reason) in [
        (&[0xff, 0xff, 0xff, 0x7f, 0][..], "beyond the limit"),
        (&[1, 0, 0, 0, 0x80, 1], "unknown flags"),
        (&[0, 0, 0, 0, 0], "an empty frame"),
        (&[2, 0, 0, 0, 0, 9, 9], "version 9"),
        (&[2, 0, 0, 0, 0, 1, 0xee], "garbled"),
        (&[5, 0, 0, 0, 1, 200, 0, 0, 0, 77], "does not unpack"),
    ] {
        let close_reason = caller.provoke(tags, bytes).await;
        assert!(close_reason.contains(reason), "{close_reason}");
        node.connected(1).await;
        node.disconnected().await;
    }
}

#[tokio::test]
async fn bad_lanes_close_the_connection_before_it_counts() {
    let (caller, mut node) = FaultyPeer::new();
    for tags in [[0, 1, 2, 3, 4, 5, 6, 6], [0, 1, 2, 3, 4, 5, 6, 9]] {
        let close_reason = caller.provoke(tags, &[]).await;
        assert!(close_reason.contains("second lane"), "{close_reason}");
    }
    assert!(node.events.try_recv().is_err());
}

#[tokio::test]
async fn random_frames_never_bring_a_node_down() {
    let (caller, mut node) = FaultyPeer::new();
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    for _ in 0..20 {
        let length = rng.u8(1..200);
        let mut bytes = vec![length, 0, 0, 0, 0, 1];
        bytes.extend((1..length).map(|_| rng.u8(..)));
        // Random bytes may be a valid frame, so an invalid one follows.
        bytes.extend([0; 5]);
        caller.provoke([0, 1, 2, 3, 4, 5, 6, 7], &bytes).await;
        node.connected(1).await;
        while !matches!(node.next().await, crate::NetEvent::Disconnected { .. }) {}
    }
}

#[tokio::test]
async fn random_datagrams_do_no_harm() {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut cluster = Cluster::new(&[("a", "eu"), ("b", "us")]);
    let (mut first, mut second) = (cluster.start(0), cluster.start(1));
    let noise = UdpSocket::bind("127.0.0.1:0").unwrap();
    first.connected(1).await;
    second.connected(1).await;
    for n in 0..200 {
        for member in &cluster.members {
            for _ in 0..10 {
                let datagram: Vec<u8> = (0..rng.usize(0..1500)).map(|_| rng.u8(..)).collect();
                noise.send_to(&datagram, member.address).unwrap();
            }
        }
        first.network.send(second.id, Lane::Control, &small(n));
        let [(_, message)] = &second.messages(1).await[..] else {
            panic!("one message was sent");
        };
        assert_eq!(*message, small(n));
    }
}
