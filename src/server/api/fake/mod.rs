//! A node for tests: the real core on an in-memory store, alone in its region.

mod cluster;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use sterna_control::{NoAnswer, TopologyChangeError};
use sterna_core::evaluation::Evaluate;
use sterna_core::node::{
    self, Applier, ClockReading, DiskId, FlowView, Input, Node, NodeConfig, Output, ProcessId,
    Publication, RegionView, RequestId, SettledReport, StoreOp, Topic, TopicKind, View,
};
use sterna_core::replicate::Settings;
use sterna_core::state::Size;
use sterna_core::{
    CLUSTER_VERSION, Consistency, Duration, KeyspaceId, KeyspaceKind, Limits, Memory, NodeId,
    Outcome, PartitionId, RegionId, Request, Time, Unavailable, Wall,
};
use sterna_evaluator::Evaluator;
use sterna_net::NetStats;
use sterna_placement::{
    Facts, Keyspace, Listen, MergePolicy, MetadataChange, NodeDescriptor, Region, Revision,
    Topology, layout,
};
use sterna_storage::ScrubStats;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::node_handle::NodeHandle;
use crate::node::{
    Account, ClientWrites, IncomingQuestion, KeyspaceSizes, NodeStats, NotReady, PartitionDigest,
    PeerAnswer, SharedClientStatus, Subject, Subscriber, Trackers,
};

/// Partitions of the cluster.
pub(crate) const PARTITIONS: u16 = 8;

/// One node in memory.
pub(crate) struct Fake {
    topology: Arc<Topology>,
    node: Mutex<MemoryNode>,
    trackers: Arc<Trackers>,
    /// The wall clock in microseconds. Only tests change it.
    pub(crate) wall: AtomicU64,
    /// Outcomes of the next calls, which are then not executed.
    pub(crate) scripted: Mutex<VecDeque<Outcome>>,
    /// The calls so far, with their timeouts.
    pub(crate) calls: Mutex<Vec<(Request, Duration)>>,
    /// The client of the last call, if its connection is watched.
    pub(crate) client: Mutex<Option<SharedClientStatus>>,
    pub(crate) not_ready: Mutex<Vec<NotReady>>,
    revision: Mutex<Arc<Revision>>,
    pub(crate) is_full: AtomicBool,
    /// While true, each call adds a permit to `entered` and then waits for one of `gate`.
    pub(crate) is_blocked: AtomicBool,
    pub(crate) entered: Semaphore,
    pub(crate) gate: Semaphore,
    control: sterna_control::State,
    started: Instant,
}

struct MemoryNode {
    core: Node,
    applier: Applier,
    evaluator: Evaluator,
    tables: sterna_tables::Evaluator,
    store: Memory,
    time: Time,
    wall: Wall,
    last: u64,
}

impl MemoryNode {
    fn new(topology: &Topology) -> Self {
        let config = NodeConfig {
            layout: layout(topology, 0, CLUSTER_VERSION, NodeId::of("us-1")),
            disk: DiskId(1),
            consensus: sterna_consensus::Config::default(),
            // Never wait for another region.
            regions: Settings {
                silence_max: Duration::ZERO,
                ..Settings::default()
            },
            log_entries_max: node::LOG_ENTRIES_MAX,
            log_bytes_max: node::LOG_BYTES_MAX,
            chunk_bytes: node::CHUNK_BYTES,
            delete_after: node::DELETE_AFTER,
            unapplied_bytes_max: node::UNAPPLIED_BYTES_MAX,
            lost: BTreeSet::new(),
            process: ProcessId(1),
            starts_empty: false,
            recovers_without_quorum: false,
            window_bytes_min: node::WINDOW_BYTES_MIN,
            colocation_entries_min: node::COLOCATION_ENTRIES_MIN,
            may_write: sterna_dispatch::may_write,
        };
        let store = Memory::default();
        let present = ClockReading {
            time: Time(0),
            wall: Wall(1_000_000),
        };
        let (core, applier) = Node::open(present, config, &store).unwrap();
        Self {
            core,
            applier,
            evaluator: Evaluator::default(),
            tables: sterna_tables::Evaluator::default(),
            store,
            time: Time(0),
            wall: present.wall,
            last: 0,
        }
    }

    /// Steps the core until the request is answered.
    fn execute(&mut self, wall: Wall, request: Request, timeout: Duration) -> Outcome {
        self.last += 1;
        let (id, deadline) = (RequestId(self.last), self.time.after(timeout));
        let request = Input::Request {
            id,
            request: Box::new(request),
            arrived: self.time,
            deadline,
        };
        let mut inputs = VecDeque::from([request]);
        if wall != std::mem::replace(&mut self.wall, wall) {
            // A node reads its clock on a tick.
            inputs.push_front(Input::Tick);
        }
        let mut answer = None;
        loop {
            let input = match (inputs.pop_front(), answer.take()) {
                (Some(input), known) => {
                    answer = known;
                    input
                }
                // Other partitions have finished their work, too.
                (None, Some(outcome)) => return outcome,
                (None, None) => {
                    self.time = self.time.after(Duration::from_millis(50));
                    Input::Tick
                }
            };
            let present = ClockReading {
                time: self.time,
                wall,
            };
            self.core.step(present, input);
            let mut work = Vec::new();
            for output in self.core.flush(present) {
                match output {
                    Output::Reply(found, outcome) if found == id => answer = Some(outcome),
                    Output::WriteLog(partition, write) => {
                        inputs.push_back(Input::LogSynced(vec![(partition, write.id)]));
                    }
                    Output::Store(op) => work.push(op),
                    Output::Query(number, partition, query) => {
                        let answer = node::answer(partition, PARTITIONS, query, &self.store);
                        inputs.push_back(Input::Answered(number, partition, answer));
                    }
                    Output::Evaluate(number, partition, round) => {
                        let evaluator: &mut dyn Evaluate =
                            if partition.kind() == KeyspaceKind::Tables {
                                &mut self.tables
                            } else {
                                &mut self.evaluator
                            };
                        let found = evaluator.evaluate(partition, number, *round, &self.store);
                        let found = found.unwrap();
                        inputs.push_back(Input::Evaluated(number, partition, found));
                    }
                    // There are no other nodes.
                    Output::Reply(..)
                    | Output::Publish(_)
                    | Output::Invalidate(..)
                    | Output::LogsPurged(..)
                    | Output::Send(..)
                    | Output::ReadSegment(_)
                    | Output::Report(_) => {}
                }
            }
            if !work.is_empty() {
                let synced = work.iter().filter_map(StoreOp::sync).collect();
                let applied = self.applier.stage(work, &mut self.store).unwrap();
                inputs.extend([Input::Applied(applied), Input::StoreSynced(synced)]);
            }
        }
    }
}

impl Fake {
    pub(crate) fn new(limits: Limits) -> Arc<Self> {
        Self::of(topology(limits))
    }

    /// A node whose keyspaces are strong, and only in its region.
    pub(crate) fn strong() -> Arc<Self> {
        let mut topology = topology(Limits::default());
        topology.regions.truncate(1);
        for keyspace in &mut topology.keyspaces {
            (keyspace.is_strong, keyspace.regions) = (true, vec![RegionId::of("us")]);
        }
        Self::of(topology)
    }

    /// Like [`Self::strong`], but its endpoints believe that another region has replicas, too.
    pub(crate) fn strong_in_two_regions() -> Arc<Self> {
        let mut topology = topology(Limits::default());
        for keyspace in &mut topology.keyspaces {
            keyspace.is_strong = true;
        }

        let fake = Self::of(topology);
        *fake.node.lock().unwrap() = MemoryNode::new(&Self::strong().topology);
        fake
    }

    /// A node that also has the keyspaces `tables` and `wide` for tables, with 1 and 4 partitions.
    ///
    /// Its cluster has no other region. That one would have to confirm that these partitions never had data, before they could begin.
    pub(crate) fn with_tables() -> Arc<Self> {
        let mut topology = topology(Limits::default());
        for (name, partitions) in [("tables", 1), ("wide", 4)] {
            topology.keyspaces.push(Keyspace {
                id: KeyspaceId::of(name),
                name: name.to_owned(),
                merge: MergePolicy::Tables,
                regions: vec![RegionId::of("us")],
                own_partitions: Some(partitions),
                ..topology.keyspaces[0].clone()
            });
        }
        Self::of(topology).alone()
    }

    /// A node in a cluster of its own, with only the keyspace `default`, as `change` leaves it.
    pub(crate) fn with_default(change: impl FnOnce(&mut Keyspace)) -> Arc<Self> {
        let mut topology = topology(Limits::default());
        topology.regions.truncate(1);
        topology.keyspaces.truncate(1);
        topology.keyspaces[0].regions.truncate(1);
        change(&mut topology.keyspaces[0]);
        Self::of(topology)
    }

    /// A new node like this one, in a cluster without the other region.
    pub(crate) fn alone(&self) -> Arc<Self> {
        let mut topology = Topology::clone(&self.topology);
        topology.regions.truncate(1);
        for keyspace in &mut topology.keyspaces {
            keyspace.regions = vec![RegionId::of("us")];
        }
        Self::of(topology)
    }

    fn of(topology: Topology) -> Arc<Self> {
        Arc::new(Self {
            node: Mutex::new(MemoryNode::new(&topology)),
            trackers: Trackers::new(NodeId::of("us-1")),
            topology: Arc::new(topology),
            wall: AtomicU64::new(1_000_000),
            scripted: Mutex::default(),
            client: Mutex::default(),
            calls: Mutex::default(),
            not_ready: Mutex::default(),
            revision: Mutex::new(Arc::new(Revision {
                cluster_version: CLUSTER_VERSION,
                ..Revision::first("local.toml", include_str!("../../../../regions/local.toml"))
                    .unwrap()
            })),
            is_full: AtomicBool::new(false),
            is_blocked: AtomicBool::new(false),
            entered: Semaphore::new(0),
            gate: Semaphore::new(0),
            control: sterna_control::State::default(),
            started: Instant::now(),
        })
    }

    async fn execute(&self, request: Request, timeout: Duration) -> Outcome {
        self.calls.lock().unwrap().push((request.clone(), timeout));
        if self.is_blocked.load(Ordering::SeqCst) {
            self.entered.add_permits(1);
            let gate = tokio::time::timeout(timeout, self.gate.acquire());
            if gate.await.is_err() {
                return Outcome::Unavailable(Unavailable::NoLeader);
            }
        }
        let scripted = self.scripted.lock().unwrap().pop_front();
        let wall = Wall(self.wall.load(Ordering::SeqCst));
        scripted.unwrap_or_else(|| self.node.lock().unwrap().execute(wall, request, timeout))
    }

    /// Sets the outcome of the next call.
    pub(crate) fn script(&self, outcome: Outcome) {
        self.scripted.lock().unwrap().push_back(outcome);
    }

    /// Removes and returns the last call.
    pub(crate) fn take_call(&self) -> (Request, Duration) {
        self.calls.lock().unwrap().pop().unwrap()
    }
}

impl NodeHandle for Arc<Fake> {
    async fn call_for(
        &self,
        client: Option<&SharedClientStatus>,
        request: Request,
        timeout: Duration,
    ) -> Outcome {
        *self.client.lock().unwrap() = client.cloned();
        self.execute(request, timeout).await
    }

    fn cluster(&self) -> &dyn sterna_control::Cluster {
        &**self
    }

    fn is_full(&self, _: Account) -> bool {
        self.is_full.load(Ordering::SeqCst)
    }

    fn publish(&self, _: Publication, _: &mut ClientWrites) -> usize {
        0
    }

    fn add_subscriber(&self, _: KeyspaceId) -> Subscriber {
        panic!("only real nodes have subscribers");
    }

    fn subscriber_count(&self, _: &Topic) -> usize {
        0
    }

    fn topics(&self, _: KeyspaceId, _: TopicKind, _: Option<&[u8]>) -> Vec<Bytes> {
        Vec::new()
    }

    fn trackers(&self) -> &Arc<Trackers> {
        &self.trackers
    }

    fn now(&self) -> Wall {
        Wall(self.wall.load(Ordering::SeqCst))
    }

    fn view(&self) -> Arc<View> {
        let partition = PartitionId {
            keyspace: KeyspaceId::of("default"),
            index: 0,
        };
        let flow = FlowView {
            lag: Some(Duration::from_millis(41)),
            backlog: 5,
            backlog_bytes: 500,
            sent_bytes: 70,
            received_bytes: 80,
            scans: 1,
        };
        let eu = RegionView {
            torn: [].into(),
            stalls: [].into(),
            lag: Some(Duration::from_millis(41)),
            backlog: 5,
            repaired: 2,
            is_reachable: false,
            complete_until: BTreeMap::from([(partition, Wall(1_764_000_000_123_456))]),
            keyspaces: BTreeMap::from([(partition.keyspace, flow)]),
        };
        Arc::new(View {
            partitions: 8,
            with_leader: 7,
            leading: 6,
            settled: SettledReport {
                epoch: 0,
                partitions: BTreeSet::from([partition]),
            },
            leaders: BTreeMap::from([(partition, NodeId::of("eu-1"))]),
            metadata_version: Some(3),
            requests: 1,
            regions: BTreeMap::from([(RegionId::of("eu"), eu)]),
            ..View::default()
        })
    }

    fn stats(&self) -> NodeStats {
        let peer = NetStats {
            peer: NodeId::of("eu-1"),
            is_connected: true,
            cluster_version: Some(CLUSTER_VERSION),
            sent_bytes: 100,
            received_bytes: 200,
            udp_sent_bytes: 150,
            sent_datagrams: 2,
            ..NetStats::default()
        };
        NodeStats {
            values: vec![("store_commits_total", "Batches.", 6)],
            peers: vec![peer],
        }
    }

    fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.topology)
    }

    fn node(&self) -> NodeId {
        NodeId::of("us-1")
    }

    async fn keyspace_sizes(&self) -> KeyspaceSizes {
        let size = Size {
            keys: 3,
            bytes: 400,
        };
        KeyspaceSizes::from([(KeyspaceId::of("default"), size)])
    }

    async fn ask(&self, _: NodeId, _: Bytes, _: Duration) -> Result<PeerAnswer<Bytes>, NoAnswer> {
        Err(NoAnswer::Unreachable)
    }

    async fn ask_about(
        &self,
        _: KeyspaceId,
        target: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> Result<PeerAnswer<Bytes>, NoAnswer> {
        self.ask(target, question, timeout).await
    }

    async fn next_question(&self, _: Subject) -> Option<IncomingQuestion> {
        None
    }

    async fn ask_redis(&self, _: NodeId, _: Bytes, _: Duration) -> Result<Bytes, NoAnswer> {
        Err(NoAnswer::Unreachable)
    }

    async fn next_redis_question(&self) -> Option<IncomingQuestion> {
        None
    }

    fn answer(&self, _: &IncomingQuestion, _: Result<Bytes, String>) {}

    fn warnings(&self) -> BTreeMap<&'static str, String> {
        BTreeMap::new()
    }

    fn not_ready(&self) -> Vec<NotReady> {
        self.not_ready.lock().unwrap().clone()
    }

    fn scrub(&self) -> ScrubStats {
        ScrubStats {
            passes: 2,
            ..ScrubStats::default()
        }
    }

    fn revision(&self) -> Arc<Revision> {
        Arc::clone(&self.revision.lock().unwrap())
    }

    async fn change_metadata(
        &self,
        change: MetadataChange,
        by: String,
        _is_forced: bool,
    ) -> Result<Revision, TopologyChangeError> {
        let mut revision = self.revision.lock().unwrap();
        let topology = revision.topology().unwrap();

        let next = revision.apply(change, &Facts::with_all_nodes(&topology, by, 1))?;
        *revision = Arc::new(next.clone());
        Ok(next)
    }

    async fn digests(&self) -> Arc<Vec<PartitionDigest>> {
        let partition = PartitionId {
            keyspace: KeyspaceId::of("default"),
            index: 3,
        };
        Arc::new(vec![PartitionDigest {
            partition,
            root: 0xabc,
        }])
    }
}

fn topology(limits: Limits) -> Topology {
    let region = |name: &str, node: &str| Region {
        id: RegionId::of(name),
        name: name.to_owned(),
        location: None,
        nodes: vec![NodeDescriptor {
            id: NodeId::of(node),
            name: node.to_owned(),
            zone: "a".to_owned(),
            http: "127.0.0.1:1".to_owned(),
            peer: "127.0.0.1:2".to_owned(),
            region_peer: None,
            redis: None,
            redis_cluster: None,
            listen: Listen::default(),
            weight: 1,
        }],
    };
    let keyspace = |name: &str, regions: &[&str], consistency| Keyspace {
        first_id: KeyspaceId::of(name),
        generation: None,
        has_replication: true,
        defaults: sterna_placement::KeyspaceDefaults::default(),
        newest_defaults: sterna_placement::KeyspaceDefaults::default(),
        id: KeyspaceId::of(name),
        name: name.to_owned(),
        merge: MergePolicy::Lww,
        is_strong: false,
        regions: regions.iter().map(|name| RegionId::of(name)).collect(),
        closing: Vec::new(),
        joining: Vec::new(),
        replication: 1,
        consistency,
        own_partitions: None,
        splits_transactions: false,
        capacity: None,
        ttl: None,
        conflicts_kept: None,
        whole_sets: None,
        priority: None,
        causal: None,
        ordered_lists: None,
        refuse_after: None,
        confined: None,
        vacating: Vec::new(),
    };
    Topology {
        cluster: "test".to_owned(),
        partitions: PARTITIONS,
        even_placement: None,
        encrypted_volumes: None,
        out_after: None,
        stated_out_after: None,
        purge_every: None,
        out: BTreeSet::new(),
        leaving: BTreeSet::new(),
        joining: BTreeSet::new(),
        creating: BTreeSet::new(),
        growth: None,
        regions: vec![region("us", "us-1"), region("eu", "eu-1")],
        keyspaces: vec![
            keyspace("default", &["us", "eu"], Consistency::Regional),
            keyspace("everywhere", &["us"], Consistency::AllRegions),
            keyspace("europe", &["eu"], Consistency::Regional),
            Keyspace {
                merge: MergePolicy::Siblings,
                ..keyspace("carts", &["us", "eu"], Consistency::Regional)
            },
            Keyspace {
                merge: MergePolicy::Redis,
                ..keyspace("redis", &["us", "eu"], Consistency::Regional)
            },
        ],
        links: Vec::new(),
        caps: BTreeMap::new(),
        limits,
    }
}
