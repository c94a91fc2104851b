//! Scenarios for known pitfalls of merging and replication between regions. The simulators in `tests/sim/regions` and
//! `tests/sim/cluster` look for unknown ones.

mod anti_entropy;
mod cleanup;
mod clock_errors;
mod counter_bases;
mod deletes;
mod feed;
mod listings;
mod merging;
mod migration;
mod new_region;
mod pages;
mod parts;
mod progress;
mod purges;
mod recorded;
mod retries;
mod streams;
mod whole_states;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;
use sterna_consensus::Position;

use crate::node::{Query, QueryAnswer, answer};
use crate::replicate::{
    Effect, LocalState, RegionMessage, ReplicationContext, Replicator, Settings, StreamQuery,
    StreamRead,
};
use crate::state::{
    ChangesQuery, Inbound, PageQuery, StagingLimits, StagingMode, expired_values, read_record,
    value,
};
use crate::{
    CLUSTER_VERSION, ColumnFamily, Command, DIGEST_LEAVES, Denied, Element, KeyspaceId, Memory,
    Origin, PartitionId, Read as _, Record, RecordKey, RegionId, Reply, Rules, Span, State,
    StateMachine, Store as _, Time, Timestamp, Token, Wall, Write, WriteOp, Written,
};

const US: RegionId = RegionId(1);
const EU: RegionId = RegionId(2);
const AP: RegionId = RegionId(3);
const SA: RegionId = RegionId(4);
const PARTITION: PartitionId = PartitionId {
    keyspace: KeyspaceId(1),
    index: 0,
};
const LWW: Rules = Rules {
    has_siblings: false,
    siblings_max: 10,
    siblings_bytes_max: 1 << 20,
    conflicts_kept_s: 60,
};
const SIBLINGS: Rules = Rules {
    has_siblings: true,
    ..LWW
};
/// When the clocks start, in microseconds.
const START: u64 = 1_000_000_000;

/// One region, with a single replica: the replicas of a region behave like one machine.
struct Region {
    store: Memory,
    machine: StateMachine,
    replicator: Replicator,
    position: Position,
    /// How far its clock is off, in microseconds.
    skew: i64,
}

impl Region {
    fn read(&self, query: StreamQuery) -> StreamRead {
        let found = answer(PARTITION, 1, Query::Stream(query), &self.store);
        let QueryAnswer::Stream(read) = found else {
            panic!("{found:?}");
        };
        read
    }
}

/// Regions. The test decides when messages arrive.
struct Cluster {
    now: u64,
    rules: Rules,
    settings: Settings,
    regions: BTreeMap<RegionId, Region>,
    /// The messages in flight from one region to another.
    in_flight: BTreeMap<(RegionId, RegionId), VecDeque<RegionMessage>>,
    /// Whether a message is lost.
    drops: fn(&RegionMessage) -> bool,
    /// Messages on these links are delayed.
    blocked: BTreeSet<(RegionId, RegionId)>,
    /// The number of records that anti-entropy has repaired.
    repaired_records: usize,
    /// How often a region has adopted new changes after a scan.
    adoptions: usize,
    /// Whether any region has let clients see a part of a state.
    was_torn: bool,
    /// The most entries of change logs that one command has deleted.
    truncated_max: usize,
    /// So many further reads of summaries find that a reveal has begun.
    summaries_in_reveal: usize,
    /// The encoded size of the messages on each link.
    sent_bytes: BTreeMap<(RegionId, RegionId), usize>,
}

fn origin(region: RegionId) -> Origin {
    Origin {
        region,
        incarnation: 1,
    }
}

fn record_key(key: &'static str, element: Element) -> RecordKey {
    RecordKey::new(Bytes::from(key), element)
}

fn put(value: &'static str) -> WriteOp {
    WriteOp::Put {
        value: Bytes::from(value),
        context: None,
    }
}

fn add_members(add: Vec<Bytes>) -> WriteOp {
    let remove = Vec::new();
    WriteOp::ChangeSet { add, remove }
}

const DELETE: WriteOp = WriteOp::Delete { context: None };
const UPGRADE: Command = Command::Raise {
    cluster_version: CLUSTER_VERSION,
};

impl Cluster {
    /// Regions at the newest cluster version, which have not heard of each other yet.
    fn new(ids: &[RegionId], rules: Rules) -> Self {
        Self::at_version(ids, rules, CLUSTER_VERSION)
    }

    /// Regions whose logs begin at an earlier cluster version, for tests of a migration.
    fn at_version(ids: &[RegionId], rules: Rules, cluster_version: u16) -> Self {
        let mut cluster = Self {
            now: START,
            rules,
            settings: Settings::default(),
            regions: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            drops: |_| false,
            blocked: BTreeSet::new(),
            repaired_records: 0,
            adoptions: 0,
            was_torn: false,
            truncated_max: 0,
            summaries_in_reveal: 0,
            sent_bytes: BTreeMap::new(),
        };
        for &id in ids {
            cluster.open(id, ids, Memory::default());
            cluster.apply(id, &Command::StartIncarnation { origin: origin(id) });
            cluster.apply(id, &Command::Raise { cluster_version });
        }
        cluster
    }

    /// Starts a region with a new leader from stored data.
    fn open(&mut self, id: RegionId, ids: &[RegionId], store: Memory) {
        let machine = StateMachine::open(PARTITION, 1, &store).unwrap();
        let Position { term, index } = machine.state().last_applied;
        let others = ids.iter().copied().filter(|other| *other != id);
        let settings = self.settings.clone();
        let region = Region {
            store,
            machine,
            replicator: Replicator::new(Time(self.now), id, term + 1, others, self.rules, settings),
            position: Position {
                term: term + 1,
                index,
            },
            skew: 0,
        };
        self.regions.insert(id, region);
        // Each leader begins with an empty entry.
        let region = self.region(id);
        region.position.index += 1;
        region.machine.skip(region.position);
    }

    /// Replaces the region's leader.
    fn elect(&mut self, id: RegionId) {
        let ids: Vec<RegionId> = self.regions.keys().copied().collect();
        let store = self.region(id).store.clone();
        self.open(id, &ids, store);
    }

    /// Removes a region. Its messages in flight are lost, and the others go on without it.
    fn remove(&mut self, id: RegionId) {
        self.regions.remove(&id);
        self.in_flight
            .retain(|(from, to), _| *from != id && *to != id);
        let others: Vec<RegionId> = self.regions.keys().copied().collect();
        others.into_iter().for_each(|other| self.elect(other));
    }

    fn region(&mut self, id: RegionId) -> &mut Region {
        self.regions.get_mut(&id).expect("a region")
    }

    fn state(&self, id: RegionId) -> &State {
        self.regions[&id].machine.state()
    }

    fn clock(&self, id: RegionId) -> Timestamp {
        Timestamp {
            micros: self.now.saturating_add_signed(self.regions[&id].skew),
            logical: 0,
        }
    }

    fn present(&self, id: RegionId) -> ReplicationContext {
        let clock = self.clock(id);
        ReplicationContext {
            time: Time(self.now),
            wall: Wall(clock.micros),
            median: Wall(clock.micros),
            clock,
        }
    }

    /// Commits and applies a command.
    fn apply(&mut self, id: RegionId, command: &Command) -> Reply {
        if let Command::Receive {
            inbound: Inbound::EndScan,
            ..
        } = command
            && let Some(scan) = &self.state(id).scan
        {
            self.adoptions += usize::from(!self.state(id).has_received(&scan.target.applied));
        }
        let truncates = matches!(command, Command::TruncateLog { .. });
        let before = if truncates { self.log_entries(id) } else { 0 };
        let region = self.region(id);
        region.position.index += 1;
        let reply = region
            .machine
            .apply(region.position, command, &mut region.store)
            .unwrap();
        region.machine.save(&mut region.store);
        region.machine.state().check_staging().unwrap();
        region.replicator.on_reply(&reply);
        let is_torn = self.state(id).torn().next().is_some();
        self.was_torn |= is_torn;
        if let Reply::Repaired { records, .. } = reply {
            self.repaired_records += records;
        }
        if truncates {
            let truncated = before - self.log_entries(id);
            self.truncated_max = self.truncated_max.max(truncated);
        }
        reply
    }

    /// The number of entries in a region's change logs.
    fn log_entries(&self, id: RegionId) -> usize {
        self.stored_sizes(id, ColumnFamily::Logs, b"").len()
    }

    /// The size of each stored value whose name has this prefix.
    fn stored_sizes(&self, id: RegionId, space: ColumnFamily, prefix: &[u8]) -> Vec<usize> {
        let (store, mut sizes) = (&self.regions[&id].store, Vec::new());
        let visit = &mut |_: &[u8], value: &Bytes| {
            sizes.push(value.len());
            ControlFlow::Continue(())
        };
        store.range(space, &Span::prefix(prefix), visit).unwrap();
        sizes
    }

    /// Applies writes in one command.
    fn write_all(&mut self, id: RegionId, writes: Vec<Write>) -> Vec<Written> {
        self.now += 1_000;
        let results = self.try_write(id, writes);
        results.into_iter().map(Result::unwrap).collect()
    }

    fn try_write(&mut self, id: RegionId, writes: Vec<Write>) -> Vec<Result<Written, Denied>> {
        let command = Command::Write {
            clock: self.clock(id),
            rules: self.rules,
            writes,
        };
        let Reply::Written(results) = self.apply(id, &command) else {
            panic!("no results");
        };
        results
    }

    fn write(&mut self, id: RegionId, key: &'static str, op: WriteOp) -> Written {
        self.write_all(id, vec![Write::new(Bytes::from(key), op)])[0]
    }

    /// The changes that one region has made and another lacks, as a batch that is merged without staging.
    fn batch(&self, from: RegionId, to: RegionId) -> Command {
        let origin = origin(from);
        let query = StreamQuery::Changes(ChangesQuery {
            page: PageQuery {
                origin,
                after: self.state(to).coverage.applied.get(origin),
                bytes_max: 1 << 20,
            },
            skipped_keys: 0,
            entry_bytes_max: 1 << 20,
        });

        let read = self.regions[&from].read(query);
        let StreamRead::Changes(page, None) = read else {
            panic!("{read:?}");
        };
        self.receive(Inbound::Changes(page, Vec::new()))
    }

    /// Merges that batch, whatever the links do.
    fn pass_on(&mut self, from: RegionId, to: RegionId) {
        self.apply(to, &self.batch(from, to));
    }

    /// The command of a region that stages nothing.
    fn receive(&self, inbound: Inbound) -> Command {
        let limits = StagingLimits {
            mode: StagingMode::default(),
            step_bytes: u64::MAX,
            outline_bytes_min: 0,
        };
        Command::Receive {
            inbound,
            rules: self.rules,
            limits,
        }
    }

    /// Removes a record from disk, as if it had never been written. It must be the only record in its digest leaf.
    fn lose_record(&mut self, id: RegionId, name: &RecordKey) {
        let leaf = Token::of(&name.key).leaf_index(1, DIGEST_LEAVES);
        let KeyspaceId(keyspace) = PARTITION.keyspace;
        let head = [b"L", keyspace.to_be_bytes().as_slice()].concat();
        let leaf = [&head, [0, 0].as_slice(), &leaf.to_be_bytes()].concat();
        let store = &mut self.region(id).store;
        for (space, name) in [
            (ColumnFamily::Records, name.stored(PARTITION.keyspace)),
            (ColumnFamily::Meta, leaf),
        ] {
            assert!(store.get(space, &name).unwrap().is_some());
            store.set(space, name, None);
        }
        self.elect(id);
    }

    /// The live values of a key.
    fn values(&mut self, id: RegionId, key: &'static str) -> Vec<Bytes> {
        let (now, store) = (Wall(self.now), &self.region(id).store);
        let found = value(PARTITION.keyspace, &Bytes::from(key), now, store);
        let live = found.unwrap().live.into_iter();
        live.map(|entry| entry.value).collect()
    }

    fn counter(&mut self, id: RegionId, key: &'static str) -> i128 {
        let key = Bytes::from(key);
        let store = &self.region(id).store;
        let found = crate::state::counter(PARTITION.keyspace, &key, Element::Counter, store);
        found.unwrap().unwrap_or(0)
    }

    fn record(&mut self, id: RegionId, key: &RecordKey) -> Option<Record> {
        read_record(PARTITION.keyspace, key, &self.region(id).store).unwrap()
    }

    fn has_converged(&self) -> bool {
        let summary = |region: &Region| {
            let applied = region.machine.state().coverage.applied.clone();
            (region.machine.digest().root(), applied)
        };
        let mut all = self.regions.values().map(summary);
        let first = all.next();
        all.all(|other| Some(other) == first)
    }

    fn run_effects(&mut self, id: RegionId, effects: Vec<Effect>) {
        let now = self.present(id);
        let mut queue = VecDeque::from(effects);
        while let Some(effect) = queue.pop_front().or_else(|| self.pull(id)) {
            let mut more = Vec::new();
            match effect {
                Effect::Send(_, message) if (self.drops)(&message) => {}
                Effect::Send(to, message) => {
                    *self.sent_bytes.entry((id, to)).or_default() +=
                        crate::model::codec::size(&message);
                    self.in_flight
                        .entry((id, to))
                        .or_default()
                        .push_back(message);
                }
                Effect::Propose(command) => drop(self.apply(id, &command)),
                Effect::Pin(to) => {
                    let region = self.region(id);
                    let read = region.read(StreamQuery::Pin);
                    region.replicator.on_read(now.time, to, read, &mut more);
                }
                Effect::GivenUp(_) => {}
                Effect::ReadExpired(query) => {
                    let region = self.region(id);
                    let page = expired_values(PARTITION, query, &region.store).unwrap();
                    let state = region.machine.state();
                    region
                        .replicator
                        .on_expired(now.time, page, state, &mut more);
                }
            }
            queue.extend(more);
        }
    }

    /// Reads the next message of any stream, as a link without a limit would.
    fn pull(&mut self, id: RegionId) -> Option<Effect> {
        let now = Time(self.now);
        let region = self.regions.get_mut(&id)?;
        let others: Vec<RegionId> = region.replicator.regions().copied().collect();
        let mut effects = Vec::new();
        others.into_iter().find_map(|to| {
            let query = region
                .replicator
                .pull(now, to, usize::MAX, region.machine.state())?;
            let mut read = region.read(query);
            if matches!(read, StreamRead::Summaries(_)) && self.summaries_in_reveal > 0 {
                self.summaries_in_reveal -= 1;
                read = StreamRead::Revealing;
            }

            region.replicator.on_read(now, to, read, &mut effects);
            effects.pop()
        })
    }

    fn tick(&mut self, id: RegionId) {
        let now = self.present(id);
        let mut effects = Vec::new();
        let region = self.region(id);
        let local = LocalState {
            state: region.machine.state(),
            root: region.machine.digest().root(),
            garbage_at: region.machine.garbage_at(),
            earliest_expiry: region.machine.earliest_expiry(),
            sweeps: region.machine.sweep_progress(),
            written_bytes: region.machine.written_bytes(),
        };
        region.replicator.on_state(now, &local, &mut effects);
        self.run_effects(id, effects);

        // A leader goes on as soon as a step is applied.
        if self.state(id).staging.has_work() {
            self.tick(id);
        }
    }

    /// Delivers the first message of a link. Returns `false` if there is none.
    fn deliver(&mut self, from: RegionId, to: RegionId) -> bool {
        let Some(message) = self
            .in_flight
            .get_mut(&(from, to))
            .and_then(VecDeque::pop_front)
        else {
            return false;
        };
        let now = self.present(to);
        let mut effects = Vec::new();
        let region = self.region(to);
        let (machine, replicator) = (&region.machine, &mut region.replicator);
        replicator.on_message(now, from, message, machine.state(), &mut effects);
        self.run_effects(to, effects);
        self.tick(to);
        true
    }

    /// Runs all regions for some time.
    fn run(&mut self, seconds: u64) {
        (0..seconds * 5).for_each(|_| self.run_once());
    }

    /// Runs all regions for 0.2 s.
    fn run_once(&mut self) {
        self.now += 200_000;
        let ids: Vec<RegionId> = self.regions.keys().copied().collect();
        ids.iter().for_each(|id| self.tick(*id));
        loop {
            let blocked = &self.blocked;
            let mut open = self
                .in_flight
                .iter()
                .filter(|(link, messages)| !messages.is_empty() && !blocked.contains(link));
            let Some((&(from, to), _)) = open.next() else {
                break;
            };
            self.deliver(from, to);
        }
    }

    /// Delays messages from one region to another.
    fn cut(&mut self, from: RegionId, to: RegionId) {
        self.blocked.insert((from, to));
    }

    /// Ends the delay. The delayed messages arrive.
    fn release(&mut self, from: RegionId, to: RegionId) {
        self.blocked.remove(&(from, to));
    }

    /// Ends the delay. The delayed messages are lost.
    fn heal(&mut self, from: RegionId, to: RegionId) {
        self.blocked.remove(&(from, to));
        self.in_flight.remove(&(from, to));
    }
}
