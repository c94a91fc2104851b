//! Scripted tests of nodes in one or two regions, each for a known failure mode. `tests/sim/cluster` searches for others at
//! random.

mod archives;
mod away;
mod beat;
mod clocks;
mod colocation;
mod confinement;
mod evaluations;
mod fences;
mod followers;
mod foreign;
mod founders;
mod growth;
mod handicaps;
mod hang_ups;
mod idle;
mod leaders;
mod limits;
mod logs;
mod lost;
mod migration;
mod missing_state;
mod old_data;
mod outcomes;
mod overload;
mod pauses;
mod pubsub;
mod reads;
mod rebalance;
mod recorded;
mod region_clocks;
mod regions;
mod requests;
mod rising;
mod room;
mod slow_disks;
mod snapshots;
mod stages;
mod stops;
mod strong;
mod upgrades;
mod witness;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use sterna_consensus::{Body, Config, WriteId};

use super::*;
use crate::evaluation::{EvalRound, Evaluation, RoundOutcome};
use crate::node::cluster::RegionClock;
use crate::replicate::Settings;
use crate::request::{Data, Operation, Outcome, ReadWhat, Request, Unavailable, WhenBehind};
use crate::state::Written;
use crate::{
    CLUSTER_VERSION, CLUSTER_VERSION_MIN, Consistency, Duration, KeyspaceId, Memory, Rules,
    Session, Timestamp, Wall, Write, WriteOp,
};

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
/// Nodes in another region.
const D: NodeId = NodeId(4);
const E: NodeId = NodeId(5);
const F: NodeId = NodeId(6);
const US: RegionId = RegionId(1);
const EU: RegionId = RegionId(2);
const PARTITION: PartitionId = PartitionId {
    keyspace: KeyspaceId(1),
    index: 0,
};
const MILLISECOND: u64 = 1_000;
const SECOND: u64 = 1_000_000;

struct Machine {
    node: Node,
    applier: Applier,
    store: Memory,
    disk: DiskId,
    /// The error of its clock, in microseconds.
    skew: i64,
    /// Its disk never completes a sync.
    is_hung: bool,
    unsynced: Vec<(PartitionId, WriteId)>,
    /// The size of all commands that it has written to its logs.
    log_bytes: u64,
    /// Log entries that are not applied yet. `None` if the writer applies them at once.
    unapplied: Option<Vec<StoreOp>>,
    /// The rounds, with their numbers, that the test has yet to evaluate.
    rounds: VecDeque<(u64, EvalRound)>,
    /// Whether the test also evaluates rounds without tasks.
    runs_jobs: bool,
}

/// Nodes with disks and a network. Everything takes no time, or never happens, unless a test delays it.
struct Cluster {
    now: u64,
    layout: Layout,
    machines: BTreeMap<NodeId, Machine>,
    sent: VecDeque<(NodeId, NodeId, Message)>,
    cuts: BTreeSet<(NodeId, NodeId)>,
    /// Messages that are put into `held` instead of being delivered.
    is_held: fn(&Message) -> bool,
    held: VecDeque<(NodeId, NodeId, Message)>,
    /// The time that messages take between regions, in microseconds, and those that are under way, with their arrival.
    delay: u64,
    delayed: VecDeque<(u64, NodeId, NodeId, Message)>,
    last_request: u64,
    starts: u64,
    /// The time until a request's deadline, in microseconds.
    timeout: u64,
    /// The keyspace and the consistency level of requests.
    keyspace: KeyspaceId,
    consistency: Option<Consistency>,
    outcomes: BTreeMap<RequestId, Outcome>,
    reports: Vec<(NodeId, Report)>,
    published: Vec<Publication>,
    invalidations: Vec<(NodeId, Invalidation)>,
    recovers_without_quorum: bool,
    starts_empty: bool,
    /// What nodes have lost that start now.
    lost: BTreeSet<PartitionId>,
}

fn present(now: u64, skew: i64) -> ClockReading {
    let (time, wall) = (Time(now), Wall(now.saturating_add_signed(skew)));
    ClockReading { time, wall }
}

fn get(key: &str) -> Operation {
    let (key, what) = (key.to_owned().into(), ReadWhat::Value);
    Operation::Read { key, what }
}

fn put(key: &str, value: impl Into<Bytes>) -> Write {
    let (value, context) = (value.into(), None);
    Write::new(key.to_owned().into(), WriteOp::Put { value, context })
}

fn is_forward(message: &Message) -> bool {
    matches!(message, Message::Forward(_) | Message::Traceable(..))
}

impl Cluster {
    /// Starts these nodes, which hold one partition. The first is the preferred leader.
    fn new(nodes: &[NodeId]) -> Self {
        let mut cluster = Self::down(nodes);
        nodes.iter().for_each(|id| cluster.start(*id));
        // The preferred leader takes over when it has been up for three seconds.
        cluster.advance(4 * SECOND);
        assert_eq!(cluster.leader(), Some(nodes[0]));
        cluster
    }

    /// Like [`Cluster::new`], at the cluster version of the previous release.
    fn before_upgrade(nodes: &[NodeId]) -> Self {
        let mut cluster = Self::down(nodes);
        cluster.layout.cluster_version = CLUSTER_VERSION_MIN;
        cluster.start_all(nodes);
        cluster.advance(4 * SECOND);
        cluster
    }

    /// Like [`Cluster::new`], with nodes in another region.
    fn in_two_regions(us: &[NodeId], eu: &[NodeId]) -> Self {
        let mut cluster = Self::down(us);
        cluster.place(EU, eu);
        us.iter().chain(eu).for_each(|id| cluster.start(*id));
        cluster.advance(3 * SECOND);
        cluster
    }

    /// Like [`Cluster::new`], but starts no node.
    fn down(nodes: &[NodeId]) -> Self {
        let rules = Rules {
            has_siblings: false,
            siblings_max: 10,
            siblings_bytes_max: 1 << 20,
            conflicts_kept_s: 0,
        };
        let keyspace = Keyspace {
            rules,
            consistency: Consistency::Regional,
            replicas: BTreeMap::from([(0, BTreeMap::from([(US, nodes.to_vec())]))]),
            closing: BTreeSet::new(),
            joining: BTreeSet::new(),
            is_causal: false,
            has_ordered_lists: false,
            cache: crate::CacheOptions::default(),
        };
        let layout = Layout {
            epoch: 0,
            cluster_version: CLUSTER_VERSION,
            me: A,
            region: US,
            nodes: nodes.iter().map(|node| (*node, US)).collect(),
            partitions: 1,
            keyspaces: BTreeMap::from([(PARTITION.keyspace, keyspace)]),
            growth: None,
            first_ids: BTreeMap::new(),
            created_at: BTreeMap::new(),
            founders: BTreeMap::new(),
            out: BTreeSet::new(),
            creating: BTreeSet::new(),
            stranded: BTreeMap::new(),
            confined: BTreeMap::new(),
            traffic: crate::TrafficPolicy::default(),
            limits: RequestLimits {
                key_bytes_max: 100,
                value_bytes_max: 1 << 20,
                parts_max: 10,
                requests_max: 100,
                max_offset: Duration::from_millis(500),
                operation_window: Duration::from_mins(10),
                copy_bytes_per_second: 1 << 30,
            },
        };
        Self {
            now: 1_000 * SECOND,
            layout,
            machines: BTreeMap::new(),
            sent: VecDeque::new(),
            cuts: BTreeSet::new(),
            is_held: |_| false,
            held: VecDeque::new(),
            delay: 0,
            delayed: VecDeque::new(),
            last_request: 0,
            starts: 0,
            timeout: 60 * SECOND,
            keyspace: PARTITION.keyspace,
            consistency: None,
            outcomes: BTreeMap::new(),
            reports: Vec::new(),
            published: Vec::new(),
            invalidations: Vec::new(),
            recovers_without_quorum: false,
            starts_empty: false,
            lost: BTreeSet::new(),
        }
    }

    /// Starts a node on an empty disk.
    fn start(&mut self, id: NodeId) {
        self.start_on(id, DiskId(id.0), Memory::default());
    }

    fn start_on(&mut self, id: NodeId, disk: DiskId, store: Memory) {
        self.start_with_skew(id, disk, store, 0);
    }

    /// Starts a node whose clock is wrong by this many microseconds.
    fn start_with_skew(&mut self, id: NodeId, disk: DiskId, store: Memory, skew: i64) {
        self.starts += 1;
        let config = NodeConfig {
            layout: self.layout_of(id),
            disk,
            process: ProcessId(self.starts),
            consensus: Config::default(),
            regions: Settings::default(),
            log_entries_max: LOG_ENTRIES_MAX,
            log_bytes_max: LOG_BYTES_MAX,
            chunk_bytes: 1_000_000,
            delete_after: DELETE_AFTER,
            unapplied_bytes_max: UNAPPLIED_BYTES_MAX,
            lost: self.lost.clone(),
            starts_empty: self.starts_empty,
            recovers_without_quorum: self.recovers_without_quorum,
            window_bytes_min: WINDOW_BYTES_MIN,
            colocation_entries_min: COLOCATION_ENTRIES_MIN,
            may_write: |_| true,
        };
        let (node, applier) = Node::open(present(self.now, skew), config, &store).unwrap();
        let machine = Machine {
            node,
            applier,
            store,
            disk,
            skew,
            is_hung: false,
            unsynced: Vec::new(),
            log_bytes: 0,
            unapplied: None,
            rounds: VecDeque::new(),
            runs_jobs: false,
        };
        self.machines.insert(id, machine);
    }

    /// Stops a node and returns its disk.
    fn stop(&mut self, id: NodeId) -> (DiskId, Memory) {
        let machine = self.machines.remove(&id).expect("a node");
        self.sent.retain(|(from, to, _)| *from != id && *to != id);
        self.delayed.retain(|(_, from, ..)| *from != id);
        let others: Vec<NodeId> = self.machines.keys().copied().collect();
        for other in others {
            self.input(other, Input::Disconnected(id));
        }
        (machine.disk, machine.store)
    }

    fn start_all(&mut self, nodes: &[NodeId]) {
        nodes.iter().for_each(|id| self.start(*id));
    }

    fn restart(&mut self, id: NodeId) {
        let (disk, store) = self.stop(id);
        self.start_on(id, disk, store);
    }

    /// Sets the replicas of the partition in a region, without telling the nodes.
    fn place(&mut self, region: RegionId, nodes: &[NodeId]) {
        let (partition, layout) = (self.partition(), &mut self.layout);
        layout.nodes.extend(nodes.iter().map(|id| (*id, region)));
        let keyspace = layout.keyspaces.get_mut(&partition.keyspace).unwrap();
        let regions = keyspace.replicas.get_mut(&partition.index).unwrap();
        regions.insert(region, nodes.to_vec());
    }

    fn layout_of(&self, me: NodeId) -> Layout {
        Layout {
            me,
            region: self.layout.nodes[&me],
            ..self.layout.clone()
        }
    }

    /// Gives the layout to all running nodes, with a new epoch.
    fn announce(&mut self) {
        self.layout.epoch += 1;
        for id in Vec::from_iter(self.machines.keys().copied()) {
            self.announce_to(id);
        }
    }

    fn announce_to(&mut self, id: NodeId) {
        self.input(id, Input::Layout(Box::new(self.layout_of(id))));
    }

    /// Tells a node that its store has made no progress for 0.6 s, so that it hands over.
    fn stall_store(&mut self, id: NodeId) {
        for millis in [200, 400, 600] {
            let reading = DiskReading {
                busy_for: Duration::from_millis(millis),
                ..DiskReading::default()
            };
            self.input(id, Input::DiskReading(reading));
        }
    }

    /// From now on, a node applies nothing.
    fn pause_writer(&mut self, id: NodeId) {
        self.machine(id).unapplied = Some(Vec::new());
    }

    /// Resumes a node's writer, and applies what it has committed meanwhile.
    fn apply(&mut self, id: NodeId) {
        let machine = self.machine(id);
        let ops = machine.unapplied.take().expect("a paused writer");
        let applied = machine.write(ops);
        self.input(id, Input::Applied(applied));
    }

    fn machine(&mut self, id: NodeId) -> &mut Machine {
        self.machines.get_mut(&id).expect("a node")
    }

    /// Asks a node as a purge does in which these partitions are clean from some entry on.
    fn purge_logs(&mut self, id: NodeId, indexes: &[(PartitionId, u64)]) -> UnpurgedReplicas {
        let indexes = indexes.iter().copied().collect();
        let clocks = present(self.now, 0);
        self.machine(id).node.purge_logs(clocks, &indexes)
    }

    /// Cuts the links between a node and some others.
    fn cut(&mut self, id: NodeId, others: &[NodeId]) {
        for &other in others {
            self.cuts.extend([(id, other), (other, id)]);
            for (node, peer) in [(id, other), (other, id)] {
                self.input(node, Input::Disconnected(peer));
            }
        }
    }

    /// Connects two nodes, also after a cut.
    fn connect(&mut self, one: NodeId, other: NodeId) {
        for (node, peer) in [(one, other), (other, one)] {
            self.cuts.remove(&(node, peer));
            self.input(node, Input::Connected(peer));
        }
    }

    /// The only partition.
    fn partition(&self) -> PartitionId {
        let replicas = &self.layout.keyspaces[&PARTITION.keyspace].replicas;
        let index = *replicas.keys().next().expect("a partition");
        PartitionId { index, ..PARTITION }
    }

    fn leader(&self) -> Option<NodeId> {
        let partition = self.partition();
        let leads = |machine: &Machine| {
            let replica = machine.node.replicas.get(&partition);
            replica.is_some_and(Replica::is_leader)
        };
        let leaders = self.machines.iter().filter(|(_, machine)| leads(machine));
        leaders
            .max_by_key(|(_, machine)| {
                let raft = machine.node.replicas[&partition].raft();
                raft.map(sterna_consensus::Raft::term)
            })
            .map(|(id, _)| *id)
    }

    fn input(&mut self, id: NodeId, input: Input) {
        let now = self.now;
        let machine = self.machine(id);
        let present = present(now, machine.skew);
        machine.node.step(present, input);
        machine.node.assert_invariants();
        let outputs = machine.node.flush(present);
        machine.node.assert_invariants();
        let mut ops = Vec::new();
        let mut next = Vec::new();
        let machine = self.machines.get_mut(&id).expect("a node");
        for output in outputs {
            match output {
                Output::Send(to, message)
                    if self.delay > 0
                        && self.layout.nodes.get(&id) != self.layout.nodes.get(&to) =>
                {
                    self.delayed.push_back((now + self.delay, id, to, message));
                }
                Output::Send(to, message) => self.sent.push_back((id, to, message)),
                Output::WriteLog(partition, write) => {
                    machine.unsynced.push((partition, write.id));
                    for entry in write.log.iter().flat_map(|it| &it.entries) {
                        if let sterna_consensus::Payload::Command(command) = &entry.payload {
                            machine.log_bytes += command.len() as u64;
                        }
                    }
                    machine.store.write_log(partition, write);
                }
                Output::Store(StoreOp::Archive(op)) => machine.store.change_archive(op),
                Output::Store(op) => ops.push(op),
                Output::Query(number, partition, query) => {
                    let found = answer(partition, 1, query, &machine.store);
                    next.push(Input::Answered(number, partition, found));
                }
                // A sweep finds nothing.
                Output::Evaluate(number, partition, round)
                    if round.tasks.is_empty() && !machine.runs_jobs =>
                {
                    let outcome = RoundOutcome::Evaluated(Evaluation::default());
                    next.push(Input::Evaluated(number, partition, outcome));
                }
                Output::Evaluate(number, _, round) => machine.rounds.push_back((number, *round)),
                Output::Publish(publication) => self.published.push(publication),
                Output::Invalidate(_, what) => self.invalidations.push((id, what)),
                Output::LogsPurged(..) => panic!("no test sends `PurgeLogs`"),
                Output::ReadSegment(id) => {
                    next.push(Input::SegmentRead(id, machine.store.segment(id)));
                }
                Output::Reply(request, outcome) => {
                    let before = self.outcomes.insert(request, outcome);
                    assert_eq!(before, None, "answered twice");
                }
                Output::Report(report) => self.reports.push((id, report)),
            }
        }
        if !ops.is_empty() {
            let syncs = ops.iter().filter_map(StoreOp::sync).collect();
            let applied = machine.write(ops);
            self.input(id, Input::Applied(applied));
            self.input(id, Input::StoreSynced(syncs));
        }
        next.into_iter().for_each(|input| self.input(id, input));
        let machine = self.machine(id);
        if !machine.is_hung && !machine.unsynced.is_empty() {
            let synced = std::mem::take(&mut machine.unsynced);
            self.input(id, Input::LogSynced(synced));
        }
    }

    /// Delivers all messages.
    fn deliver_messages(&mut self) {
        while let Some((from, to, message)) = self.sent.pop_front() {
            if self.cuts.contains(&(from, to)) || !self.machines.contains_key(&to) {
                continue;
            }
            if (self.is_held)(&message) {
                self.held.push_back((from, to, message));
            } else {
                self.input(to, Input::Message(from, message));
            }
        }
    }

    /// Delivers the held messages now.
    fn release(&mut self) {
        self.is_held = |_| false;
        self.sent.append(&mut self.held);
        self.deliver_messages();
    }

    /// Lets time pass.
    fn advance(&mut self, micros: u64) {
        let until = self.now + micros;
        while self.now < until {
            self.now += 10 * MILLISECOND;
            let count = self.delayed.partition_point(|(at, ..)| *at <= self.now);
            let arrived = self.delayed.drain(..count);
            self.sent
                .extend(arrived.map(|(_, from, to, message)| (from, to, message)));
            let ids: Vec<NodeId> = self.machines.keys().copied().collect();
            for id in ids {
                self.input(id, Input::Tick);
                self.deliver_messages();
            }
        }
    }

    /// Sends a client request to a node.
    fn request(&mut self, id: NodeId, operation: Operation) -> RequestId {
        self.request_in_session(id, operation, Session::default())
    }

    /// Like [`Cluster::request`], with a session.
    fn request_in_session(
        &mut self,
        id: NodeId,
        operation: Operation,
        session: Session,
    ) -> RequestId {
        self.last_request += 1;
        let request = Request {
            region: None,
            keyspace: self.keyspace,
            operation,
            consistency: self.consistency,
            session,
            fresh_as_of: None,
            wait: Duration::from_millis(500),
            when_behind: WhenBehind::Forward,
        };
        let name = RequestId(self.last_request);
        let input = Input::Request {
            id: name,
            request: Box::new(request),
            arrived: Time(self.now),
            deadline: Time(self.now + self.timeout),
        };
        self.input(id, input);
        name
    }

    fn put(&mut self, id: NodeId, key: &str, value: impl Into<Bytes>) -> RequestId {
        self.request(id, Operation::Write(Box::new(put(key, value))))
    }

    /// Writes, and waits until it is done.
    fn must_put(&mut self, id: NodeId, key: &str, value: impl Into<Bytes>) -> Written {
        let request = self.put(id, key, value);
        self.advance(300 * MILLISECOND);
        match self.outcomes.get(&request) {
            Some(Outcome::Written(written)) => *written,
            other => panic!("{other:?}"),
        }
    }

    fn value(&mut self, id: NodeId, key: &str) -> Option<Bytes> {
        let request = self.request(id, get(key));
        self.advance(300 * MILLISECOND);
        match self.outcomes.remove(&request) {
            Some(Outcome::Read(Data::Value(value), _)) => {
                value.live.into_iter().next().map(|entry| entry.value)
            }
            other => panic!("{other:?}"),
        }
    }

    fn outcome(&self, request: RequestId) -> Option<Outcome> {
        self.outcomes.get(&request).cloned()
    }

    /// Reads the counter `n`.
    fn counter(&mut self, id: NodeId) -> i128 {
        let (key, what) = ("n".into(), ReadWhat::Counter);
        let request = self.request(id, Operation::Read { key, what });
        self.advance(300 * MILLISECOND);
        match self.outcome(request) {
            Some(Outcome::Read(Data::Counter(sum), _)) => sum,
            other => panic!("{other:?}"),
        }
    }

    /// From now on, the running nodes keep so many bytes of compacted entries.
    fn limit_archives(&mut self, bytes: u64) {
        for id in Vec::from_iter(self.machines.keys().copied()) {
            self.input(id, Input::ArchiveBudget(bytes));
        }
    }

    /// Writes until a node that is away needs a snapshot.
    fn overflow_logs(&mut self, id: NodeId) {
        self.limit_archives(0);
        self.fill(id);
        self.limit_archives(u64::MAX);
    }

    fn view_of(&self, id: NodeId) -> View {
        self.machines[&id].node.view(present(self.now, 0))
    }

    /// The cluster version by whose rules a node applies the next entry.
    fn version_of(&self, id: NodeId) -> u16 {
        let applied = self.machines[&id].node.applied(self.partition());
        applied.expect("a partition").state.cluster_version
    }

    /// Writes until the leader compacts its log.
    fn fill(&mut self, id: NodeId) {
        for number in 0..20 {
            self.put(id, &format!("large-{number}"), vec![0; 1_000_000]);
            self.deliver_messages();
        }
        self.advance(300 * MILLISECOND);
    }

    /// Whether all nodes have the same state.
    fn is_equal(&self) -> bool {
        let summary = |machine: &Machine| {
            let applied = machine.node.applied(PARTITION).expect("a partition");
            (applied.state.last_applied, applied.root)
        };
        let mut all = self.machines.values().map(summary);
        let first = all.next();
        all.all(|other| Some(other) == first)
    }

    fn count(&self, is_wanted: impl Fn(&Report) -> bool) -> usize {
        let reports = self.reports.iter();
        reports.filter(|(_, report)| is_wanted(report)).count()
    }
}

impl Machine {
    fn write(&mut self, mut ops: Vec<StoreOp>) -> Vec<Applied> {
        if let Some(unapplied) = &mut self.unapplied {
            let is_paused =
                |op: &mut StoreOp| matches!(op, StoreOp::Apply(..) | StoreOp::Install(..));
            unapplied.extend(ops.extract_if(.., is_paused));
        }
        self.applier.stage(ops, &mut self.store).unwrap()
    }
}
