//! The shared state of one peer: its lanes, counters and current connection.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quinn::Connection;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use sterna_core::node::{Message, TransportReport};
use sterna_core::{Duration, NodeId};

use super::config::{NetConfig, NetStats, PeerInfo};
use super::congestion::acknowledged_at;
use super::frame::DropReason;
use super::lane::{Lane, LaneQueue};
use super::tls::common_version;
use super::transport::{CLOSE_REPLACED, canonical};

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) node: NodeId,
    pub(super) name: String,
    pub(super) region: String,
    pub(super) is_remote: bool,
    /// See [`PeerInfo::is_compressed`].
    pub(super) is_compressed: AtomicBool,
    /// The name of this node, for log lines.
    pub(super) own_name: String,
    pub(super) addresses: watch::Sender<Vec<String>>,
    /// The peer's address on the current or last connection.
    pub(super) last_address: watch::Sender<Option<SocketAddr>>,
    /// Whether the peer refused the last connection because this node was removed from the cluster.
    pub(super) reported_removal: AtomicBool,
    /// See [`NetStats::refuses_as_unlisted`].
    pub(super) refuses_as_unlisted: AtomicBool,
    /// See [`NetStats::is_too_old`].
    pub(super) is_too_old: AtomicBool,
    /// Cancelled when the node stops, or the peer is removed.
    pub(super) stop: CancellationToken,
    lanes: [LaneQueue; Lane::ALL.len()],
    /// Whether the current or last connection has [`Lane::Questions`].
    has_question_lane: AtomicBool,
    pub(super) counters: Counters,
    state: Mutex<ConnectionState>,
}

/// Counters since the start.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) sent_bytes: AtomicU64,
    pub(super) received_bytes: AtomicU64,
    pub(super) sent_messages: AtomicU64,
    pub(super) received_messages: AtomicU64,
    /// What compression has saved on [`Lane::Changes`] since the last report.
    pub(super) saved_bytes: AtomicU64,
    /// The lost packets at the last report.
    reported_losses: AtomicU64,
    dropped_full: AtomicU64,
    dropped_unsent: AtomicU64,
    connects: AtomicU64,
}

/// The current connection, and the totals of earlier ones.
#[derive(Debug, Default)]
struct ConnectionState {
    connection: Option<Connection>,
    udp_sent_bytes: u64,
    sent_datagrams: u64,
    lost_packets: u64,
}

pub(super) fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(u64::try_from(count).unwrap_or(u64::MAX), Ordering::Relaxed);
}

impl Peer {
    pub(super) fn new(
        node: NodeId,
        info: PeerInfo,
        config: &NetConfig,
        stop: CancellationToken,
    ) -> Self {
        let queue = |lane| match lane {
            // These messages are short, and clients or partitions may send many at once.
            Lane::Published | Lane::Feedback => LaneQueue::new(config.lane_bytes_max, usize::MAX),
            Lane::Requests => LaneQueue::new(config.request_bytes_max, config.lane_messages_max),
            Lane::Changes => LaneQueue::new(config.change_bytes_max, usize::MAX),
            Lane::Control | Lane::Consensus | Lane::Questions | Lane::Bulk => {
                LaneQueue::new(config.lane_bytes_max, config.lane_messages_max)
            }
        };
        Self {
            node,
            name: info.name,
            region: info.region,
            is_remote: info.is_remote,
            is_compressed: AtomicBool::new(info.is_compressed),
            own_name: config.node.clone(),
            addresses: watch::Sender::new(info.addresses),
            last_address: watch::Sender::default(),
            reported_removal: AtomicBool::new(false),
            is_too_old: AtomicBool::new(false),
            refuses_as_unlisted: AtomicBool::new(false),
            stop,
            lanes: Lane::ALL.map(queue),
            has_question_lane: AtomicBool::new(false),
            counters: Counters::default(),
            state: Mutex::default(),
        }
    }

    /// Uses the new addresses and compression of a peer. Returns false if anything else has changed.
    pub(super) fn update(&self, info: &PeerInfo) -> bool {
        let is_same = self.name == info.name
            && self.region == info.region
            && self.is_remote == info.is_remote;
        if is_same {
            self.is_compressed
                .store(info.is_compressed, Ordering::Relaxed);
            self.addresses.send_if_modified(|addresses| {
                let is_changed = *addresses != info.addresses;
                addresses.clone_from(&info.addresses);
                is_changed
            });
        }
        is_same
    }

    pub(super) fn lane(&self, lane: Lane) -> &LaneQueue {
        let [
            control,
            consensus,
            requests,
            feedback,
            questions,
            changes,
            published,
            bulk,
        ] = &self.lanes;
        match lane {
            Lane::Control => control,
            Lane::Consensus => consensus,
            Lane::Requests => requests,
            Lane::Changes => changes,
            Lane::Feedback => feedback,
            Lane::Questions => questions,
            Lane::Bulk => bulk,
            Lane::Published => published,
        }
    }

    /// Queues a message. If that is not possible, drops and counts it, and returns false.
    pub(super) fn send(&self, lane: Lane, message: &Message) -> bool {
        let lacks_lane = lane == Lane::Questions && !self.has_question_lane.load(Ordering::Relaxed);
        let lane = if lacks_lane { Lane::Published } else { lane };

        let queued = self.lane(lane).push(message);
        let counter = match queued {
            Ok(()) => &self.counters.sent_messages,
            Err(DropReason::QueueFull) => &self.counters.dropped_full,
            Err(DropReason::NotConnected) => &self.counters.dropped_unsent,
            Err(DropReason::TooLong) => {
                tracing::error!(
                    lane = ?lane,
                    "dropped a message because it does not fit into a frame. If its lane is `Control`, the topology has \
                     too many partitions and nodes"
                );
                &self.counters.dropped_unsent
            }
        };
        add(counter, 1);
        queued.is_ok()
    }

    /// Sets the current connection. From now on messages are queued.
    pub(super) fn open(&self, connection: &Connection) {
        add(&self.counters.connects, 1);
        self.reported_removal.store(false, Ordering::Relaxed);
        self.refuses_as_unlisted.store(false, Ordering::Relaxed);
        self.is_too_old.store(false, Ordering::Relaxed);

        let has_question_lane = Lane::Questions.is_in(common_version(connection));
        self.has_question_lane
            .store(has_question_lane, Ordering::Relaxed);

        let address = canonical(connection.remote_address());
        self.last_address.send_replace(Some(address));
        let before = self.lock().connection.replace(connection.clone());
        debug_assert!(before.is_none(), "connections with a peer do not overlap");
        self.lanes.iter().for_each(LaneQueue::open);
    }

    /// Forgets the current connection, and drops the queued messages.
    pub(super) fn close(&self) {
        self.lanes.iter().for_each(LaneQueue::close);
        let mut state = self.lock();
        if let Some(connection) = state.connection.take() {
            let stats = connection.stats();
            state.udp_sent_bytes += stats.udp_tx.bytes;
            state.sent_datagrams += stats.udp_tx.datagrams;
            state.lost_packets += stats.path.lost_packets;
        }
    }

    /// Closes the current connection.
    pub(super) fn disconnect(&self, reason: &str) {
        if let Some(connection) = &self.lock().connection {
            connection.close(CLOSE_REPLACED, reason.as_bytes());
        }
    }

    pub(super) fn take_report(&self) -> TransportReport {
        let losses = self.stats().lost_packets;
        let reported = self
            .counters
            .reported_losses
            .swap(losses, Ordering::Relaxed);
        TransportReport {
            saved_bytes: self.counters.saved_bytes.swap(0, Ordering::Relaxed),
            has_lost_packets: losses > reported,
        }
    }

    pub(super) fn stats(&self) -> NetStats {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let state = self.lock();
        let present = state.connection.as_ref().map(Connection::stats);
        let current = present.unwrap_or_default();
        let remote = state.connection.as_ref().filter(|_| self.is_remote);
        let answered_at = remote.and_then(acknowledged_at);
        NetStats {
            peer: self.node,
            is_connected: present.is_some(),
            refuses_as_unlisted: self.refuses_as_unlisted.load(Ordering::Relaxed),
            is_too_old: self.is_too_old.load(Ordering::Relaxed),
            cluster_version: state.connection.as_ref().map(common_version),
            sent_bytes: count(&self.counters.sent_bytes),
            received_bytes: count(&self.counters.received_bytes),
            sent_messages: count(&self.counters.sent_messages),
            received_messages: count(&self.counters.received_messages),
            dropped_full: count(&self.counters.dropped_full),
            dropped_unsent: count(&self.counters.dropped_unsent),
            connects: count(&self.counters.connects),
            udp_sent_bytes: state.udp_sent_bytes + current.udp_tx.bytes,
            sent_datagrams: state.sent_datagrams + current.udp_tx.datagrams,
            lost_packets: state.lost_packets + current.path.lost_packets,
            rtt: present.map_or(Duration::ZERO, |stats| stats.path.rtt),
            silence: answered_at.map(|at| at.elapsed()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, ConnectionState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
