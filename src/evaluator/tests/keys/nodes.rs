//! Regions with one node each, in memory. They have one Redis keyspace with `partitions = 1`, and everything but the disk is real.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;

use sterna_consensus::Config;
use sterna_core::evaluation::{CommandBatch, Evaluate as _, Reply, Task, TaskOutcome};
use sterna_core::node::{
    Applier, CHUNK_BYTES, ClockReading, DELETE_AFTER, DiskId, Input, Invalidation, Keyspace,
    LOG_BYTES_MAX, LOG_ENTRIES_MAX, Layout, Message, Node, NodeConfig, Output, Publication, Report,
    RequestId, RequestLimits, StoreOp, UNAPPLIED_BYTES_MAX, answer,
};
use sterna_core::replicate::Settings;
use sterna_core::state::{Records, Unmerged, audit, load_record};
use sterna_core::{
    CLUSTER_VERSION, CacheOptions, ColumnFamily, Consistency, Duration, Element, Memory, NodeId,
    Operation, Outcome, Read as _, Record, RecordKey, RegionId, Request, Session, Span, Time,
    Timestamp, Wall, WhenBehind,
};
use sterna_evaluator::{Evaluator, stored_key};
use sterna_wire::resp::encode_all;

use crate::region::{RULES, SIZED, batch, batch_of, shown};

/// Time passes in steps of this many microseconds.
const STEP: u64 = 5_000;
/// A message takes this many microseconds.
const DELAY: u64 = 40_000;
/// Stands for all requests of [`Nodes::await_replication`].
const WAIT: RequestId = RequestId(0);

struct Machine {
    node: Node,
    applier: Applier,
    evaluator: Evaluator,
    store: Memory,
}

/// A client that waits for replies.
struct Call {
    batch: CommandBatch,
    replies: Vec<Reply>,
    /// Whether its last reply came while a reveal had keys left to merge.
    is_early: bool,
}

impl Call {
    fn is_answered(&self) -> bool {
        self.replies.len() == self.batch.statements.len()
    }
}

/// A region and its node have the same number, from 0.
pub(crate) struct Nodes {
    now: u64,
    layout: Layout,
    machines: BTreeMap<u32, Machine>,
    /// With the time of arrival, the sender and the receiver.
    messages: VecDeque<(u64, u32, u32, Message)>,
    inputs: VecDeque<(u32, Input)>,
    calls: BTreeMap<RequestId, Call>,
    last_call: u64,
    /// The calls that a region gets as soon as it reveals a backlog by key.
    calls_in_reveal: Option<(u32, Vec<RequestId>)>,
    /// No message reaches or leaves this region.
    pub(crate) cut_off: Option<u32>,
    /// The greatest size that any region has had.
    pub(crate) peak_bytes: u64,
    /// Is called once, when a region has begun to empty its copy.
    pub(crate) when_emptying: Option<fn(&mut Self)>,
    /// How many waits of [`Nodes::await_replication`] have succeeded.
    pub(crate) confirmed_waits: usize,
    /// The calls that were answered during a reveal, in the order of their replies.
    pub(crate) answered: Vec<CommandBatch>,
    pub(crate) reports: Vec<(u32, Report)>,
    pub(crate) published: Vec<Publication>,
    pub(crate) invalidations: Vec<Invalidation>,
}

impl Nodes {
    pub(crate) fn new(regions: u32, cache: CacheOptions) -> Self {
        let replicas = (0..regions).map(|id| (RegionId(id), vec![NodeId(id)]));
        Self::with_replicas(regions, replicas.collect(), cache)
    }

    /// Three regions with a strong keyspace.
    pub(crate) fn strong(cache: CacheOptions) -> Self {
        let replicas = [(RegionId::ALL, (0..3).map(NodeId).collect())];
        Self::with_replicas(3, replicas.into(), cache)
    }

    fn with_replicas(
        regions: u32,
        replicas: BTreeMap<RegionId, Vec<NodeId>>,
        cache: CacheOptions,
    ) -> Self {
        let keyspace = Keyspace {
            rules: RULES,
            consistency: Consistency::Regional,
            replicas: BTreeMap::from([(SIZED.index, replicas)]),
            closing: BTreeSet::new(),
            joining: BTreeSet::new(),
            is_causal: false,
            has_ordered_lists: false,
            cache,
        };
        let layout = Layout {
            epoch: 0,
            cluster_version: CLUSTER_VERSION,
            me: NodeId(0),
            region: RegionId(0),
            nodes: (0..regions).map(|id| (NodeId(id), RegionId(id))).collect(),
            partitions: 1,
            keyspaces: BTreeMap::from([(SIZED.keyspace, keyspace)]),
            growth: None,
            first_ids: BTreeMap::new(),
            created_at: BTreeMap::new(),
            founders: BTreeMap::new(),
            out: BTreeSet::new(),
            creating: BTreeSet::new(),
            stranded: BTreeMap::new(),
            confined: BTreeMap::new(),
            traffic: sterna_core::TrafficPolicy::default(),
            limits: RequestLimits {
                key_bytes_max: 100,
                value_bytes_max: 1 << 20,
                parts_max: 100,
                requests_max: 100,
                operation_window: Duration::from_mins(10),
                max_offset: Duration::from_millis(500),
                copy_bytes_per_second: 1 << 30,
            },
        };
        let mut nodes = Self {
            now: 1_000_000_000_000,
            layout,
            machines: BTreeMap::new(),
            messages: VecDeque::new(),
            inputs: VecDeque::new(),
            calls: BTreeMap::new(),
            last_call: 0,
            calls_in_reveal: None,
            cut_off: None,
            peak_bytes: 0,
            when_emptying: None,
            confirmed_waits: 0,
            answered: Vec::new(),
            reports: Vec::new(),
            published: Vec::new(),
            invalidations: Vec::new(),
        };
        (0..regions).for_each(|region| nodes.start(region, Memory::default()));
        nodes.advance(Duration::from_secs(10));
        nodes
    }

    fn present(&self) -> ClockReading {
        ClockReading {
            time: Time(self.now),
            wall: Wall(self.now),
        }
    }

    fn layout_of(&self, region: u32) -> Layout {
        Layout {
            me: NodeId(region),
            region: RegionId(region),
            ..self.layout.clone()
        }
    }

    fn start(&mut self, region: u32, store: Memory) {
        let config = NodeConfig {
            layout: self.layout_of(region),
            disk: DiskId(region + 1),
            process: sterna_core::node::ProcessId(1),
            consensus: Config::default(),
            // What is merged at once must be small beside the limits of these tests, as it is beside real ones.
            regions: Settings {
                page_bytes_max: 16 << 10,
                merge_window: 16 << 10,
                ..Settings::default()
            },
            log_entries_max: LOG_ENTRIES_MAX,
            log_bytes_max: LOG_BYTES_MAX,
            chunk_bytes: CHUNK_BYTES,
            delete_after: DELETE_AFTER,
            unapplied_bytes_max: UNAPPLIED_BYTES_MAX,
            lost: BTreeSet::new(),
            starts_empty: false,
            recovers_without_quorum: false,
            window_bytes_min: sterna_core::node::WINDOW_BYTES_MIN,
            colocation_entries_min: sterna_core::node::COLOCATION_ENTRIES_MIN,
            may_write: |_| true,
        };
        let (node, applier) = Node::open(self.present(), config, &store).unwrap();
        let machine = Machine {
            node,
            applier,
            evaluator: Evaluator::default(),
            store,
        };
        self.machines.insert(region, machine);
    }

    pub(crate) fn restart(&mut self, region: u32) {
        let machine = self.machines.remove(&region).unwrap();
        self.start(region, machine.store);
    }

    /// Changes the options of the running keyspace.
    pub(crate) fn configure(&mut self, cache: CacheOptions) {
        self.layout.epoch += 1;
        let keyspace = self.layout.keyspaces.get_mut(&SIZED.keyspace);
        keyspace.unwrap().cache = cache;
        for region in self.regions() {
            self.input(region, Input::Layout(Box::new(self.layout_of(region))));
        }
    }

    pub(crate) fn regions(&self) -> Vec<u32> {
        self.machines.keys().copied().collect()
    }

    pub(crate) fn bytes(&self, region: u32) -> u64 {
        let applied = self.machines[&region].node.applied(SIZED);
        applied.unwrap().state.live.bytes
    }

    pub(crate) fn evicted(&self, region: u32) -> u64 {
        let view = self.machines[&region].node.view(self.present());
        view.evicted.values().sum()
    }

    /// Passes an event to a node, and does all that follows at once.
    pub(crate) fn input(&mut self, region: u32, input: Input) {
        self.inputs.push_back((region, input));
        let present = self.present();
        while let Some((region, input)) = self.inputs.pop_front() {
            let node = &mut self.machines.get_mut(&region).unwrap().node;
            node.step(present, input);
            for output in node.flush(present) {
                let inputs = self.carry_out(region, output);
                self.inputs
                    .extend(inputs.into_iter().map(|it| (region, it)));
            }
            self.peak_bytes = self.peak_bytes.max(self.bytes(region));
            let state = &self.machines[&region].node.applied(SIZED).unwrap().state;
            let is_due =
                |(to, _): &mut (u32, _)| *to == region && state.staging.unmerged().is_some();
            if let Some((_, ids)) = self.calls_in_reveal.take_if(is_due) {
                let requests = Vec::from_iter(ids.into_iter().filter_map(|id| self.request(id)));
                self.inputs
                    .extend(requests.into_iter().map(|it| (region, it)));
            }
            if let Some(act) = self.when_emptying.take_if(|_| state.cache.is_emptying()) {
                act(self);
            }
        }
    }

    fn carry_out(&mut self, region: u32, output: Output) -> Vec<Input> {
        let machine = self.machines.get_mut(&region).unwrap();
        match output {
            Output::WriteLog(partition, write) => {
                let synced = Input::LogSynced(vec![(partition, write.id)]);
                machine.store.write_log(partition, write);
                return vec![synced];
            }
            Output::Store(op) => {
                let syncs = StoreOp::sync(&op).into_iter().collect();
                let applied = machine.applier.stage(vec![op], &mut machine.store);
                return vec![Input::Applied(applied.unwrap()), Input::StoreSynced(syncs)];
            }
            Output::Query(number, partition, query) => {
                let found = answer(partition, 1, query, &machine.store);
                return vec![Input::Answered(number, partition, found)];
            }
            Output::Evaluate(number, partition, round) => {
                let outcome =
                    (machine.evaluator).evaluate(partition, number, *round, &machine.store);
                return vec![Input::Evaluated(number, partition, outcome.unwrap())];
            }
            Output::Reply(id, Outcome::Evaluated(TaskOutcome::Replies(replies))) => {
                let staging = &machine.node.applied(SIZED).unwrap().state.staging;
                let call = self.calls.get_mut(&id).unwrap();
                call.is_early = staging
                    .unmerged()
                    .is_some_and(|it| *it != Unmerged::default());
                call.replies.extend(replies);
                if call.is_early {
                    self.answered.push(call.batch.clone());
                }
                return self.request(id).into_iter().collect();
            }
            Output::Reply(WAIT, outcome) => {
                self.confirmed_waits += usize::from(matches!(outcome, Outcome::Replicated(_)));
            }
            Output::Send(to, message) => {
                self.messages
                    .push_back((self.now + DELAY, region, to.0, message));
            }
            Output::Publish(publication) => self.published.push(publication),
            Output::Invalidate(_, invalidation) => self.invalidations.push(invalidation),
            Output::Report(report) => self.reports.push((region, report)),
            Output::Reply(..) | Output::ReadSegment(_) | Output::LogsPurged(..) => {
                panic!("{output:?}")
            }
        }
        Vec::new()
    }

    /// The request for the statements of a call that have no reply yet.
    fn request(&self, id: RequestId) -> Option<Input> {
        let call = &self.calls[&id];
        let rest = &call.batch.statements[call.replies.len()..];
        let task = Task::commands(batch_of(rest.iter().cloned()));
        (!rest.is_empty()).then(|| self.request_for(id, Operation::Task(0, Box::new(task))))
    }

    /// Begins to wait until another region has the writes of this one, as `STERNA.WAIT` does.
    pub(crate) fn await_replication(&mut self, region: u32, other: u32) {
        let operation = Operation::AwaitReplication {
            index: 0,
            after: Timestamp::ZERO,
            regions: vec![RegionId(other)],
        };
        self.input(region, self.request_for(WAIT, operation));
    }

    fn request_for(&self, id: RequestId, operation: Operation) -> Input {
        let request = Request {
            region: None,
            keyspace: SIZED.keyspace,
            operation,
            consistency: None,
            session: Session::default(),
            fresh_as_of: None,
            wait: Duration::ZERO,
            when_behind: WhenBehind::Refuse,
        };
        Input::Request {
            id,
            request: Box::new(request),
            arrived: Time(self.now),
            deadline: Time(self.now).after(Duration::from_secs(10)),
        }
    }

    fn step(&mut self) {
        self.now += STEP;
        while self
            .messages
            .front()
            .is_some_and(|(at, ..)| *at <= self.now)
        {
            let (_, from, to, message) = self.messages.pop_front().unwrap();
            if self.cut_off.is_none_or(|cut| cut != from && cut != to) {
                self.input(to, Input::Message(NodeId(from), message));
            }
        }
        if self.now.is_multiple_of(100_000) {
            for region in self.regions() {
                self.input(region, Input::Tick);
            }
        }
    }

    pub(crate) fn advance(&mut self, time: Duration) {
        let until = Time(self.now).after(time);
        while self.now < until.0 {
            self.step();
        }
    }

    /// Sends command batches to their regions at the same time. Returns all replies, after one step of time or more.
    pub(crate) fn call_all(&mut self, batches: Vec<(u32, CommandBatch)>) -> Vec<Vec<Reply>> {
        for (region, batch) in batches {
            let id = self.add_call(batch);
            if let Some(request) = self.request(id) {
                self.input(region, request);
            }
        }
        self.await_calls().map(|call| call.replies).collect()
    }

    /// Ends the cut, and sends command batches to a region as it begins to reveal its backlog. Returns their encoded replies, and whether
    /// these came before all keys were merged.
    pub(crate) fn call_in_reveal(
        &mut self,
        region: u32,
        batches: Vec<CommandBatch>,
    ) -> Vec<(Vec<u8>, bool)> {
        let ids = batches.into_iter().map(|it| self.add_call(it)).collect();
        self.calls_in_reveal = Some((region, ids));
        self.cut_off = None;

        let answer = |call: Call| (encode_all(&call.replies, 2).to_vec(), call.is_early);
        self.await_calls().map(answer).collect()
    }

    fn add_call(&mut self, batch: CommandBatch) -> RequestId {
        self.last_call += 1;
        let id = RequestId(self.last_call);

        let call = Call {
            batch,
            replies: Vec::new(),
            is_early: false,
        };
        self.calls.insert(id, call);
        id
    }

    fn await_calls(&mut self) -> impl Iterator<Item = Call> + use<> {
        let deadline = Time(self.now).after(Duration::from_mins(1));

        self.step();
        while !self.calls.values().all(Call::is_answered) {
            assert!(Time(self.now) < deadline, "a call has no reply");
            self.step();
        }
        std::mem::take(&mut self.calls).into_values()
    }

    /// The reply to a command as the manual has it.
    pub(crate) fn run(&mut self, region: u32, command: &str) -> String {
        let replies = self.call_all(vec![(region, batch(0, command))]);
        shown(command, &encode_all(&replies[0], 2))
    }

    /// Waits until all regions have everything, and checks that they are equal. Returns their size.
    pub(crate) fn settle(&mut self) -> u64 {
        self.cut_off = None;
        self.advance(Duration::from_secs(20));
        let states = self.machines.values().map(|machine| {
            audit(SIZED, 1, &machine.store, &mut |_| ControlFlow::Continue(())).unwrap();
            let applied = machine.node.applied(SIZED).unwrap();
            (applied.root, applied.state.live.bytes)
        });
        let states: BTreeSet<_> = states.collect();
        assert_eq!(states.len(), 1, "{states:?}");
        self.bytes(0)
    }

    pub(crate) fn record(
        &self,
        region: u32,
        key: &'static str,
        element: Element,
    ) -> Option<Record> {
        let store = Records::open(SIZED, &self.machines[&region].store).unwrap();
        let key = RecordKey::new(stored_key(0, &key.into()), element);
        load_record(SIZED.records(), &key, &store).unwrap()
    }

    /// How many records a region stores, also tombstones.
    pub(crate) fn stored_records(&self, region: u32) -> usize {
        let (mut count, store) = (
            0,
            Records::open(SIZED, &self.machines[&region].store).unwrap(),
        );
        let mut visit = |_: &[u8], _: &bytes::Bytes| {
            count += 1;
            ControlFlow::Continue(())
        };
        store
            .range(ColumnFamily::Records, &Span::prefix(&[]), &mut visit)
            .unwrap();
        count
    }
}
