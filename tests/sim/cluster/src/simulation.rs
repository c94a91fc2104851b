//! The simulated cluster: schedules events, and simulates networks and disks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use fastrand::Rng;
use sterna_consensus::{Config, WriteId};
use sterna_core::evaluation::{EvalRound, Evaluate};
use sterna_core::node::{
    self, Applied, CatchUpStage, ClockReading, DiskSpace, Input, LOG_BYTES_MAX, LOG_ENTRIES_MAX,
    Layout, Message, Node, NodeConfig, Output, ProcessId, Query, QueryAnswer, Report, RequestId,
    StoreOp, SyncId, TICK, UNAPPLIED_BYTES_MAX, UnpurgedReplicas,
};
use sterna_core::replicate::Settings;
use sterna_core::state::{HEAD_BYTES_MAX, audit};
use sterna_core::{
    CLUSTER_VERSION, KeyspaceKind, NodeId, Outcome, PartitionId, RegionId, Reply, SegmentId, Time,
    Wall,
};
use sterna_evaluator::{Evaluator, Sizes};
use sterna_test_support::history::SimResult;

use crate::clients::Clients;
use crate::confined::LeakCheck;
use crate::connections::Connections;
use crate::faults::{Faults, LONGEST};
use crate::growth::Growths;
use crate::layout::{QUEUES, TABLES, TASKS, draw_layout, partitions, partitions_of};
use crate::links::{Envelope, Lane, LinkState, Links, Shape};
use crate::machine::{Machine, Process, command_bytes};
use crate::recorded::Recorded;
use crate::regions::RegionChanges;
use crate::seed::Seed;
use crate::strong::Strong;
use crate::tables::{self, Tables};

/// The start of simulated time, in microseconds.
pub(crate) const BEGIN: u64 = 1_000_000_000_000;
pub(crate) const MILLISECOND: u64 = 1_000;
pub(crate) const SECOND: u64 = 1_000 * MILLISECOND;
/// No healthy run has so many events scheduled at once.
const EVENTS_MAX: usize = 200_000;
/// With tiny sizes, a transaction of a connection may change so many bytes.
const TINY_EFFECTS_BYTES_MAX: usize = 1_000;

/// An event at a machine.
enum Event {
    Start,
    /// The process exits in an orderly way.
    Stop,
    Tick,
    /// The time that [`Node::flush_at`] has named.
    Flush,
    /// The node learns of the newest layout.
    LearnLayout,
    Input(Input),
    /// The writer takes its queued tasks.
    Write,
    /// These writes to Raft logs are synced.
    LogSynced(Vec<(PartitionId, WriteId)>),
    /// A reader thread answers a query.
    Answer(u64, PartitionId, Query),
    /// The evaluator takes a round.
    Evaluate(u64, PartitionId, Box<EvalRound>),
    ReadSegment(SegmentId),
    /// The Redis connection with this number goes on.
    Connection(usize),
    /// The coordinators of tables go on.
    Tables,
    /// The copiers of a growth go on.
    Copiers,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Simulation {
    pub(crate) rng: Rng,
    pub(crate) now: u64,
    pub(crate) layout: Layout,
    pub(crate) machines: BTreeMap<NodeId, Machine>,
    /// Future events, ordered by time, then by the order of scheduling.
    queue: BTreeMap<(u64, u64), (NodeId, Box<Event>)>,
    last_event: u64,
    /// When the last message of each stream arrives. Messages of one stream stay in order.
    streams: BTreeMap<(NodeId, NodeId, Lane), u64>,
    pub(crate) links: Links,
    script: Option<Script>,
    pub(crate) faults: Faults,
    pub(crate) regions: RegionChanges,
    pub(crate) clients: Clients,
    pub(crate) connections: Connections,
    pub(crate) tables: Tables,
    pub(crate) growths: Growths,
    /// The evaluators treat nearly all keys as large.
    is_tiny: bool,
    /// See [`Seed::has_short_logs`].
    has_short_logs: bool,
    /// See [`Seed::colocates`].
    colocates: bool,
    /// See [`Seed::has_expiry`].
    pub(crate) has_expiry: bool,
    /// If the keyspaces of the clients are strong.
    pub(crate) strong: Option<Strong>,
    /// Digests by group, partition and log index. They must be equal on all replicas.
    pub(crate) states: BTreeMap<(RegionId, PartitionId, u64), u128>,
    /// The nodes that have been given an old copy of their disk.
    pub(crate) old_copies: BTreeSet<NodeId>,
    pub(crate) is_traced: bool,
    /// See [`NodeConfig::delete_after`].
    pub(crate) delete_after: sterna_core::Duration,
    /// With `--confined`.
    pub(crate) leak_check: Option<LeakCheck>,
    /// With `--record`.
    recorded: Option<Recorded>,
    /// How often each kind of event happened.
    pub(crate) counts: BTreeMap<&'static str, u64>,
}

/// With `--wan`, a script replaces the random clients and faults, and nodes have the limits of a server.
struct Script {
    settings: Settings,
    /// The replies that the script has not taken yet.
    replies: Vec<(RequestId, Outcome)>,
    purged_logs: Vec<(RequestId, UnpurgedReplicas)>,
    pubsub_events: Vec<(NodeId, PubSubEvent)>,
}

/// What a server passes to its task for publish/subscribe.
pub(crate) enum PubSubEvent {
    Started,
    Input(Box<Input>),
}

/// Runs one seed: first with faults, then without.
pub(crate) fn run_seed(
    seed: Seed,
    is_traced: bool,
    recorded: &mut Option<Recorded>,
) -> SimResult<BTreeMap<&'static str, u64>> {
    let mut simulation = Simulation::new(seed, is_traced);
    simulation.recorded = recorded.take();
    // Elections between regions take twice as long.
    let duration = if seed.is_strong { 10 } else { 5 } * SECOND;
    let upgrade_after = simulation.rng.u64(..duration);
    // In the other runs, it is left to the faults whether an upgrade ends.
    let upgrades = simulation.rng.u8(..3) > 0;

    simulation.run(upgrade_after)?;
    if upgrades {
        simulation.finish_upgrade()?;
    }
    simulation.run(duration - upgrade_after)?;
    if seed.grows && simulation.switches_within(15 * SECOND)? {
        if upgrades {
            simulation.finish_upgrade()?;
        }
        simulation.run(2 * SECOND)?;
    }
    // Faults that have begun end by themselves.
    simulation.faults.stop();
    if !simulation.switches_within(60 * SECOND)? && !simulation.switches_with_archives()? {
        return Err(format!("no end of {:?}", simulation.layout.growth));
    }
    simulation.run(4 * SECOND)?;
    simulation.wait_for_strong_groups()?;
    // From now on every request must succeed.
    simulation.clients.expect_success();
    simulation.connections.expect_success();
    simulation.run(SECOND)?;
    simulation.clients.is_overtime = true;
    simulation.wait_for_pipelines()?;
    simulation.clients.stop();
    simulation.connections.pause(true);
    simulation.wait_until_equal()?;
    if seed.has_expiry {
        simulation.check_expiry()?;
    }
    simulation.check_feeds()?;
    simulation.check_streams()?;
    simulation.wait_for_true_claims()?;
    simulation.run_scenario()?;
    *recorded = simulation.recorded;
    Ok(simulation.counts)
}

impl Simulation {
    fn new(seed: Seed, is_traced: bool) -> Self {
        let mut rng = Rng::with_seed(seed.number);
        let mut layout = draw_layout(&mut rng, seed.has_own_partitions);
        while seed.has_only_tables && !(2..=5).contains(&layout.nodes.len()) {
            layout = draw_layout(&mut rng, seed.has_own_partitions);
        }
        layout.cluster_version = seed.first_version;

        if seed.has_connections {
            let placed = layout.keyspaces.get(&TASKS).cloned();
            layout
                .keyspaces
                .extend(placed.map(|placed| (QUEUES, placed)));
        }
        if seed.has_tables {
            tables::add_keyspace(&mut layout, &mut rng);
        }
        if seed.has_only_tables {
            layout.keyspaces.retain(|id, _| *id == TABLES);
        }
        let strong = seed.is_strong.then(|| Strong::draw(&mut layout, &mut rng));
        let mut simulation = Self::with_layout(layout, rng);
        simulation.strong = strong;
        simulation.is_traced = is_traced;
        simulation.tables.are_alone = seed.has_only_tables;
        simulation.has_expiry = seed.has_expiry;
        simulation.has_short_logs = seed.has_short_logs;
        simulation.colocates = seed.colocates;
        simulation.is_tiny = simulation.rng.bool();
        simulation.faults = Faults::draw(&mut simulation.rng);
        for machine in simulation.machines.values_mut() {
            machine.skew = simulation.rng.i64(-100_000..=100_000);
            if simulation.rng.u8(0..8) > 0 {
                machine.cluster_version = CLUSTER_VERSION;
            }
        }

        if seed.has_connections {
            simulation.open_connections();
        }
        if seed.grows {
            simulation.growths =
                Growths::draw(&simulation.layout, seed.growing, &mut simulation.rng);
        }
        if seed.has_rates {
            simulation.draw_rates();
        }
        simulation
    }

    /// Gives the links rates that suffice for the clients, but at which a backlog queues. Raft needs more than replication does.
    fn draw_rates(&mut self) {
        for (one, other) in self.region_pairs() {
            let (lowest, delay) = match &self.strong {
                Some(strong) => (500_000, strong.delay((one, other))),
                None => (60_000, self.rng.u64(10..60) * MILLISECOND),
            };
            let bytes_per_second = lowest << self.rng.u8(..3);
            self.links.set_shape(
                one,
                other,
                Shape {
                    bytes_per_second,
                    delay,
                },
            );
            self.count("links with a rate");
        }
    }

    /// A cluster without random clients and faults.
    pub(crate) fn scripted(layout: Layout, settings: Settings, rng: Rng) -> Self {
        let mut simulation = Self::with_layout(layout, rng);
        simulation.clients.stop();
        simulation.script = Some(Script {
            settings,
            replies: Vec::new(),
            purged_logs: Vec::new(),
            pubsub_events: Vec::new(),
        });
        simulation
    }

    /// A healthy cluster whose nodes are about to start.
    fn with_layout(layout: Layout, mut rng: Rng) -> Self {
        let nodes = layout.nodes.iter();
        let machines =
            nodes.map(|(&id, &region)| (id, Machine::new(id, region, &layout, &mut rng)));
        let mut simulation = Self {
            now: BEGIN,
            machines: machines.collect(),
            layout,
            queue: BTreeMap::new(),
            last_event: 0,
            streams: BTreeMap::new(),
            links: Links::default(),
            script: None,
            faults: Faults::none(&mut rng),
            regions: RegionChanges::default(),
            clients: Clients::new(BEGIN),
            connections: Connections::default(),
            tables: Tables::default(),
            growths: Growths::default(),
            is_tiny: false,
            has_short_logs: false,
            colocates: false,
            has_expiry: false,
            strong: None,
            states: BTreeMap::new(),
            old_copies: BTreeSet::new(),
            is_traced: false,
            delete_after: node::DELETE_AFTER,
            leak_check: None,
            recorded: None,
            counts: BTreeMap::new(),
            rng,
        };
        for id in simulation.nodes() {
            simulation.start_after(id, 100 * MILLISECOND);
        }
        simulation
    }

    pub(crate) fn trace(&self, what: impl FnOnce() -> String) {
        if self.is_traced {
            // The values of a script would fill the screen.
            let mut line = what();
            if self.script.is_some() {
                line = line.chars().take(600).collect();
            }
            println!("{:9} {line}", self.now - BEGIN);
        }
    }

    pub(crate) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.machines.keys().copied().collect()
    }

    /// Each pair of regions, once.
    pub(crate) fn region_pairs(&self) -> BTreeSet<(RegionId, RegionId)> {
        let regions = || self.layout.nodes.values().copied();
        let pairs = regions().flat_map(|one| regions().map(move |other| (one, other)));
        pairs.filter(|(one, other)| one < other).collect()
    }

    /// The replies to a script's requests since the last call.
    pub(crate) fn take_replies(&mut self) -> Vec<(RequestId, Outcome)> {
        let script = self.script.as_mut();
        script
            .map(|it| std::mem::take(&mut it.replies))
            .unwrap_or_default()
    }

    pub(crate) fn take_purged_logs(&mut self) -> Vec<(RequestId, UnpurgedReplicas)> {
        let script = self.script.as_mut();
        script
            .map(|it| std::mem::take(&mut it.purged_logs))
            .unwrap_or_default()
    }

    pub(crate) fn take_pubsub_events(&mut self) -> Vec<(NodeId, PubSubEvent)> {
        let script = self.script.as_mut();
        script
            .map(|it| std::mem::take(&mut it.pubsub_events))
            .unwrap_or_default()
    }

    pub(crate) fn region_of(&self, id: NodeId) -> RegionId {
        let machine = self.machines.get(&id);
        machine.map_or(RegionId(0), |machine| machine.region)
    }

    /// The Raft groups that serve the clients of a region.
    pub(crate) fn group_of(&self, region: RegionId) -> RegionId {
        self.strong.as_ref().map_or(region, |_| RegionId::ALL)
    }

    pub(crate) fn present(&self, id: NodeId) -> ClockReading {
        let machine = self.machines.get(&id);
        ClockReading {
            time: Time(self.now - BEGIN),
            wall: Wall(machine.map_or(0, |machine| machine.wall(self.now))),
        }
    }

    pub(crate) fn machine(&mut self, id: NodeId) -> SimResult<&mut Machine> {
        let machine = self.machines.get_mut(&id);
        machine.ok_or_else(|| format!("there is no node {}", id.0))
    }

    fn process(&mut self, id: NodeId) -> Option<&mut Process> {
        self.machines.get_mut(&id)?.process.as_mut()
    }

    /// Whether a node can receive client requests.
    pub(crate) fn is_awake(&self, id: NodeId) -> bool {
        let machine = self.machines.get(&id);
        machine.is_some_and(|one| one.process.is_some() && one.frozen_until <= self.now)
    }

    /// Whether a node knows the time of other regions.
    pub(crate) fn knows_time(&self, id: NodeId) -> bool {
        let process = self.machines.get(&id).and_then(|one| one.process.as_ref());
        process.is_some_and(|process| process.node.knows_other_regions())
    }

    fn schedule(&mut self, at: u64, id: NodeId, event: Event) {
        self.last_event += 1;
        self.queue
            .insert((at, self.last_event), (id, Box::new(event)));
    }

    /// Schedules an event at a random time within `max`.
    fn schedule_within(&mut self, max: u64, id: NodeId, event: Event) {
        let at = self.now + self.rng.u64(0..=max);
        self.schedule(at, id, event);
    }

    pub(crate) fn start_after(&mut self, id: NodeId, max: u64) {
        self.schedule_within(max, id, Event::Start);
    }

    /// Ends a shortage of room for archives, and returns whether the growth then completes.
    ///
    /// That shortage outlasts the other faults. While clients write, it can make the copy to a new disk begin again and again, and a
    /// parent drains only when it has all its replicas. A real cluster aborts such a growth, and tells its operator to make room.
    fn switches_with_archives(&mut self) -> SimResult<bool> {
        if self.faults.archive_bytes_max.take().is_none() {
            return Ok(false);
        }

        for node in self.nodes() {
            self.input(node, Input::ArchiveBudget(u64::MAX))?;
        }
        self.switches_within(30 * SECOND)
    }

    /// Unlike [`Self::input`], this waits for a node that is frozen.
    pub(crate) fn input_soon(&mut self, id: NodeId, input: Input) {
        self.schedule(self.now, id, Event::Input(input));
    }

    pub(crate) fn start_at(&mut self, id: NodeId, at: u64) {
        self.schedule(at, id, Event::Start);
    }

    pub(crate) fn drive_at(&mut self, at: u64, id: NodeId, connection: usize) {
        self.schedule(at, id, Event::Connection(connection));
    }

    pub(crate) fn drive_within(&mut self, max: u64, id: NodeId, connection: usize) {
        self.schedule_within(max, id, Event::Connection(connection));
    }

    /// Runs the simulation for some time.
    pub(crate) fn run(&mut self, time: u64) -> SimResult {
        let end = self.now + time;
        loop {
            if self.queue.len() > EVENTS_MAX {
                return Err("events multiply without end".to_owned());
            }

            let next = self.queue.first_key_value().map_or(end, |((at, _), _)| *at);
            let others = self.clients.next_at.min(self.faults.next_at);
            if self.links.next_at() < next.min(others).min(end) {
                self.now = self.now.max(self.links.next_at());
                for (arrives, envelope) in self.links.transmit(self.now) {
                    self.deliver(arrives, envelope);
                }
                continue;
            }
            if next.min(others) >= end {
                self.now = end;
                return Ok(());
            }
            if others < next {
                self.now = self.now.max(others);
                if self.clients.next_at == others {
                    self.send_request()?;
                } else {
                    self.inject_fault()?;
                }
            } else if let Some(((at, order), (id, event))) = self.queue.pop_first() {
                self.now = self.now.max(at);
                let Some(machine) = self.machines.get(&id) else {
                    continue;
                };
                let mut later = machine.frozen_until;
                if matches!(*event, Event::Write | Event::LogSynced(_)) {
                    later = later.max(machine.hangs_until);
                }
                if later > self.now {
                    // Keep its number, so that the order remains.
                    self.queue.insert((later, order), (id, event));
                } else {
                    self.handle(id, *event)?;
                }
            }
        }
    }

    fn handle(&mut self, id: NodeId, event: Event) -> SimResult {
        match event {
            Event::Start => self.start(id),
            Event::Stop => self.stop(id),
            Event::Tick => self.tick(id),
            Event::Flush => self.flush(id),
            Event::Input(input) => self.input(id, input),
            Event::LearnLayout => {
                let newest = self.layout.clone();
                let machine = self.machine(id)?;
                let is_down = machine.process.is_none();
                if is_down || machine.layout.epoch >= newest.epoch {
                    return Ok(());
                }
                machine.layout = Layout {
                    me: id,
                    region: machine.region,
                    ..newest
                };
                let layout = Box::new(machine.layout.clone());
                self.input(id, Input::Layout(layout))?;
                self.cut_off_leaving_region(id);
                self.track_keys(id)
            }
            Event::Write => self.write(id),
            Event::LogSynced(writes) => {
                self.machine(id)?.disk.sync_logs();
                let now = self.now;
                if let Some(process) = self.process(id) {
                    process.end_sync(now);
                }
                self.sync_logs(id);
                self.input(id, Input::LogSynced(writes))
            }
            Event::Answer(number, partition, query) => {
                let partitions = self.layout.partitions;
                let answer = node::answer(partition, partitions, query, &self.machine(id)?.disk);
                if let QueryAnswer::Failed(error) = answer {
                    return Err(error.to_string());
                }
                self.input(id, Input::Answered(number, partition, answer))
            }
            Event::Evaluate(number, partition, batch) => {
                let machine = self.machine(id)?;
                let Some(process) = &mut machine.process else {
                    return Ok(());
                };
                let evaluator: &mut dyn Evaluate = if partition.kind() == KeyspaceKind::Tables {
                    &mut process.table_evaluator
                } else {
                    &mut process.evaluator
                };
                let evaluation = evaluator.evaluate(partition, number, *batch, &machine.disk);
                let evaluation = evaluation.map_err(|error| error.to_string())?;
                self.input(id, Input::Evaluated(number, partition, evaluation))
            }
            Event::ReadSegment(segment) => {
                self.count("archived segments");
                let is_damaged = self.faults.are_on() && self.rng.u8(..64) == 0;
                let found = self.machine(id)?.disk.segment(segment);
                self.input(
                    id,
                    Input::SegmentRead(segment, found.filter(|_| !is_damaged)),
                )
            }
            Event::Connection(number) => self.drive_connection(number),
            Event::Copiers => self.continue_copiers(id),
            Event::Tables => self.drive_tables(id),
        }
    }

    /// Passes an input to a node.
    pub(crate) fn input(&mut self, id: NodeId, input: Input) -> SimResult {
        if let (Input::Disconnected(peer), Some(strong)) = (&input, &mut self.strong) {
            strong.broken.remove(&(id, *peer));
        }
        if let Some(script) = &mut self.script
            && (matches!(input, Input::Connected(_) | Input::Disconnected(_))
                || matches!(&input, Input::Message(_, message) if Lane::of(message) == Lane::Published))
        {
            script
                .pubsub_events
                .push((id, PubSubEvent::Input(Box::new(input.clone()))));
        }

        let present = self.present(id);
        // Sometimes several inputs are processed before the outputs. A tick always flushes, and so does each input of a scenario.
        let has_more = !matches!(input, Input::Tick)
            && !self.connections.is_in_scenario
            && self.script.is_none()
            && self.rng.u8(0..8) == 0;
        let Some(process) = self.process(id) else {
            return Ok(());
        };
        process.node.step(present, input);
        process.node.assert_invariants();
        if has_more { Ok(()) } else { self.flush(id) }
    }

    fn flush(&mut self, id: NodeId) -> SimResult {
        let present = self.present(id);
        let Some(process) = self.process(id) else {
            return Ok(());
        };
        let planned = process.node.flush_at();
        let outputs = process.node.flush(present);
        process.node.assert_invariants();

        if let Some(at) = process.node.flush_at().filter(|at| Some(*at) != planned) {
            self.count("beats");
            self.schedule(self.now + (at.0 - present.time.0), id, Event::Flush);
        }

        for output in outputs {
            match output {
                Output::Send(to, message) => {
                    if matches!(message, Message::Colocate) {
                        self.count("invitations of leaders");
                    }
                    self.send(id, to, message)?;
                }
                Output::WriteLog(partition, write) => {
                    if let Some(process) = self.process(id) {
                        process.log_queue.push((partition, write));
                    }
                }
                Output::Store(StoreOp::Archive(op)) => {
                    let survives_crash = self.rng.u8(..64) > 0;
                    self.machine(id)?.disk.change_archive(op, survives_crash);
                }
                Output::Store(op) => self.submit(id, op),
                Output::Query(number, partition, query) => {
                    self.schedule_within(500, id, Event::Answer(number, partition, query));
                }
                Output::Evaluate(number, partition, mut batch) => {
                    if self.is_tiny && self.has_queues(partition) {
                        batch.effects_bytes_max = TINY_EFFECTS_BYTES_MAX;
                    }
                    let took = self.rng.u64(0..=500) + self.evaluation_delay(partition, &batch);
                    self.schedule(
                        self.now + took,
                        id,
                        Event::Evaluate(number, partition, batch),
                    );
                }
                Output::ReadSegment(segment) => {
                    self.schedule_within(MILLISECOND, id, Event::ReadSegment(segment));
                }
                Output::Reply(attempt, outcome) if self.connections.has_attempt(attempt) => {
                    self.on_attempt_ended(id, attempt, outcome);
                }
                Output::Reply(request, outcome) if self.tables.has_request(id, request) => {
                    self.tables.on_reply(id, request, outcome);
                    self.schedule_within(100, id, Event::Tables);
                }
                Output::Reply(request, outcome) if self.tables.has_feed_request(request) => {
                    self.on_feed_reply(request, outcome);
                }
                Output::Reply(request, outcome) if Growths::has_request(request) => {
                    self.growths.on_reply(request, outcome);
                    self.schedule_within(10 * MILLISECOND, id, Event::Copiers);
                }
                Output::Reply(request, outcome) => match &mut self.script {
                    Some(script) => script.replies.push((request, outcome)),
                    None => self.on_reply(id, request, &outcome)?,
                },
                Output::Invalidate(_, invalidation) => self.on_invalidation(id, &invalidation),
                Output::LogsPurged(request, unpurged) => {
                    let script = self.script.as_mut().ok_or("only a script purges")?;
                    script.purged_logs.push((request, unpurged));
                }
                Output::Publish(_) => {}
                Output::Report(report) => self.on_report(id, &report)?,
            }
        }
        self.sync_logs(id);
        Ok(())
    }

    fn on_report(&mut self, id: NodeId, report: &Report) -> SimResult {
        self.trace(|| format!("{} reports {report:?}", id.0));
        self.count(match report {
            Report::Diverged(partition, why) => {
                return Err(format!("{} has stopped {partition}: {why}", id.0));
            }
            Report::ForeignGroup(_) => {
                return Err(format!("{} takes a Raft group for foreign", id.0));
            }
            Report::InvalidMessage(partition, from, why) => {
                return Err(format!(
                    "{} refuses a message of {} about {partition}: {why}",
                    id.0, from.0
                ));
            }
            Report::OldCopy(_) if self.old_copies.contains(&id) => "refuted copies",
            Report::OldCopy(by) => {
                return Err(format!(
                    "{} takes the disk of {} for an old copy",
                    by.0, id.0
                ));
            }
            Report::Undecodable(.., error) => return Err(format!("a batch is refused: {error}")),
            Report::Colocation(_) => "reports of colocation",
            Report::Shedding(_) => "reports of shedding",
            Report::SlowSyncs(_) | Report::Outpaced => "reports of slow disks",
            Report::WrongClocks(_) => "reports of wrong clocks",
            Report::WithoutQuorum(_) => "reports of a lost quorum",
            Report::FetchingSnapshot(..) => "snapshots",
            Report::SnapshotRestarted(..) => "restarted snapshots",
            Report::CopyPaused(..) => "reports of paused copies",
            Report::Replaced(..) => "replaced",
            Report::Recovered(_) => "recovered",
            Report::GivenUp(..) => "regions given up",
            Report::Missing(_) => "reports of missing partitions",
            Report::Emptied(_) => "partitions that begin empty",
        });
        Ok(())
    }

    pub(crate) fn send(&mut self, from: NodeId, to: NodeId, message: Message) -> SimResult {
        let Some(message) = self.screen(from, to, message)? else {
            return Ok(());
        };
        self.trace(|| format!("{} -> {}: {message:?}", from.0, to.0));
        if let Some(recorded) = &mut self.recorded {
            recorded.add(&message);
        }
        let is_up = |id| {
            let machine: Option<&Machine> = self.machines.get(id);
            machine.is_some_and(|machine| machine.process.is_some())
        };
        let is_broken = |strong: &Strong| strong.broken.contains(&(from, to));
        if !is_up(&to)
            || self.strong.as_ref().is_some_and(is_broken)
            || self.faults.loses(self.now, (from, to), &mut self.rng)
        {
            return Ok(());
        }

        // The previous release could not decode it.
        if is_new(&message) && self.machine(to)?.cluster_version < CLUSTER_VERSION {
            return Err(format!(
                "{} gets a message that its release does not know",
                to.0
            ));
        }

        let envelope = Envelope {
            from,
            to,
            lane: Lane::of(&message),
            message,
        };
        let regions = (self.region_of(from), self.region_of(to));
        if self.links.state(regions).is_some() {
            return self.links.push(regions, envelope);
        }

        let (delay, jitter) = match &self.strong {
            _ if regions.0 == regions.1 => (100, 100),
            Some(strong) => (strong.delay(regions), MILLISECOND),
            None => (30 * MILLISECOND, 30 * MILLISECOND),
        };
        let arrives = self.now + delay + self.rng.u64(0..jitter);
        self.deliver(arrives, envelope);
        Ok(())
    }

    /// Lets a message arrive at a time, or later if its link is stalled or its stream has earlier messages.
    fn deliver(&mut self, mut arrives: u64, envelope: Envelope) {
        let Envelope {
            from,
            to,
            lane,
            message,
        } = envelope;
        if let Some(until) = self
            .faults
            .stalls
            .get(&(from, to))
            .filter(|until| self.now < **until)
        {
            // Each stream is sent again at a time of its own.
            arrives += until - self.now + self.rng.u64(0..100 * MILLISECOND);
        }
        let last = self.streams.entry((from, to, lane)).or_default();
        *last = arrives.max(*last);
        let arrives = *last;
        self.schedule(arrives, to, Event::Input(Input::Message(from, message)));
    }

    /// Reduces the free space of a disk until a time.
    pub(crate) fn fill_disk(&mut self, id: NodeId, space: DiskSpace, until: u64) -> SimResult {
        let enough = Input::Disk(DiskSpace::Enough);
        self.schedule(until, id, Event::Input(enough));
        self.input(id, Input::Disk(space))
    }

    /// Breaks the connection between two nodes, which they make again at once. Messages in flight are lost.
    pub(crate) fn disconnect(&mut self, one: NodeId, other: NodeId) {
        self.links
            .close(|from, to| [(one, other), (other, one)].contains(&(from, to)));
        self.queue.retain(|_, (to, event)| {
            !matches!(&**event, Event::Input(Input::Message(from, _))
                if (*from, *to) == (one, other) || (*from, *to) == (other, one))
        });
        for (id, peer) in [(one, other), (other, one)] {
            self.schedule_within(MILLISECOND, id, Event::Input(Input::Disconnected(peer)));
            let connected = Event::Input(Input::Connected(peer));
            self.schedule(self.now + 2 * MILLISECOND, id, connected);
        }
    }

    fn submit(&mut self, id: NodeId, op: StoreOp) {
        let now = self.now;
        let Some(process) = self.process(id) else {
            return;
        };
        process.tasks.push(op);
        if process.writer_busy_since.is_none() {
            process.writer_busy_since = Some(now);
            self.schedule_within(100, id, Event::Write);
        }
    }

    /// Starts a sync of the Raft logs, if there is something to sync and none is running.
    fn sync_logs(&mut self, id: NodeId) {
        let now = self.now;
        let Some(machine) = self.machines.get_mut(&id) else {
            return;
        };
        let Some(process) = &mut machine.process else {
            return;
        };
        if process.log_busy_since.is_some() || process.log_queue.is_empty() {
            return;
        }
        process.log_busy_since = Some(now);
        let mut ids = Vec::new();
        let mut bytes = 0;
        for (partition, write) in process.log_queue.drain(..) {
            ids.push((partition, write.id));
            bytes += command_bytes(&write);
            machine.disk.write_log(partition, write);
        }

        let usual = self.faults.sync_time(&mut self.rng);
        let latency = usual + machine.throttle.delay(now, 0);
        process.disk_reading.latency = sterna_core::Duration::from_micros(latency);

        let took = usual + machine.throttle.delay(now, bytes);
        self.schedule(now + took, id, Event::LogSynced(ids));
    }

    /// The writer commits its queued tasks, so that readers see the result.
    fn write(&mut self, id: NodeId) -> SimResult {
        let process = self.machines.get(&id).and_then(|it| it.process.as_ref());
        let trimmed = self.trimmed_by(id, process.map_or(&[], |it| &it.tasks));
        // So slowly that faults meet keys which are half converted.
        let converted_records = usize::from(self.rng.u8(..32) == 0);
        let machine = self.machine(id)?;
        let (region, disk) = (machine.region, &mut machine.disk);
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        let ops = std::mem::take(&mut process.tasks);
        process.writer_busy_since = None;
        let syncs: Vec<SyncId> = ops.iter().filter_map(StoreOp::sync).collect();
        disk.begin_batch();
        let converted = process.applier.convert(converted_records, disk);
        let applied = converted.and_then(|()| process.applier.stage(ops, disk));
        if !syncs.is_empty() {
            disk.sync_values();
        }
        let applied = applied.map_err(|error| error.to_string())?;
        let known = self.machine(id)?.cluster_version;
        if applied
            .iter()
            .any(|done| done.state.cluster_version > known)
        {
            return Err(format!(
                "{} gets rules that its release does not know",
                id.0
            ));
        }
        self.check_states(id, region, &applied)?;
        for (_, reply) in applied.iter().flat_map(|it| &it.replies) {
            if matches!(reply, Reply::Scanned { .. }) {
                self.count("scanned batches");
            } else if matches!(reply, Reply::AllKeysChanged(_)) {
                self.count("changes of all keys");
            }
        }
        applied.iter().for_each(|it| self.growths.on_applied(it));
        for (connection, partition) in trimmed {
            self.check_trimmed(id, connection, partition)?;
        }
        self.input(id, Input::Applied(applied))?;
        self.input(id, Input::StoreSynced(syncs))
    }

    /// Checks that replicas which have applied the same log entries are equal.
    fn check_states(&mut self, id: NodeId, region: RegionId, applied: &[Applied]) -> SimResult {
        // An incomplete snapshot has no state.
        let complete = applied
            .iter()
            .filter(|done| done.state.last_applied.index > 0);
        for done in complete {
            done.state.check_staging()?;
            if done.state.staging.is_revealing() {
                self.count("steps of reveals");
            }

            let is_strong = self.layout.is_strong(done.partition.keyspace);
            let group = if is_strong { RegionId::ALL } else { region };
            let key = (group, done.partition, done.state.last_applied.index);
            let mut hash = done.root;
            // Records of streams stay, so a short run finds a difference at a later entry, too.
            if !self.tables.are_alone || key.2.is_multiple_of(16) {
                hash ^= tables::hash_rows(done.partition, &self.machine(id)?.disk)?;
            }
            if hash != *self.states.entry(key).or_insert(hash) {
                return Err(format!(
                    "{} differs from the other replicas at {key:?}",
                    id.0
                ));
            }
        }
        Ok(())
    }

    fn start(&mut self, id: NodeId) -> SimResult {
        self.set_clocks_right(self.region_of(id));
        let present = self.present(id);
        let now = self.now;
        let machine = self.machine(id)?;
        if let Some((disk, _)) = machine
            .set_aside
            .take_if(|(_, returns_at)| *returns_at <= now)
        {
            machine.disk = disk;

            // A group that was founded on the temporary disks has ended with them. The next one has another log.
            let region = machine.region;
            let returned = std::mem::take(&mut machine.lost);
            self.states
                .retain(|(of, partition, _), _| *of != region || returned.contains(partition));

            // A new partition would take the temporary disks of the other nodes as members, and lose its majority with them.
            if partitions(&self.layout).any(|partition| !returned.contains(&partition)) {
                self.stop_nodes_on_temporary_disks(region)?;
            }
        }
        let mut config = self.node_config(id)?;
        let machine = self.machine(id)?;
        machine.disk.begin_run(config.process.0);
        config.disk = machine.disk.id;

        let opened = Node::open(present, config, &machine.disk);
        let (mut node, mut applier) = opened.map_err(|error| error.to_string())?;
        node.restore_disk_history(machine.disk.history.clone());
        node.step(present, Input::LogEnd(machine.disk.log_end));
        let region = machine.region;
        applier.limit_heads(self.rng.choice([0, 100, 300, HEAD_BYTES_MAX]).unwrap_or(0));
        applier.limit_rebuilds(1);
        // Replicas with and without summaries must have equal digests.
        if id.0 % 2 == 1 {
            applier.want_summaries();
        }
        let found: Vec<_> = partitions(&self.layout)
            .filter_map(|partition| node.applied(partition).cloned())
            .collect();
        self.check_states(id, region, &found)?;
        let count = self.layout.partitions;
        // An incomplete snapshot is deleted later.
        let complete = found
            .iter()
            .filter(|found| found.state.last_applied.index > 0);
        for found in complete {
            let go_on = &mut |_| ControlFlow::Continue(());
            let disk = &self.machine(id)?.disk;
            let audited = audit(found.partition, count, disk, go_on);
            audited.map_err(|error| format!("{} starts: {error}", id.0))?;
        }
        let sizes = if self.is_tiny {
            Sizes::TINY
        } else {
            Sizes::DEFAULT
        };
        let machine = self.machine(id)?;
        machine.process = Some(Process {
            node,
            applier,
            evaluator: Evaluator::default().with_sizes(sizes),
            table_evaluator: sterna_tables::Evaluator::default(),
            table_cache: Arc::default(),
            tasks: Vec::new(),
            writer_busy_since: None,
            log_queue: Vec::new(),
            log_busy_since: None,
            disk_reading: node::DiskReading::default(),
            leaderships: BTreeMap::new(),
        });
        self.trace(|| format!("{} starts", id.0));
        if let Some(script) = &mut self.script {
            script.pubsub_events.push((id, PubSubEvent::Started));
        }

        // A new connection ends the old one. But its node may handle the last requests and the goodbye of the old process late.
        self.queue.retain(|_, (_, event)| {
            !matches!(&**event, Event::Input(Input::Message(from, message))
                if *from == id && Lane::of(message) != Lane::Requests)
        });
        self.links.close(|from, _| from == id);
        self.schedule(self.now, id, Event::Tick);
        self.learn_layout(id);
        for peer in self.nodes().into_iter().filter(|peer| *peer != id) {
            let is_cut = self.links.state((region, self.region_of(peer))) == Some(LinkState::Down);
            if self.script.is_some() && (is_cut || self.process(peer).is_none()) {
                continue;
            }
            self.schedule_within(MILLISECOND, id, Event::Input(Input::Connected(peer)));

            // A peer learns of the end of the old connection first.
            let ended = self.queue.iter().rfind(|(_, (to, event))| {
                *to == peer && matches!(**event, Event::Input(Input::Disconnected(it)) if it == id)
            });
            let earliest = ended.map_or(self.now, |((at, _), _)| *at);
            let at = earliest.max(self.now + self.rng.u64(0..=MILLISECOND));
            self.schedule(at, peer, Event::Input(Input::Connected(id)));
        }

        // With room for all that they miss, few replicas would need a snapshot.
        if self.script.is_none()
            && let Some(bytes) = self.faults.archive_bytes_max
        {
            self.input(id, Input::ArchiveBudget(bytes))?;
        }
        self.connect(id)
    }

    /// Random clients write little, so their nodes have tiny limits.
    fn node_config(&mut self, id: NodeId) -> SimResult<NodeConfig> {
        let tiny = NodeConfig {
            layout: self.machine(id)?.layout.clone(),
            disk: self.machine(id)?.disk.id,
            process: ProcessId(self.rng.u64(..)),
            consensus: Config {
                max_message_bytes: 2_000,
                max_in_flight_bytes: 8_000,
                ..Config::default()
            },
            regions: Settings {
                log_bytes_max: 500,
                log_reserve_bytes: 2_000,
                // No log is truncated below this size, and few runs write a MiB.
                truncate_bytes_min: if self.has_short_logs { 500 } else { 1 << 20 },
                outline_bytes_min: 100,
                page_bytes_max: 1_000,
                entry_bytes_max: 2_000,
                reveal_step_bytes: 3_000,
                // At cluster version 11, a disk that hangs for longer than the default would let clients see parts of transactions.
                reveal_wait: sterna_core::Duration::MAX,
                merge_window: 1_000,
                // The clients write too rarely for the default. Some nodes always have a beat, and the others after each write.
                beat_entries_min: id.0 % 2,
                backlog_min: 2,
                ..Settings::default()
            },
            log_entries_max: self.faults.log_entries_max,
            log_bytes_max: match self.strong {
                Some(_) => self.faults.log_entries_max * 100,
                None => LOG_BYTES_MAX,
            },
            chunk_bytes: 1_000,
            unapplied_bytes_max: 5_000,
            delete_after: self.delete_after,
            lost: self.machine(id)?.lost.clone(),
            starts_empty: false,
            recovers_without_quorum: false,
            window_bytes_min: 1_000,
            colocation_entries_min: 1,
            may_write: sterna_dispatch::may_write,
        };
        let Some(script) = &self.script else {
            return Ok(tiny);
        };

        Ok(NodeConfig {
            window_bytes_min: node::WINDOW_BYTES_MIN,
            consensus: Config::default(),
            regions: script.settings.clone(),
            log_entries_max: LOG_ENTRIES_MAX,
            log_bytes_max: LOG_BYTES_MAX,
            chunk_bytes: node::CHUNK_BYTES,
            unapplied_bytes_max: UNAPPLIED_BYTES_MAX,
            ..tiny
        })
    }

    /// Tells a node about the newest layout within a second. Some hear of a closing much later.
    pub(crate) fn learn_layout(&mut self, id: NodeId) {
        let is_late = self.layout.growth.is_some_and(|it| it.is_closed)
            && self.faults.are_on()
            && self.rng.u8(..4) == 0;
        self.schedule_within(
            if is_late { 3 * SECOND } else { SECOND },
            id,
            Event::LearnLayout,
        );
    }

    /// Stops a node in an orderly way, and restarts it.
    pub(crate) fn stop_after(&mut self, id: NodeId, max: u64) -> SimResult {
        let queues = partitions_of(&self.layout, QUEUES);
        let leads_queues = |process: &mut Process| queues.iter().any(|it| process.node.leads(*it));
        if self.connections.are_trimming() && self.process(id).is_some_and(leads_queues) {
            self.count("stopped leaders during trims");
        }

        self.schedule_within(max, id, Event::Stop);
        self.input(id, Input::Stopping)
    }

    fn stop(&mut self, id: NodeId) -> SimResult {
        if let Some(process) = self.process(id) {
            process.node.say_goodbye();
        }
        // One of the other nodes is stalled.
        let aimed = self
            .faults
            .late_goodbye
            .take_if(|(stopping, _)| *stopping == id);
        if let Some(peer) = aimed
            .map(|(_, peer)| peer)
            .or(self.rng.choice(self.nodes()))
        {
            let last = self.streams.entry((id, peer, Lane::Requests)).or_default();
            *last = (self.now + self.rng.u64(0..LONGEST)).max(*last);
        }
        self.flush(id)?;
        self.end(id)?;
        self.start_after(id, SECOND);
        Ok(())
    }

    /// Kills a process. Its last messages are lost.
    pub(crate) fn crash(&mut self, id: NodeId) -> SimResult {
        self.trace(|| format!("{} crashes", id.0));
        self.lose_messages_from(id);
        self.end(id)
    }

    fn lose_messages_from(&mut self, id: NodeId) {
        self.links.close(|from, _| from == id);
        self.queue.retain(
            |_, (_, event)| !matches!(&**event, Event::Input(Input::Message(from, _)) if *from == id),
        );
    }

    /// Ends a process. Its disk loses what was not synced.
    pub(crate) fn end(&mut self, id: NodeId) -> SimResult {
        if self
            .process(id)
            .is_some_and(|it| it.applier.is_converting())
        {
            self.count("interrupted conversions");
        }
        let mut rng = self.rng.fork();
        let machine = self.machine(id)?;
        machine.process = None;
        machine.disk.crash(&mut rng);
        (machine.frozen_until, machine.hangs_until) = (0, 0);
        self.queue.retain(|_, (to, _)| *to != id);
        self.links.close(|_, to| to == id);
        for peer in self.nodes().into_iter().filter(|peer| *peer != id) {
            self.schedule_within(MILLISECOND, peer, Event::Input(Input::Disconnected(id)));
            if let Some(strong) = &mut self.strong {
                strong.broken.insert((peer, id));
                strong.broken.remove(&(id, peer));
            }
        }
        self.end_connections(id)?;
        self.tables.on_process_ended(id);
        self.growths.on_process_ended(id);
        self.on_lost_client(id)
    }

    /// Stops all of them before the first node starts with its old store, as `docs/recovery.md` tells the operator to.
    fn stop_nodes_on_temporary_disks(&mut self, region: RegionId) -> SimResult {
        for node in self.nodes() {
            let machine = self.machine(node)?;
            if machine.region == region && machine.set_aside.is_some() && machine.process.is_some()
            {
                self.crash(node)?;
                self.start_after(node, SECOND);
            }
        }
        Ok(())
    }

    fn tick(&mut self, id: NodeId) -> SimResult {
        self.continue_region_change(id)?;
        let now = self.now;
        let set_aside = self.machine(id)?.set_aside.as_ref();
        if set_aside.is_some_and(|(_, returns_at)| *returns_at <= now) {
            self.crash(id)?;
            self.start_after(id, SECOND);
            return Ok(());
        }
        let Some(process) = self.process(id) else {
            return Ok(());
        };
        let reading = process.read_disk(now);
        if process.update_leaderships() {
            self.count("leaders elected again");
        }

        let at = Time(now).after(TICK).0 + self.rng.u64(0..MILLISECOND);
        self.schedule(at, id, Event::Tick);
        self.input(id, Input::DiskReading(reading))?;
        if self.store_disk_history(id)? {
            self.crash(id)?;
            self.start_after(id, 100 * MILLISECOND);
            return Ok(());
        }
        if self.colocates && self.rng.u8(..10) == 0 {
            let percent = if self.rng.u8(..12) == 0 { 100 } else { 0 };
            self.input(id, Input::Utilisation(percent))?;
        }
        self.input(id, Input::Tick)?;
        if self.script.is_some() {
            return Ok(());
        }

        self.recover_transactions(id)?;
        self.drive_growth(id)?;
        self.follow_claims(id)
    }

    /// Tells a node the end of its log, and stores its history once a second. Returns whether it must start again.
    fn store_disk_history(&mut self, id: NodeId) -> SimResult<bool> {
        let (present, is_due) = (self.present(id), self.now % SECOND < 100 * MILLISECOND);
        let Machine { disk, process, .. } = self.machine(id)?;
        let Some(Process { node, .. }) = process else {
            return Ok(false);
        };

        node.step(present, Input::LogEnd(disk.log_end));
        if is_due {
            disk.history.clone_from(node.disk_history());
        }
        Ok(disk.history.needs_new_id())
    }

    /// Waits until all requests are answered and all replicas of all regions are equal.
    fn wait_until_equal(&mut self) -> SimResult {
        for _ in 0..600 {
            self.run(100 * MILLISECOND)?;
            let is_quiet = self.clients.unanswered().is_none()
                && self.connections.are_idle()
                && self.tables.are_idle()
                && !self.has_transactions()
                && self.unfinished_copy().is_none()
                && self.regions.are_complete();
            if is_quiet && self.is_equal() && self.is_within_limit() {
                self.count_evictions();
                self.audit()?;
                self.check_queues()?;
                self.check_tables()?;
                self.growths.check_seals()?;
                if self.tables.are_alone {
                    return Ok(());
                }
                return self.check_history();
            }
        }
        if !self.is_within_limit() {
            return Err("the cache stays above its limit".to_owned());
        }
        if let Some(request) = self.clients.unanswered() {
            return Err(format!("never answered: {request}"));
        }
        if !self.connections.are_idle() {
            return Err("a connection waits for ever".to_owned());
        }
        if self.has_transactions() {
            return Err("intents or decisions stay".to_owned());
        }
        if !self.tables.are_idle() {
            return Err("a coordinator waits for ever".to_owned());
        }
        if let Some((id, partition)) = self.unfinished_copy() {
            return Err(format!("{} copies {partition} for ever", id.0));
        }
        Err(format!("the regions still differ: {}", self.describe()))
    }

    /// A member that has yet to get its snapshot. It has no digest, so [`Self::is_equal`] overlooks it.
    fn unfinished_copy(&self) -> Option<(NodeId, PartitionId)> {
        let mut present = self.nodes();
        present.retain(|id| !self.regions.is_absent(self.region_of(*id)));

        present.into_iter().find_map(|id| {
            let mut replicas = self.view_of(id)?.catching_up.into_iter();
            let (partition, _) = replicas.find(|(partition, replica)| {
                let members = self.layout.replicas(*partition, self.region_of(id));
                replica.stage != CatchUpStage::Replaying && members.contains(&id)
            })?;
            Some((id, partition))
        })
    }

    /// Checks that the stored records of every replica match its digest.
    pub(crate) fn audit(&self) -> Result<(), String> {
        let go_on = &mut |_| ControlFlow::Continue(());
        for (id, machine) in &self.machines {
            for partition in partitions(&self.layout) {
                // A replica that was removed may be left with half a snapshot.
                let holds = |process: &Process| {
                    let applied = process.node.applied(partition);
                    applied.is_some_and(|applied| applied.state.last_applied.index > 0)
                };
                if machine.process.as_ref().is_some_and(holds) {
                    audit(partition, self.layout.partitions, &machine.disk, go_on)
                        .map_err(|error| format!("{}: {error}", id.0))?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn is_equal(&self) -> bool {
        partitions(&self.layout).all(|partition| {
            let present = self.machines.values();
            let present = present.filter(|one| !self.regions.is_absent(one.region));
            let processes = present.map(|one| one.process.as_ref());
            // A stopped node counts as different.
            let roots = processes.filter_map(|process| match process {
                Some(process) => {
                    let mut own = process.node.digests();
                    let own = own.find(|(found, _)| *found == partition);
                    own.map(|(_, root)| Some(root))
                }
                None => Some(None),
            });
            let roots: BTreeSet<Option<u128>> = roots.collect();
            roots.len() == 1
        })
    }

    fn describe(&self) -> String {
        let partitions = partitions(&self.layout).map(|partition| {
            let machines = self.machines.iter().filter_map(|(id, machine)| {
                let applied = machine.process.as_ref()?.node.applied(partition)?;
                let (root, state) = (applied.root, &applied.state);
                let (greatest, has) = (state.closed_timestamp, &state.coverage.applied);
                Some(format!("{}: {root:x} at {greatest}, {has:?}", id.0))
            });
            machines.collect::<Vec<_>>().join("\n    ")
        });
        partitions.collect::<Vec<_>>().join("\n  ")
    }
}

/// Whether only this release knows a message.
fn is_new(message: &Message) -> bool {
    if let Message::Consensus(batch) = message {
        let mut bodies = batch.messages.iter().map(|(_, it)| &it.body);
        return bodies.any(|it| matches!(it, sterna_consensus::Body::AcceptedPatiently { .. }));
    }
    matches!(message, Message::Greeting(..))
}
