//! Configuration, peers, events and statistics of the network.

use tokio::sync::OwnedSemaphorePermit;

use sterna_core::node::{Message, TransportReport};
use sterna_core::{CLUSTER_VERSION, Duration, NodeId};

use super::lane::Lane;

/// The configuration of a node's network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetConfig {
    /// The cluster's name, which all certificates must have.
    pub cluster: String,
    /// This node's name in the topology.
    pub node: String,
    /// The name of its region.
    pub region: String,
    /// The highest cluster version that this node knows: [`CLUSTER_VERSION`], except in tests.
    pub cluster_version: u16,
    /// A connection is lost after this time without any packet.
    pub idle_timeout: Duration,
    /// Time limit for the handshake and opening the lanes. Must allow a few round trips on the longest link.
    pub handshake_timeout: Duration,
    /// A stop waits at most this long for the peers to receive the last responses and the close message.
    pub shutdown_timeout: Duration,
    /// Connection problems are logged as warnings after this time. Shorter ones are normal while nodes start and stop, and while they learn
    /// of a new topology.
    pub warn_after: Duration,
    /// Bytes in the send queue of a lane. An empty queue takes one message of any size. Beyond the limit, messages are dropped.
    pub lane_bytes_max: usize,
    /// Bytes in the send queue of [`Lane::Requests`]. No window limits requests, many may have the largest value, and clients wait.
    pub request_bytes_max: usize,
    /// Bytes in the send queue of [`Lane::Changes`]. It has room for the largest window of a link.
    pub change_bytes_max: usize,
    /// Messages in the send queue of a lane. Beyond the limit, messages are dropped.
    pub lane_messages_max: usize,
    /// Events in the queue to the event loop. Beyond the limit, readers wait, and QUIC's flow control slows the peers down.
    pub events_max: usize,
    /// Bytes of received messages that are not processed yet. Beyond the limit, readers wait.
    pub received_bytes_max: usize,
}

impl NetConfig {
    /// The default limits.
    pub fn new(cluster: &str, region: &str, node: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            node: node.to_owned(),
            region: region.to_owned(),
            cluster_version: CLUSTER_VERSION,
            idle_timeout: Duration::from_secs(3),
            handshake_timeout: Duration::from_secs(5),
            shutdown_timeout: Duration::from_secs(1),
            warn_after: Duration::from_secs(10),
            lane_bytes_max: 16 << 20,
            request_bytes_max: 128 << 20,
            change_bytes_max: 40 << 20,
            lane_messages_max: 4096,
            events_max: 1024,
            received_bytes_max: 64 << 20,
        }
    }
}

/// Another node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerInfo {
    /// Its name in the topology.
    pub name: String,
    /// The name of its region.
    pub region: String,
    /// host:port of its QUIC endpoint. With several, the first one at which the node answers is used. Names are resolved again for
    /// each attempt.
    pub addresses: Vec<String>,
    /// Whether the peer is in another region. Then the connection is tuned for high latency.
    pub is_remote: bool,
    /// Whether the frames for it are compressed.
    pub is_compressed: bool,
}

/// An event of the network.
#[derive(Debug)]
pub enum NetEvent {
    /// A connection is open in both directions. Messages in flight on an earlier one are lost.
    Connected {
        /// The peer.
        peer: NodeId,
    },
    /// The connection is closed or lost.
    Disconnected {
        /// The peer.
        peer: NodeId,
    },
    /// Compression has made room in the window of a link, which should not stay unused until [`crate::Network::take_reports`].
    Report {
        /// The peer.
        peer: NodeId,
        /// What the connection has done since its last report.
        report: TransportReport,
    },
    /// Messages of one lane, in the order in which they were sent.
    Messages {
        /// The sender, according to its certificate.
        from: NodeId,
        /// The lane.
        lane: Lane,
        /// The messages; never empty.
        messages: Vec<Message>,
        /// Drop it when the messages are processed.
        permit: ReceivePermit,
    },
}

/// Counts the bytes of received messages towards [`NetConfig::received_bytes_max`] until it is dropped.
#[derive(Debug)]
pub struct ReceivePermit {
    pub(super) _permit: OwnedSemaphorePermit,
}

/// Statistics of the connections to one peer since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct NetStats {
    /// The peer.
    pub peer: NodeId,
    /// Whether there is a connection now.
    pub is_connected: bool,
    /// Whether the peer has refused this node since the last connection, because its topology does not list it.
    pub refuses_as_unlisted: bool,
    /// Whether this node has refused the peer since the last connection, because it lacks the cluster version, or runs at an older one.
    pub is_too_old: bool,
    /// The highest cluster version that both nodes know. `None` without a connection.
    pub cluster_version: Option<u16>,
    /// Bytes of frames sent, after compression, without QUIC's overhead.
    pub sent_bytes: u64,
    /// Bytes of frames received, before decompression.
    pub received_bytes: u64,
    /// Messages queued for sending.
    pub sent_messages: u64,
    /// Messages received.
    pub received_messages: u64,
    /// Messages dropped because the queue of their lane was full.
    pub dropped_full: u64,
    /// Messages dropped because there was no connection, or because they were too long.
    pub dropped_unsent: u64,
    /// Connections opened.
    pub connects: u64,
    /// Bytes of UDP datagrams sent, including QUIC's overhead and retransmissions.
    pub udp_sent_bytes: u64,
    /// UDP datagrams sent.
    pub sent_datagrams: u64,
    /// Packets that QUIC considers lost.
    pub lost_packets: u64,
    /// QUIC's estimate of the round-trip time. Zero without a connection.
    pub rtt: Duration,
    /// How long ago the peer last acknowledged a packet. `None` unless it is connected, and in another region.
    pub silence: Option<Duration>,
}
