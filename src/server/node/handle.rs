//! The handle through which the HTTP server, the command `dev` and tests use a node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use sterna_consensus::LogIndex;
use sterna_core::node::{CALLER_GRACE, Layout, METADATA, UnpurgedReplicas, View};
use sterna_core::{
    CLUSTER_VERSION, Duration, KeyspaceId, NodeId, Outcome, PartitionId, RegionId, Request, Time,
    Unavailable, Wall,
};
use sterna_net::{Expiries, Identity, NetStats, Network, NetworkError};
use sterna_placement::{Revision, Topology};
use sterna_storage::{ScrubStats, Store};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};

use super::account::{Account, Dependency};
use super::client_status::SharedClientStatus;
use super::clock::Clock;
use super::founding::Founding;
use super::inquiry::Inquiries;
use super::latency::{LatencyRecorder, LatencySummary};
use super::membership::{SharedMembership, written_keyspace};
use super::outage::Outage;
use super::pubsub::PubSub;
use super::quota::{Permit, Quota};
use super::ready::{DiskShortage, NotReady};
use super::sizes::SizeEstimates;
use super::trackers::Trackers;

/// Replaces `requests_max` for the cluster's metadata. Otherwise clients could use up a low limit, and keep its correction out.
const METADATA_REQUESTS_MAX: usize = 1_024;

/// A request for the event loop.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) started_at: Time,
    pub(super) deadline: Time,
    pub(super) reply: oneshot::Sender<Outcome>,
    pub(super) permit: Option<InFlightPermit>,
    pub(super) client: Option<SharedClientStatus>,
}

/// Other work for the event loop, which comes from the node's own tasks.
#[derive(Debug)]
pub(super) enum Order {
    Layout(Box<Layout>),
    PurgeLogs(
        BTreeMap<PartitionId, LogIndex>,
        oneshot::Sender<UnpurgedReplicas>,
    ),
    AbandonArchives(BTreeSet<NodeId>),
}

/// State that the handles and the event loop share.
#[derive(Debug)]
pub(super) struct NodeState {
    pub(super) node: NodeId,
    pub(super) topology: ArcSwap<Topology>,
    /// The layout that follows from `topology`.
    pub(super) layout: ArcSwap<Layout>,
    /// See [`StartOptions::file`](super::StartOptions::file).
    pub(super) file: Arc<Topology>,
    pub(super) revision: watch::Sender<Arc<Revision>>,
    pub(super) founding: Founding,
    pub(super) membership: Arc<SharedMembership>,
    pub(super) is_removed: watch::Sender<bool>,
    /// Whether the data directory is an old copy, and says so.
    pub(super) is_old_copy: watch::Sender<bool>,
    /// See [`StartOptions::port_offset`](super::StartOptions::port_offset).
    pub(super) port_offset: u16,
    pub(super) clock: Clock,
    /// See [`sterna_core::node::Node::region_offset`].
    pub(super) region_offset: AtomicI64,
    pub(super) network: Network,
    pub(super) pubsub: PubSub,
    pub(super) trackers: Arc<Trackers>,
    pub(super) inquiries: Inquiries,
    pub(super) control: sterna_control::State,
    pub(super) orders: mpsc::Sender<Order>,
    /// The data directory.
    pub(super) data: PathBuf,
    /// Whether the node runs with `--export-only`.
    pub(super) is_export_only: bool,
    pub(super) sizes: SizeEstimates,
    pub(super) store: Arc<Store>,
    /// Free bytes of the data directory's file system at the last check.
    pub(super) disk_free: AtomicU64,
    /// Whether a keyspace is growing, or has done so recently enough to have two copies.
    pub(super) has_growth_copy: AtomicBool,
    pub(super) view: ArcSwap<View>,
    /// See [`Handle::outage`]. Refreshed together with `view`.
    pub(super) outages: ArcSwap<BTreeMap<KeyspaceId, Outage>>,
    /// See [`Handle::set_strict_health`].
    pub(super) has_strict_health: AtomicBool,
    /// The digests of all partitions of this node, refreshed together with `view` while somebody waits for them.
    pub(super) digests: watch::Sender<Arc<Vec<PartitionDigest>>>,
    pub(super) is_stopping: AtomicBool,
    /// See [`Handle::warnings`].
    pub(super) warnings: Mutex<BTreeMap<&'static str, String>>,
    /// Requests without an answer, except blocking commands.
    pub(super) in_flight: Quota,
    /// The part of `in_flight` that is for strong keyspaces.
    pub(super) strong_in_flight: Quota,
    /// Requests for the cluster's metadata, which are not in `in_flight`.
    pub(super) metadata_in_flight: Quota,
    pub(super) writes: LatencyRecorder,
    pub(super) reads: LatencyRecorder,
}

/// A handle to a running node; cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(super) shared: Arc<NodeState>,
    pub(super) calls: mpsc::Sender<Call>,
}

/// The digest of one partition on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionDigest {
    /// The partition.
    pub partition: PartitionId,
    /// The hash of all its records.
    pub root: u128,
}

/// Statistics of the store and the network.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct NodeStats {
    /// Counters and gauges: metric name without prefix, help text, value.
    pub values: Vec<(&'static str, &'static str, u64)>,
    /// Statistics of the connection to each other node.
    pub peers: Vec<NetStats>,
}

impl NodeStats {
    /// The counter or gauge with this name.
    pub fn value(&self, name: &str) -> Option<u64> {
        let found = self.values.iter().find(|(known, ..)| *known == name);
        found.map(|(.., value)| *value)
    }
}

/// Counts a request as in flight until it is dropped.
#[derive(Debug)]
pub(super) struct InFlightPermit {
    _request: Permit,
    _strong: Option<Permit>,
}

impl InFlightPermit {
    /// `None` if the request's account has used up its share of `requests_max`. For strong keyspaces, the limit is half of that.
    fn take(shared: &NodeState, request: &Request) -> Option<Self> {
        let layout = shared.layout.load();
        let limit = layout.limits.requests_max;
        let account = Account::of(request, &layout);

        if request.keyspace == METADATA {
            let quota = &shared.metadata_in_flight;
            return Some(Self {
                _request: quota.try_take(account, 1, METADATA_REQUESTS_MAX)?,
                _strong: None,
            });
        }

        let strong = if layout.is_strong(request.keyspace) {
            Some(
                shared
                    .strong_in_flight
                    .try_take(account, 1, limit.div_ceil(2))?,
            )
        } else {
            None
        };
        Some(Self {
            _request: shared.in_flight.try_take(account, 1, limit)?,
            _strong: strong,
        })
    }
}

impl NodeState {
    pub(super) fn set_warning(&self, topic: &'static str, warning: Option<String>) {
        let mut warnings = self.lock_warnings();
        let Some(warning) = warning else {
            warnings.remove(topic);
            return;
        };
        if warnings.get(topic) != Some(&warning) {
            tracing::warn!("{warning}");
            warnings.insert(topic, warning);
        }
    }

    fn lock_warnings(&self) -> MutexGuard<'_, BTreeMap<&'static str, String>> {
        let warnings = self.warnings.lock();
        warnings.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    /// Executes a request. Returns at the latest [`CALLER_GRACE`] after the timeout, and the time that a leader may add to it.
    pub fn call(&self, request: Request, timeout: Duration) -> impl Future<Output = Outcome> {
        self.call_for(None, request, timeout)
    }

    /// Like [`Self::call`]. If the client's connection is watched, the leader learns whether the client still waits.
    pub(crate) async fn call_for(
        &self,
        client: Option<&SharedClientStatus>,
        request: Request,
        timeout: Duration,
    ) -> Outcome {
        // Blocking commands need no permit: they are idle while they wait, and each connection has at most one.
        let may_wait = request.operation.may_wait();
        let permit = if may_wait {
            None
        } else {
            // If the node is overloaded, refuse the request before it costs the event loop time.
            let Some(permit) = InFlightPermit::take(&self.shared, &request) else {
                return Outcome::Unavailable(Unavailable::Overloaded);
            };
            Some(permit)
        };

        // A node that serves no clients must still read the topology. The rare waits are boxed, to keep this future small.
        let may_be_held = !self.shared.membership.is_open() && request.keyspace != METADATA;
        if may_be_held {
            Box::pin(self.await_listening()).await;
        }

        let is_write = request.operation.may_write();
        let started_at = self.shared.clock.time();
        let deadline = started_at.after(timeout);
        if may_be_held && !Box::pin(self.admit(written_keyspace(&request), deadline)).await {
            return Outcome::Unavailable(Unavailable::NoLeader);
        }
        if is_write {
            self.shared.founding.on_write(deadline);
        }

        let longest = timeout + request.operation.grace() + CALLER_GRACE;
        let (reply, answer) = oneshot::channel();
        let call = Call {
            request,
            started_at,
            deadline,
            reply,
            permit,
            client: client.cloned(),
        };
        match self.calls.try_send(call) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => return Outcome::Unavailable(Unavailable::Overloaded),
            Err(TrySendError::Closed(_)) => return Outcome::Unavailable(Unavailable::Stopping),
        }
        match tokio::time::timeout(longest, answer).await {
            Ok(Ok(outcome)) => outcome,
            // The event loop has ended or hangs, so the outcome of a write is unknown.
            Ok(Err(_)) | Err(_) if is_write => Outcome::Unknown,
            Ok(Err(_)) | Err(_) => Outcome::Unavailable(Unavailable::NoLeader),
        }
    }

    /// Whether the node would refuse a request now because too many are in flight. If so, its body need not be read.
    pub(crate) fn is_full(&self, account: Account) -> bool {
        let limit = self.shared.topology.load().limits.requests_max;
        self.shared.in_flight.free(account, limit) == 0
    }

    /// Whether this node is connected to a majority of a partition's replicas in another region.
    pub(crate) fn reaches_majority(&self, partition: PartitionId, region: RegionId) -> bool {
        let layout = self.shared.layout.load();
        let replicas = layout.replicas(partition, region);
        let peers = replicas
            .iter()
            .filter_map(|node| self.shared.network.stats_of(*node));
        peers.filter(|peer| peer.is_connected).count() > replicas.len() / 2
    }

    /// The state of the cluster as this node sees it. Refreshed several times a second.
    pub fn view(&self) -> Arc<View> {
        self.shared.view.load_full()
    }

    /// The clients of this node that cache keys.
    pub fn trackers(&self) -> &Arc<Trackers> {
        &self.shared.trackers
    }

    /// Statistics of the store and the network.
    pub fn stats(&self) -> NodeStats {
        let peers = self.shared.network.stats();
        let since_start = self.shared.network.stats_since_start();
        let sum = |field: fn(&NetStats) -> u64| since_start.iter().map(field).sum::<u64>();
        let store = self.shared.store.stats();
        let scrub = self.shared.store.scrub_stats();
        let expiries = self.certificate_expiries();
        let mut values = vec![
            (
                "store_commits_total",
                "Batches written to the store.",
                store.commits,
            ),
            (
                "store_bytes",
                "Disk space that the records take. The latest count without compression.",
                store.bytes,
            ),
            (
                "store_merge_debt_bytes",
                "Bytes that due merges still have to read.",
                store.compaction_backlog_bytes,
            ),
            (
                "store_write_limit_bytes",
                "Bytes a second to which the debt of merges slows the writes, or 0 if it does not.",
                store.write_limit.unwrap_or(0),
            ),
            (
                "shed_requests_total",
                "Requests that leaders on this node have refused, because they waited too long before the log.",
                self.view().shed_requests,
            ),
            (
                "upgrade_unfinished",
                "1 while the cluster version is lower than this node supports: see `sterna upgrade --help`.",
                u64::from(self.revision().cluster_version < CLUSTER_VERSION),
            ),
            (
                "cluster_split",
                "1 while this node meets nodes that have the data of another cluster.",
                u64::from(self.split().is_some()),
            ),
            (
                "certificate_expires_seconds",
                "When the certificate of this node expires, in seconds since 1970.",
                expiries.node,
            ),
            (
                "ca_certificate_expires_seconds",
                "When the first certificate in ca.pem expires, in seconds since 1970.",
                expiries.ca,
            ),
            ("fsyncs_total", "Syncs of the write-ahead log.", store.syncs),
            (
                "fsync_micros_total",
                "Time spent in syncs, in microseconds.",
                store.sync_micros,
            ),
            (
                "store_queries_total",
                "Queries answered by the store.",
                store.queries,
            ),
            (
                "store_memory_queries_total",
                "Queries answered from memory, without a reader thread.",
                store.memory_queries,
            ),
            (
                "evaluation_rounds_total",
                "Rounds in which Redis commands or writes to tables were evaluated.",
                store.rounds,
            ),
            (
                "store_lookups_total",
                "Reads of one row of the store.",
                store.lookups,
            ),
            (
                "store_scans_total",
                "Reads of a range of rows of the store.",
                store.scans,
            ),
            (
                "store_rows_written_total",
                "Rows of the store that were written or deleted.",
                store.rows_written,
            ),
            (
                "expired_keys_total",
                "Expired keys of Redis clients that this node has deleted as their leader.",
                store.expired_keys,
            ),
            (
                "reloaded_keys_total",
                "Large keys of Redis clients that this node has loaded again, because the cache had no room for them.",
                store.reloads,
            ),
            (
                "scrub_running",
                "1 while a scrub is running.",
                u64::from(scrub.is_running),
            ),
            (
                "scrub_passes_total",
                "Completed scrubs of all data.",
                scrub.passes,
            ),
            ("scrub_bytes_total", "Bytes read by the scrub.", scrub.bytes),
            (
                "disk_free_bytes",
                "Free bytes of the data directory's file system.",
                self.disk_free(),
            ),
            (
                "net_sent_messages_total",
                "Messages sent to other nodes.",
                sum(|peer| peer.sent_messages),
            ),
            (
                "net_received_messages_total",
                "Messages received from other nodes.",
                sum(|peer| peer.received_messages),
            ),
            (
                "net_dropped_messages_total",
                "Messages dropped because a queue was full.",
                sum(|peer| peer.dropped_full),
            ),
            (
                "net_unsent_messages_total",
                "Messages dropped because there was no connection.",
                sum(|peer| peer.dropped_unsent),
            ),
            (
                "net_connects_total",
                "Connections made to other nodes.",
                sum(|peer| peer.connects),
            ),
            (
                "net_udp_sent_bytes_total",
                "Bytes of UDP datagrams sent.",
                sum(|peer| peer.udp_sent_bytes),
            ),
            (
                "net_lost_packets_total",
                "Packets that QUIC considers lost.",
                sum(|peer| peer.lost_packets),
            ),
        ];
        let help = "When the certificate in http.pem expires, in seconds since 1970.";
        values.extend(
            expiries
                .http
                .map(|at| ("http_certificate_expires_seconds", help, at)),
        );
        NodeStats { values, peers }
    }

    /// Uses another certificate, or another CA, for all new connections.
    ///
    /// # Errors
    /// The certificate belongs to another node, or cannot be used.
    pub fn set_identity(&self, identity: Identity) -> Result<(), NetworkError> {
        self.shared.network.set_identity(identity)
    }

    /// The hash of the public key in the node's certificate.
    pub(crate) fn key_hash(&self) -> Option<String> {
        self.shared.network.key_hash()
    }

    /// When the certificates in use expire.
    pub fn certificate_expiries(&self) -> Expiries {
        self.shared.network.certificate_expiries()
    }

    /// Starts a scrub now unless one is running. Returns the progress before that: a short pass may end at once.
    pub fn scrub(&self) -> ScrubStats {
        let before = self.shared.store.scrub_stats();
        self.shared.store.start_scrub();
        before
    }

    /// Free bytes of the data directory's file system at the last check.
    pub fn disk_free(&self) -> u64 {
        self.shared.disk_free.load(Ordering::Relaxed)
    }

    /// Latencies of successful writes since the last call.
    pub fn recent_writes(&self) -> LatencySummary {
        self.shared.writes.take()
    }

    /// Latencies of successful reads since the last call.
    pub fn recent_reads(&self) -> LatencySummary {
        self.shared.reads.take()
    }

    /// The topology of the cluster.
    pub fn topology(&self) -> Arc<Topology> {
        self.shared.topology.load_full()
    }

    /// The version of the topology that this node uses.
    pub fn revision(&self) -> Arc<Revision> {
        Arc::clone(&self.shared.revision.borrow())
    }

    /// Notifies when the node uses another topology.
    pub fn revisions(&self) -> watch::Receiver<Arc<Revision>> {
        self.shared.revision.subscribe()
    }

    /// The wall time of the region: the median of its nodes' clocks.
    pub fn now(&self) -> Wall {
        let offset = self.shared.region_offset.load(Ordering::Relaxed);
        Wall(self.shared.clock.time().0.saturating_add_signed(offset))
    }

    /// This node's id.
    pub fn node(&self) -> NodeId {
        self.shared.node
    }

    /// This node's name.
    pub fn name(&self) -> String {
        let topology = self.shared.topology.load();
        let node = topology.node(self.shared.node);
        node.map_or_else(String::new, |node| node.name.clone())
    }

    /// Problems that need an operator although the node works, by topic.
    pub fn warnings(&self) -> BTreeMap<&'static str, String> {
        self.shared.lock_warnings().clone()
    }

    /// Replaces the warning about a topic. Logs it if it is new.
    pub fn set_warning(&self, topic: &'static str, warning: Option<String>) {
        self.shared.set_warning(topic, warning);
    }

    /// Why the clients of a keyspace should go to another node or region. `None` if they should stay, also during an election.
    pub(crate) fn outage(&self, keyspace: KeyspaceId) -> Option<Outage> {
        self.shared.outages.load().get(&keyspace).copied()
    }

    /// Decides whether health checks also fail while the region refuses writes for space, or is far behind after an absence.
    pub fn set_strict_health(&self, is_strict: bool) {
        self.shared
            .has_strict_health
            .store(is_strict, Ordering::Relaxed);
    }

    /// Whether the node accepts all writes of its clients.
    pub fn is_ready(&self) -> bool {
        self.not_ready().is_empty()
    }

    /// The reasons why the node is not ready. Empty if it is.
    pub fn not_ready(&self) -> Vec<NotReady> {
        let view = self.shared.view.load();
        let topology = self.shared.topology.load();
        let limits = &topology.limits;
        let is_stopping = self.shared.is_stopping.load(Ordering::Relaxed);
        let is_outdated = self.shared.control.is_outdated();
        let partitions = NotReady::Partitions {
            all: view.partitions,
            with_leader: view.with_leader,
        };
        // Requests that wait for other regions must not take the node out of its load balancer.
        let is_overloaded = self.shared.in_flight.used(Dependency::Local) >= limits.requests_max;
        let overloaded = NotReady::Overloaded {
            requests_max: limits.requests_max,
        };
        let reasons = [
            is_stopping.then_some(NotReady::Stopping),
            self.hold().map(NotReady::Held),
            (!view.is_ready()).then_some(partitions),
            self.is_founding(&view).then_some(NotReady::Founding),
            self.disk_shortage().map(NotReady::Disk),
            is_outdated.then_some(NotReady::Topology),
            is_overloaded.then_some(overloaded),
        ];
        reasons.into_iter().flatten().collect()
    }

    /// `None` while the disk has room for the writes of clients.
    fn disk_shortage(&self) -> Option<DiskShortage> {
        let has_copy = self.shared.has_growth_copy.load(Ordering::Relaxed);
        DiskShortage::of(&self.topology().limits, self.disk_free(), has_copy)
    }

    /// Whether the node is still asking for the cluster version, or a partition has not reached the founding version yet.
    fn is_founding(&self, view: &View) -> bool {
        if self.shared.founding.is_asking(self.shared.clock.time()) {
            return true;
        }
        let revision = self.revision();
        revision.epoch == 0
            && self.shared.founding.has_version()
            && view
                .lowest_version
                .is_some_and(|cluster_version| cluster_version < revision.cluster_version)
    }

    /// The digests of all partitions on this node, including everything that was applied before the call. Takes up to 0.2 s.
    pub async fn digests(&self) -> Arc<Vec<PartitionDigest>> {
        let mut digests = self.shared.digests.subscribe();
        // A node that stops publishes no more.
        _ = tokio::time::timeout(Duration::from_secs(1), digests.changed()).await;
        Arc::clone(&digests.borrow())
    }
}
