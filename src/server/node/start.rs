//! Starts and stops a node.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use quinn::AsyncUdpSocket;
use sterna_core::node::{
    CHUNK_BYTES, COLOCATION_ENTRIES_MIN, DELETE_AFTER, LOG_BYTES_MAX, LOG_ENTRIES_MAX, Layout,
    Node, NodeConfig, ProcessId, UNAPPLIED_BYTES_MAX, WINDOW_BYTES_MIN,
};
use sterna_core::replicate::Settings;
use sterna_core::{Disk, Duration, KeyspaceKind, Limits, NO_CLUSTER_VERSION, NodeId};
use sterna_net::{Identity, NetConfig, Network};
use sterna_placement::membership::{ClusterId, Member, Membership, MembershipConfig, Roster};
use sterna_placement::{Revision, Topology};
use sterna_storage::{
    CacheSize, Cores, DataDir, Error, Store, StoreOptions, WhenDamaged, abort, real_path,
};
use tokio::sync::{self, mpsc};
use tokio_util::sync::CancellationToken;

use super::clock::Clock;
use super::control;
use super::disk;
use super::disk_history;
use super::event_loop::{EventLoop, LoopState};
use super::filling;
use super::founding::{Founding, TOPOLOGY_FILE, mark_if_new, report_of};
use super::handle::{Handle, NodeState};
use super::inquiry::Inquiries;
use super::json_file;
use super::latency::LatencyRecorder;
use super::membership::files::MEMBERSHIP_FILE;
use super::membership::twins::was_replaced;
use super::membership::{self, SharedMembership};
use super::migrate::store_lifted_topology;
use super::pubsub::{self, PubSub};
use super::quota::{self, Quota};
use super::sizes::{self, SizeEstimates};
use super::stranded::{self, STRANDED_FILE, Stranded};
use super::tasks::Tasks;
use super::trackers::Trackers;
use super::watch::{self, peers, was_removed};
use super::witness;

/// Events from the store that may wait for the event loop. When the queue is full, the store waits.
const STORE_EVENTS_MAX: usize = 1024;
/// The same for the orders of the node's own tasks.
const ORDERS_MAX: usize = 16;

/// After running on a store for this time, a build may replace that store if it is damaged.
const TRUSTED_AFTER: Duration = Duration::from_mins(10);

/// Whether a node recovers from a loss of data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum StartMode {
    /// There is nothing to recover from.
    #[default]
    Normal,
    /// If the store is damaged, replace it with an empty one even if no other node has all its data.
    MayStartEmpty,
    /// Partitions that have permanently lost a majority of their replicas continue with the remaining ones.
    WithoutQuorum,
    /// The node was removed from the cluster, and only exports its data.
    ExportOnly,
}

/// What a node needs to start.
#[derive(Debug)]
pub struct StartOptions {
    /// The topology of `revision`, with `port_offset` applied.
    pub topology: Arc<Topology>,
    /// The version of the topology. With an empty data directory, the node learns its cluster version from the other nodes.
    pub revision: Revision,
    /// The topology file with which the process was started. It decides where this node listens. Its addresses of other nodes are tried in
    /// addition to the stored ones.
    pub file: Arc<Topology>,
    /// Added to all ports of the topology. Not 0 only in development clusters.
    pub port_offset: u16,
    /// The id of this node.
    pub node: NodeId,
    /// Its data directory. It stays locked until the node has stopped.
    pub data: DataDir,
    /// The memory for the caches of its store.
    pub cache: CacheSize,
    /// Whether to recover from a loss.
    pub mode: StartMode,
    /// Whom the node waits for if it has no data.
    pub roster: Roster,
    /// Its certificate and key.
    pub identity: Identity,
    /// Its UDP socket, which may emulate WAN links.
    pub socket: Arc<dyn AsyncUdpSocket>,
    /// See [`NodeConfig::set_patience`]. It is 1 except in tests.
    pub patience: u32,
}

impl StartOptions {
    /// The factor in the variable `STERNA_TEST_PATIENCE`, or 1; see `docs/internals/testing.md`.
    pub fn detect_patience() -> u32 {
        let factor = std::env::var("STERNA_TEST_PATIENCE").ok();
        factor.and_then(|it| it.parse().ok()).unwrap_or(1).max(1)
    }
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The topology has no node with this id.
    #[error("the topology has no such node: give one of the ids in the file")]
    NoNode,
    /// The store did not open.
    #[error("open {}: {error}", real_path(.data).display())]
    Store {
        /// The data directory.
        data: PathBuf,
        /// The cause.
        error: Error,
    },
    /// The data directory is that of another node of the topology.
    #[error(
        "open {}: it was written by node {owner}: this data directory is not this node's. Check --data and --node", real_path(.data).display()
    )]
    OtherNode {
        /// The data directory.
        data: PathBuf,
        /// The node that has written it.
        owner: String,
    },
    /// The topology file was edited in a way that would hide the data of a keyspace.
    #[error(
        "keyspace `{0}` has data that was stored with another value of `strong`, `partitions` or `merge`, which a file cannot change: undo \
         that in the topology file. To convert the keyspace, add one with another name, and fill it with `sterna restore --as`"
    )]
    OtherKind(String),
    /// The data directory cannot be written.
    #[error("write to {}: {error}", real_path(.data).display())]
    Directory {
        /// The data directory.
        data: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The list of stranded partitions cannot be read.
    #[error("read `{STRANDED_FILE}` in the data directory: {0}")]
    Stranded(io::Error),
    /// The file that names the node's cluster cannot be read or written.
    #[error("open {}: {error}", real_path(.data).display())]
    Membership {
        /// The data directory.
        data: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The process is already stopping.
    #[error("the start was interrupted: the process is stopping")]
    Interrupted,
    /// The network did not start.
    #[error("start the network: {0}")]
    Network(#[from] sterna_net::NetworkError),
}

/// A stopping node still serves its clients for this long.
const SERVE_MAX: Duration = Duration::from_secs(3);

/// A running node.
#[derive(Debug)]
pub struct RunningNode {
    handle: Handle,
    /// The tasks that accept client requests. They stop first, so that the node can answer the last requests.
    servers: Tasks,
    tasks: Tasks,
    data: DataDir,
}

impl RunningNode {
    /// Opens the data directory and joins the cluster. Must be called in a tokio runtime.
    pub async fn start(options: StartOptions) -> Result<Self, StartError> {
        let topology = Arc::clone(&options.topology);
        let me = topology.node(options.node).ok_or(StartError::NoNode)?;
        let region = topology.region_of(options.node).ok_or(StartError::NoNode)?;
        let mut layout = options.revision.layout(&topology, options.node);
        layout.stranded = load_stranded(&options, &layout).await?;
        let has_version = has_version(&options).await?;
        let membership = open_membership(&options, has_version).await?;
        lift_topology(&options).await?;
        let store_options = StoreOptions {
            node: options.node,
            partitions: topology.partitions,
            own_partitions: layout.own_partitions(),
            limits: topology.limits.clone(),
            cache: options.cache.with_test_scale(),
            cores: Cores::detect(),
            when_damaged: if options.mode == StartMode::MayStartEmpty {
                WhenDamaged::StartEmpty {
                    has_other_replicas: has_other_replicas(&layout),
                }
            } else if has_other_replicas(&layout) {
                WhenDamaged::Replace
            } else {
                WhenDamaged::Refuse
            },
            on_failure: Arc::new(abort),
        };
        let clock = Clock::new();
        let now = clock.now();
        let (directory, mut node_layout) = (options.data.clone(), layout.clone());
        if !has_version {
            node_layout.cluster_version = NO_CLUSTER_VERSION;
        }
        let data = options.data.path().to_owned();
        let (events, store_events) = mpsc::channel(STORE_EVENTS_MAX);
        let recovers_without_quorum = options.mode == StartMode::WithoutQuorum;
        // Later versions of the topology were checked when they were applied.
        let unchecked = (options.revision.epoch == 0).then(|| Arc::clone(&options.file));
        let opened = Tasks::blocking(move || {
            let open = || -> Result<_, Error> {
                let mut files = Store::open(&directory, &store_options)?;
                let history = disk_history::begin_run(directory.path(), &mut files)?;
                let mut config = NodeConfig {
                    disk: files.disk(),
                    process: ProcessId(fastrand::u64(..)),
                    consensus: sterna_consensus::Config::default(),
                    regions: settings(&store_options.limits),
                    log_entries_max: LOG_ENTRIES_MAX,
                    log_bytes_max: LOG_BYTES_MAX,
                    chunk_bytes: CHUNK_BYTES,
                    delete_after: delete_after(),
                    unapplied_bytes_max: UNAPPLIED_BYTES_MAX,
                    layout: node_layout.clone(),
                    lost: files.lost.clone(),
                    starts_empty: store_options.when_damaged.is_loss_accepted(),
                    recovers_without_quorum,
                    window_bytes_min: WINDOW_BYTES_MIN,
                    colocation_entries_min: COLOCATION_ENTRIES_MIN,
                    may_write: sterna_dispatch::may_write,
                };
                config.set_patience(options.patience);
                let (mut node, writer) = Node::open(now, config, &files)?;
                node.restore_disk_history(history);
                node.restore_witness_record(witness::load(directory.path()));
                Ok((files, node, writer))
            };
            let (files, node, writer) = open().or_else(|error| {
                if !error.is_damage() {
                    return Err(error);
                }
                // The second attempt sees the mark: it replaces the store, or fails with advice.
                Store::mark_damaged(&directory, &error);
                open()
            })?;
            if let Some(name) = unchecked.and_then(|file| changed_keyspace(&file, &files)) {
                return Ok(Err(StartError::OtherKind(name)));
            }
            let store = Store::start(&directory, store_options, files, writer, events)?;

            // The node is large, and would otherwise be part of the future of each caller.
            Ok(Ok((Box::new(node), store)))
        })
        .await;
        let (mut node, store) = match opened {
            Some(Ok(opened)) => opened?,
            Some(Err(error)) => return Err(store_error(data, error, &options.topology)),
            None => return Err(StartError::Interrupted),
        };
        let awaited = &options.roster.nodes;
        if !awaited.is_empty() && is_filling(data.clone(), node.is_empty()).await? {
            node.expect_data_elsewhere(now.time);
            node.await_roster(awaited.iter().map(|name| NodeId::of(name)));
        }

        if options.mode == StartMode::ExportOnly {
            node.set_export_only();

            let path = options.data.path();
            if was_removed(path) || was_replaced(path) {
                node.apply_whole_logs();
            }
        }

        protect_files(data.clone()).await;
        tracing::info!(node = me.name, region = region.name, "store is open");
        tracing::debug!(
            node = me.name,
            epoch = options.revision.epoch,
            level = options.revision.cluster_version,
            "the node starts with this version of the topology"
        );
        let net_config = NetConfig::new(&topology.cluster, &region.name, &me.name);
        let peers = peers(&topology, &options.file, options.port_offset, options.node);
        let (network, net_events) = Network::start(
            net_config,
            options.socket,
            options.identity,
            peers,
            Arc::clone(&membership) as _,
        )?;
        network.set_revoked(options.revision.revoked_keys());
        let free = disk::free_bytes(data.clone()).await;
        network.set_removed(options.revision.removed.clone());
        if has_version {
            network.set_version(options.revision.cluster_version);
        }
        let (orders, new_orders) = mpsc::channel(ORDERS_MAX);
        let shared = Arc::new(NodeState {
            node: options.node,
            founding: Founding::new(has_version.then(|| report_of(&options.revision))),
            membership,
            is_removed: sync::watch::Sender::new(false),
            is_old_copy: sync::watch::Sender::new(false),
            revision: sync::watch::Sender::new(Arc::new(options.revision)),
            port_offset: options.port_offset,
            clock,
            region_offset: AtomicI64::new(node.region_offset()),
            network,
            pubsub: PubSub::new(options.node),
            trackers: Trackers::new(options.node),
            inquiries: Inquiries::new(),
            control: sterna_control::State::default(),
            orders,
            data: data.clone(),
            is_export_only: options.mode == StartMode::ExportOnly,
            sizes: SizeEstimates::default(),
            store: Arc::new(store),
            disk_free: AtomicU64::new(free.unwrap_or(u64::MAX)),
            view: ArcSwap::from_pointee(node.view(now)),
            outages: ArcSwap::default(),
            has_strict_health: AtomicBool::new(false),
            digests: sync::watch::Sender::default(),
            has_growth_copy: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            warnings: Mutex::default(),
            in_flight: Quota::default(),
            strong_in_flight: Quota::default(),
            metadata_in_flight: Quota::default(),
            writes: LatencyRecorder::new(),
            reads: LatencyRecorder::new(),
            topology: ArcSwap::new(Arc::clone(&topology)),
            layout: ArcSwap::from_pointee(layout),
            file: options.file,
        });
        // Permits limit the calls, by a `requests_max` that may rise while the node runs. An empty place in the queue takes no memory.
        let (calls, receiver) = mpsc::channel(quota::total_max(Limits::REQUESTS_MAX));
        #[expect(
            clippy::disallowed_methods,
            reason = "the permits of the messages limit the queue"
        )]
        let (pubsub_events, new_pubsub_events) = mpsc::unbounded_channel();
        let event_loop = EventLoop {
            node: *node,
            store_events,
            net_events,
            calls: receiver,
            orders: new_orders,
            pubsub_events,
            shared: Arc::clone(&shared),
            state: LoopState::default(),
        };
        let tasks = Tasks::default();
        tasks.spawn(event_loop.run(tasks.stopping()));
        tasks.spawn(membership::run(
            Arc::clone(&shared),
            data.clone(),
            tasks.stopping(),
        ));
        let warned = membership::twins::warn(Arc::clone(&shared), tasks.stopping());
        tasks.spawn(warned);
        let watched = disk::watch(Arc::clone(&shared), data.clone(), tasks.stopping());
        tasks.spawn(watched);
        tasks.spawn(disk::remember_strong(
            Arc::clone(&shared),
            data.clone(),
            tasks.stopping(),
        ));
        tasks.spawn(filling::end(
            Arc::clone(&shared),
            data.clone(),
            tasks.stopping(),
        ));
        tasks.spawn(claim_store(options.data.clone(), tasks.stopping()));
        let handle = Handle { shared, calls };
        tasks.spawn(pubsub::run(
            handle.clone(),
            new_pubsub_events,
            tasks.stopping(),
        ));
        tasks.spawn(sizes::run(handle.clone(), tasks.stopping()));
        tasks.spawn(disk_history::run(
            handle.clone(),
            data.clone(),
            tasks.stopping(),
        ));
        tasks.spawn(witness::run(handle.clone(), data.clone(), tasks.stopping()));
        tasks.spawn(control::answer_all(handle.clone(), tasks.stopping()));

        // A node that only exports must leave the cluster and its own files as they are, even if it is a Raft leader.
        if options.mode == StartMode::ExportOnly {
            let warning = Some(sterna_wire::status::EXPORT_ONLY.to_owned());
            handle.shared.set_warning("export_only", warning);
        } else {
            tasks.spawn(super::met_regions::run(
                handle.clone(),
                data,
                tasks.stopping(),
            ));
            tasks.spawn(watch::watch(handle.clone(), tasks.stopping()));
            tasks.spawn(control::run(handle.clone(), tasks.stopping()));
        }
        Ok(Self {
            handle,
            servers: Tasks::default(),
            tasks,
            data: options.data,
        })
    }

    /// A handle that sends requests to the node.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// The tasks of the node. Tasks that are added here end with it.
    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// The tasks that accept client requests. They stop before [`Self::tasks`].
    pub fn servers(&self) -> &Tasks {
        &self.servers
    }

    /// Completes the requests in flight, hands over the leaderships, closes all connections, then closes the store and unlocks the
    /// data directory.
    pub async fn stop(self) {
        self.handle
            .shared
            .is_stopping
            .store(true, Ordering::Relaxed);
        // Longer requests are answered when the event loop stops.
        _ = tokio::time::timeout(SERVE_MAX, self.servers.stop()).await;
        self.tasks.stop().await;
        self.servers.stop().await;
        let shared = self.handle.shared;
        shared.network.shutdown().await;
        _ = Tasks::blocking(move || shared.store.close()).await;
        drop(self.data);
    }
}

/// Whether the cluster version in the options is that of the cluster. Otherwise the node is new, and must ask the others.
async fn has_version(options: &StartOptions) -> Result<bool, StartError> {
    if options.revision.epoch > 0 || options.mode == StartMode::ExportOnly {
        return Ok(true);
    }
    let data = options.data.path().to_owned();
    let marked = Tasks::blocking(move || {
        mark_if_new(&data).map_err(|error| StartError::Directory { data, error })
    });
    let is_new = marked.await.ok_or(StartError::Interrupted)??;
    Ok(!is_new)
}

async fn lift_topology(options: &StartOptions) -> Result<(), StartError> {
    let data = options.data.path().to_owned();
    let stored = Tasks::blocking(move || {
        store_lifted_topology(&data).map_err(|error| StartError::Directory { data, error })
    });
    stored.await.ok_or(StartError::Interrupted)?
}

/// Gives each JSON file a checksum and an intact copy. Call this after the lineage is open, which notes who has written the topology.
async fn protect_files(data: PathBuf) {
    let protect = move || {
        for name in [TOPOLOGY_FILE, MEMBERSHIP_FILE, STRANDED_FILE] {
            if let Err(error) = json_file::protect(&data, name) {
                tracing::warn!(%error, "cannot write the checksum and the copy of `{name}`");
            }
        }
    };
    Tasks::blocking(protect).await;
}

async fn is_filling(data: PathBuf, is_empty: bool) -> Result<bool, StartError> {
    let begun = Tasks::blocking(move || {
        filling::begin(&data, is_empty).map_err(|error| StartError::Directory { data, error })
    });
    begun.await.ok_or(StartError::Interrupted)?
}

/// Call this before the store is created.
async fn open_membership(
    options: &StartOptions,
    has_version: bool,
) -> Result<Arc<SharedMembership>, StartError> {
    let topology = &options.topology;
    let node = topology.node(options.node).ok_or(StartError::NoNode)?;
    let region = topology.region_of(options.node).ok_or(StartError::NoNode)?;
    let starts_empty = options.mode == StartMode::MayStartEmpty;

    let data = options.data.path().to_owned();
    let opened = Tasks::blocking(move || {
        membership::files::open_lineage(&data, starts_empty)
            .map_err(|error| StartError::Membership { data, error })
    });
    let lineage = opened.await.ok_or(StartError::Interrupted)??;

    let config = MembershipConfig {
        me: Member {
            node: node.name.clone(),
            region: region.name.clone(),
        },
        spare_id: ClusterId(fastrand::u64(..)),
        roster: options.roster.nodes.clone(),
        has_had_data: options.roster.has_had_data,
        // A new node waits for the regions in its file anyway, and one with data knows whether there are others.
        listens_first: has_version == (topology.regions.len() > 1),
        only_exports: options.mode == StartMode::ExportOnly,
    };
    let revision = Arc::new(options.revision.clone());
    let membership = Membership::new(config, lineage, revision, Arc::clone(topology));
    Ok(Arc::new(SharedMembership::new(membership)))
}

/// The node may have crashed before it stored the topology that strands them.
async fn load_stranded(options: &StartOptions, layout: &Layout) -> Result<Stranded, StartError> {
    let data = options.data.path().to_owned();
    let loaded = Tasks::blocking(move || stranded::load(&data).map_err(StartError::Stranded));
    let mut stranded = loaded.await.ok_or(StartError::Interrupted)??;
    stranded.retain(|it, _| !layout.keyspaces.contains_key(&it.keyspace));
    Ok(stranded)
}

/// Adds the name of the node that a store belongs to. The store knows only its id.
fn store_error(data: PathBuf, error: Error, topology: &Topology) -> StartError {
    if let Error::OtherNode(id) = error
        && let Some(node) = topology.node(id)
    {
        let owner = node.name.clone();
        return StartError::OtherNode { data, owner };
    }
    StartError::Store { data, error }
}

/// Claims the store for this build when it has run for a while.
async fn claim_store(data: DataDir, stop: CancellationToken) {
    let waited = stop.run_until_cancelled(tokio::time::sleep(TRUSTED_AFTER));
    if waited.await.is_some()
        && let Some(Err(error)) = Tasks::blocking(move || Store::claim(&data)).await
    {
        tracing::warn!(%error, "the store still belongs to the build that ran before");
    }
}

/// The name of a keyspace whose data this disk has under another id, or that has changed to or from tables.
fn changed_keyspace(topology: &Topology, disk: &impl Disk) -> Option<String> {
    let stored = disk.partitions();
    let is_stored = |id| stored.iter().any(|partition| partition.keyspace == id);
    let mut keyspaces = topology.keyspaces.iter();
    let changed = keyspaces.find(|keyspace| {
        let has_tables = keyspace.merge.kind() == KeyspaceKind::Tables;
        let mut own = stored.iter().filter(|it| it.keyspace == keyspace.id);
        own.any(|it| (it.kind() == KeyspaceKind::Tables) != has_tables)
            || keyspace.other_ids().any(is_stored)
    })?;
    Some(changed.name.clone())
}

/// Whether every partition of this node has another replica in its Raft group.
fn has_other_replicas(layout: &Layout) -> bool {
    let mut own = layout.own_partitions().into_iter();
    own.all(|partition| layout.members(partition).len() > 1)
}

/// The settings of the replication between regions, from the limits in the topology file.
fn settings(limits: &Limits) -> Settings {
    Settings {
        page_bytes_max: limits.batch_bytes_max,
        log_bytes_max: limits.log_bytes_max,
        staged_bytes_max: limits.staged_bytes_max,
        reveal_wait: limits.reveal_wait.unwrap_or(Limits::REVEAL_WAIT),
        changes_kept: limits.changes_kept.unwrap_or(Limits::CHANGES_KEPT),
        compare_every: limits.reconcile_every,
        max_offset: limits.max_offset,
        ..Settings::default()
    }
}

/// A benchmark cannot wait an hour for each deletion. This is no option for operators, because it breaks the undoing of a drop.
fn delete_after() -> Duration {
    const VARIABLE: &str = "STERNA_BENCH_DELETE_AFTER_SECONDS";

    let Some(seconds) = std::env::var(VARIABLE).ok().and_then(|it| it.parse().ok()) else {
        return DELETE_AFTER;
    };
    tracing::warn!(
        "{VARIABLE} is set: the data of a dropped keyspace is deleted after {seconds} s"
    );
    Duration::from_secs(seconds)
}
