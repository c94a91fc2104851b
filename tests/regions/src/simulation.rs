//! The simulated regions and the links between them. A region is a single state machine.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;
use fastrand::Rng;
use sterna_consensus::Position;
use sterna_core::compare::{DigestData, DigestRequest, DigestResponse};
use sterna_core::node::encode;
use sterna_core::replicate::{Effect, Local, Moment, RegionMessage, Replicator, Settings};
use sterna_core::state::{counter, expired_values, leaf_records, part, read_record, value};
use sterna_core::{
    ColumnFamily, Command, Deletion, Dot, Duration, IdempotencyKey, KeyChange, KeyspaceId, LEVEL,
    Memory, Origin, Part, PartitionId, Read as _, Record, RecordKey, RegionId, Reply, Rules, Span,
    StateMachine, Time, Timestamp, VersionVector, Wall, Write, WriteOp, Written,
};

use crate::history::{History, Kind, Operation, SimResult};
use crate::reader::Reader;

pub(crate) const KEYSPACE: KeyspaceId = KeyspaceId(1);
const PARTITION: PartitionId = PartitionId {
    keyspace: KEYSPACE,
    index: 0,
};
const KEYS: [Kind; 6] = [
    Kind::Latest,
    Kind::Latest,
    Kind::Siblings,
    Kind::Counter,
    Kind::Set,
    Kind::Score,
];
const STEPS: u64 = 1_500;
/// The start of simulated time, in microseconds.
const BEGIN: u64 = 1_000_000_000;

/// The part of a collection that all writes change.
fn member_of(kind: Kind) -> Part {
    let name = Bytes::from_static(b"member");
    if kind == Kind::Score {
        Part::Score(name)
    } else {
        Part::Member(name)
    }
}

/// What is printed while a seed runs.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Output {
    Nothing,
    Events,
    /// The log of the first region.
    Log,
}

/// One region.
struct Region {
    id: RegionId,
    store: Memory,
    machine: StateMachine,
    replicator: Replicator,
    term: u64,
    index: u64,
    /// Proposed commands that are not committed yet.
    log: VecDeque<Command>,
    /// The error of its clock, in microseconds.
    skew: i64,
    backup: Option<Memory>,
}

pub(crate) struct Simulation {
    rng: Rng,
    now: u64,
    regions: Vec<Region>,
    messages: Vec<(RegionId, RegionId, RegionMessage)>,
    cuts: BTreeSet<(RegionId, RegionId)>,
    history: History,
    output: Output,
    may_lose_majority: bool,
    are_faults_over: bool,
    repairs: usize,
    reader: Reader,
}

fn settings() -> Settings {
    Settings {
        log_bytes_max: 600,
        page_bytes_max: 60,
        pages_in_flight_max: 3,
        compare_every: Duration::from_secs(3),
        ..Settings::default()
    }
}

fn rules(key_has_siblings: bool) -> Rules {
    Rules {
        has_siblings: key_has_siblings,
        siblings_max: 1_000,
        siblings_bytes_max: 1 << 20,
        conflicts_kept_s: 0,
    }
}

pub(crate) fn run_seed(seed: u64, output: Output) -> SimResult {
    let mut simulation = Simulation::new(seed, output)?;
    // The reader goes on at the end, when logs may have been trimmed.
    let pause = seed.wrapping_mul(7) % STEPS;
    for step in 0..STEPS {
        simulation.step()?;
        if simulation.now.is_multiple_of(4) && step < pause {
            simulation.read_feed()?;
        }
    }
    simulation.wait_until_equal()?;
    simulation.check_reader(seed)
}

impl Simulation {
    fn new(seed: u64, output: Output) -> SimResult<Self> {
        let mut rng = Rng::with_seed(seed);
        let count = rng.u32(2..=4);
        let may_lose_majority = rng.u8(0..4) == 0;
        let mut simulation = Self {
            now: BEGIN,
            regions: Vec::new(),
            messages: Vec::new(),
            cuts: BTreeSet::new(),
            history: History::default(),
            output,
            may_lose_majority,
            are_faults_over: false,
            repairs: 0,
            reader: Reader::new(seed),
            rng,
        };
        for id in 1..=count {
            let skew = simulation.rng.i64(-200_000..=200_000);
            let mut region =
                simulation.open_region(RegionId(id), count, Memory::default(), skew, 1)?;
            if seed % 2 == 1 {
                region.log.push_back(Command::Raise { level: LEVEL });
            }
            simulation.regions.push(region);
        }
        Ok(simulation)
    }

    /// Opens a region from a store that may contain an older state.
    fn open_region(
        &self,
        id: RegionId,
        count: u32,
        store: Memory,
        skew: i64,
        incarnation: u32,
    ) -> SimResult<Region> {
        let machine =
            StateMachine::open(PARTITION, 1, &store).map_err(|error| error.to_string())?;
        let index = machine.state().last_applied.index;
        let term = machine.state().last_applied.term + 1;
        let others = (1..=count).map(RegionId).filter(|other| *other != id);
        let origin = Origin {
            region: id,
            incarnation,
        };
        Ok(Region {
            id,
            store,
            machine,
            replicator: Replicator::new(Time(self.now), id, term, others, rules(false), settings()),
            term,
            index,
            log: VecDeque::from([Command::StartIncarnation { origin }]),
            skew,
            backup: None,
        })
    }

    #[expect(clippy::print_stdout, reason = "asked for with --trace")]
    fn trace(&self, what: impl FnOnce() -> String) {
        if self.output == Output::Events {
            println!("{:9} {}", self.now - BEGIN, what());
        }
    }

    /// Prints a log entry that the first region has applied, and the digest after it.
    #[expect(clippy::print_stdout, reason = "asked for with --record")]
    fn record(&mut self, id: RegionId, at: Position, command: &Command) -> SimResult {
        if self.output == Output::Log && id == RegionId(1) {
            let root = self.region(id)?.machine.digest().root();
            print!("{} {} {root:032x} ", at.term, at.index);
            encode(command).iter().for_each(|byte| print!("{byte:02x}"));
            println!();
        }
        Ok(())
    }

    fn region(&mut self, id: RegionId) -> SimResult<&mut Region> {
        self.regions
            .iter_mut()
            .find(|region| region.id == id)
            .ok_or_else(|| "no such region".to_owned())
    }

    fn step(&mut self) -> SimResult {
        let count = u32::try_from(self.regions.len()).unwrap_or(1);
        let id = RegionId(self.rng.u32(1..=count));
        let other = RegionId(self.rng.u32(1..=count));
        self.now += self.rng.u64(0..40_000);
        match self.rng.u32(0..1_000) {
            0..400 => return self.deliver(),
            400..600 => return self.commit(id),
            600..750 => return self.tick(id),
            750..900 => return self.write(id),
            900..910 => {
                self.cuts.insert((id, other));
            }
            910..930 => {
                self.cuts.remove(&(id, other));
            }
            930..945 => self.change_leader(id)?,
            945..950 if self.may_lose_majority => {
                let region = self.region(id)?;
                region.backup = Some(region.store.clone());
            }
            950..951 if self.may_lose_majority => self.recover_from_backup(id)?,
            _ => {}
        }
        Ok(())
    }

    /// Reads a page of the change feed, in a region that depends on the time.
    fn read_feed(&mut self) -> SimResult<bool> {
        let index = usize::try_from(self.now / 4).unwrap_or(0) % self.regions.len().max(1);
        let region = self.regions.get(index).ok_or("no region")?;
        self.reader.read(PARTITION, Wall(self.now), &region.store)
    }

    /// The reader must have what a new one gets.
    fn check_reader(&mut self, seed: u64) -> SimResult {
        let mut new = Reader::new(seed);
        for reader in [&mut self.reader, &mut new] {
            let mut pages = 0;
            let store = &self.regions.first().ok_or("no region")?.store;
            while !reader.read(PARTITION, Wall(self.now), store)? {
                pages += 1;
                if pages > 10_000 {
                    return Err("the change feed does not end".to_owned());
                }
            }
            reader.expire(Wall(self.now));
        }
        let (old, new) = (&self.reader.copy, &new.copy);
        if old == new {
            return Ok(());
        }
        Err(format!("a reader has {old:?}, and a new one {new:?}"))
    }

    /// Elects a new leader: some proposals are lost, and it knows nothing of other regions.
    fn change_leader(&mut self, id: RegionId) -> SimResult {
        let kept = self.rng.usize(0..=4);
        let (now, count) = (
            Time(self.now),
            u32::try_from(self.regions.len()).unwrap_or(1),
        );
        self.region(id)?.log.truncate(kept);
        while !self.region(id)?.log.is_empty() {
            self.commit(id)?;
        }
        let region = self.region(id)?;
        region.term += 1;
        // It begins with an empty entry.
        region.index += 1;
        region.machine.skip(Position {
            term: region.term,
            index: region.index,
        });
        let others = (1..=count).map(RegionId).filter(|other| *other != id);
        region.replicator = Replicator::new(now, id, region.term, others, rules(false), settings());
        if region.machine.state().origin.is_none() {
            let origin = Origin {
                region: id,
                incarnation: 1,
            };
            region.log.push_back(Command::StartIncarnation { origin });
        }
        self.trace(|| format!("{} has a new leader", id.0));
        Ok(())
    }

    /// Recovers a region that has lost its majority, from an older state or from nothing.
    fn recover_from_backup(&mut self, id: RegionId) -> SimResult {
        let count = u32::try_from(self.regions.len()).unwrap_or(1);
        let region = self.region(id)?;
        let store = region.backup.take().unwrap_or_default();
        let (skew, term) = (region.skew, region.term);
        let incarnation = region
            .machine
            .state()
            .origin
            .map_or(1, |origin| origin.incarnation + 1);
        let mut fresh = self.open_region(id, count, store, skew, incarnation)?;
        fresh.term = term + 1;
        let others = (1..=count).map(RegionId).filter(|other| *other != id);
        let now = Time(self.now);
        fresh.replicator = Replicator::new(now, id, term + 1, others, rules(false), settings());
        *self.region(id)? = fresh;
        self.messages.retain(|(_, to, _)| *to != id);
        self.trace(|| format!("{} is recovered from an old state", id.0));
        self.commit(id)
    }

    fn clock(&self, skew: i64) -> u64 {
        self.now
            .saturating_add_signed(if self.are_faults_over { 0 } else { skew })
    }

    /// Commits and applies the next command of a region.
    fn commit(&mut self, id: RegionId) -> SimResult {
        let region = self.region(id)?;
        let Some(command) = region.log.pop_front() else {
            return Ok(());
        };
        region.index += 1;
        let at = Position {
            term: region.term,
            index: region.index,
        };
        let reply = region
            .machine
            .apply(at, &command, &mut region.store)
            .map_err(|error| error.to_string())?;
        region.machine.save(&mut region.store);
        if let Reply::Repaired { records, .. } = reply {
            self.repairs += records;
            self.region(id)?.replicator.on_repaired();
        }
        self.trace(|| format!("{} applies {command:?}: {reply:?}", id.0));
        self.record(id, at, &command)?;
        self.tick(id)
    }

    fn time_at(&mut self, id: RegionId) -> SimResult<Moment> {
        let skew = self.region(id)?.skew;
        let micros = self.clock(skew);
        Ok(Moment {
            time: Time(self.now),
            wall: Wall(micros),
            median: Wall(micros),
            clock: Timestamp { micros, logical: 0 },
            is_send_window_full: self.now.is_multiple_of(2),
        })
    }

    fn tick(&mut self, id: RegionId) -> SimResult {
        let now = self.time_at(id)?;
        let mut effects = Vec::new();
        self.region(id)?.on_state(now, &mut effects);
        self.carry_out(id, effects)
    }

    fn carry_out(&mut self, id: RegionId, effects: Vec<Effect>) -> SimResult {
        let now = self.time_at(id)?;
        let mut todo = VecDeque::from(effects);
        while let Some(effect) = todo.pop_front() {
            let mut more = Vec::new();
            match effect {
                Effect::Send(to, message) => {
                    if !self.cuts.contains(&(id, to))
                        && (self.are_faults_over || self.rng.u8(0..16) > 0)
                    {
                        self.messages.push((id, to, message));
                    }
                }
                Effect::Propose(command) => self.region(id)?.log.push_back(command),
                Effect::ReadPage(to, query) => {
                    let Region {
                        machine,
                        store,
                        replicator,
                        ..
                    } = self.region(id)?;
                    let state = machine.state();
                    let page = state
                        .page(PARTITION, query, store)
                        .map_err(|error| error.to_string())?;
                    replicator.on_page(now, to, query, page, state, &mut more);
                }
                Effect::ReadAnswer(to, request) => {
                    let answer = self.region(id)?.answer(request)?;
                    more.push(Effect::Send(to, RegionMessage::DigestResponse(answer)));
                }
                Effect::ReadExpired(query) => {
                    let Region {
                        machine,
                        store,
                        replicator,
                        ..
                    } = self.region(id)?;
                    let page = expired_values(PARTITION, query, store)
                        .map_err(|error| error.to_string())?;
                    replicator.on_expired(now.time, page, machine.state(), &mut more);
                }
                Effect::ReadOwn(request) => {
                    let region = self.region(id)?;
                    let answer = region.answer(request)?;
                    region.replicator.on_own_answer(now.time, answer, &mut more);
                }
            }
            todo.extend(more);
        }
        Ok(())
    }

    fn deliver(&mut self) -> SimResult {
        if self.messages.is_empty() {
            return Ok(());
        }
        let index = if self.rng.bool() {
            0
        } else {
            self.rng.usize(0..self.messages.len())
        };
        let is_repeated = !self.are_faults_over && self.rng.u8(0..16) == 0;
        let (from, to, message) = if is_repeated {
            self.messages.get(index).cloned().ok_or("no message")?
        } else {
            self.messages.remove(index)
        };
        self.trace(|| format!("{} -> {}: {message:?}", from.0, to.0));
        let now = self.time_at(to)?;
        let mut effects = Vec::new();
        let Region {
            machine,
            replicator,
            ..
        } = self.region(to)?;
        replicator.on_message(now, from, message, machine.state(), &mut effects);
        self.carry_out(to, effects)
    }

    /// Applies a random client write.
    fn write(&mut self, id: RegionId) -> SimResult {
        let number = self.rng.usize(0..KEYS.len());
        let kind = KEYS.get(number).copied().unwrap_or(Kind::Latest);
        let key = u8::try_from(number).unwrap_or(0);
        let choice = self.rng.u8(0..6);
        let expires = (choice == 1).then(|| Wall(self.now + self.rng.u64(0..20_000_000)));
        let delta = self.rng.i64(-5..=5);
        let name = Bytes::from(vec![key]);
        // The value is the operation's number.
        let payload = Bytes::copy_from_slice(&(self.history.0.len() as u64).to_be_bytes());
        let idempotency = IdempotencyKey {
            id: self.history.0.len() as u128,
            expires: Wall(self.now + 1_000_000),
        };
        // Earlier commands are applied first.
        while !self.region(id)?.log.is_empty() {
            self.commit(id)?;
        }
        let visible = self.visible(id, key, kind)?;
        let skew = self.region(id)?.skew;
        let clock = self.clock(skew);
        let region = self.region(id)?;
        let context = value(KEYSPACE, &name, Wall(clock), &region.store)
            .map_err(|error| error.to_string())?
            .context;
        let old_context = choice == 2;
        let is_delete = choice == 0;
        let member = Bytes::from_static(b"member");
        let op = match (kind, is_delete) {
            (Kind::Latest, false) => WriteOp::Put {
                value: payload,
                context: None,
            },
            (Kind::Latest, true) => WriteOp::Delete { context: None },
            (Kind::Siblings, false) => WriteOp::Put {
                value: payload,
                context: context.filter(|_| !old_context),
            },
            (Kind::Siblings, true) => WriteOp::Delete { context: None },
            (Kind::Counter, false) => WriteOp::Add(delta),
            (Kind::Counter, true) => WriteOp::ResetCounter,
            (Kind::Set, true) if choice == 0 && delta > 0 => {
                WriteOp::Clear(sterna_core::Collection::Set)
            }
            (Kind::Set, true) => WriteOp::ChangeSet {
                add: Vec::new(),
                remove: vec![member],
            },
            (Kind::Set, false) => WriteOp::ChangeSet {
                add: vec![member],
                remove: Vec::new(),
            },
            (Kind::Score, true) => WriteOp::Change(Box::new(match delta {
                ..-2 => KeyChange {
                    remove: vec![Part::Score(member)],
                    ..KeyChange::default()
                },
                _ => KeyChange {
                    delete: Some(if delta > 2 {
                        Deletion::Expired
                    } else {
                        Deletion::Wanted
                    }),
                    ..KeyChange::default()
                },
            })),
            (Kind::Score, false) => WriteOp::Change(Box::new(KeyChange {
                put: vec![
                    (Part::Score(member), payload.clone()),
                    (Part::Expiry, payload),
                ],
                ..KeyChange::default()
            })),
        };
        let replaces = match (kind, is_delete) {
            (Kind::Latest, _)
            | (Kind::Siblings | Kind::Counter | Kind::Set | Kind::Score, true)
            | (Kind::Set | Kind::Score, false) => visible.clone(),
            (Kind::Siblings, false) if !old_context => visible.clone(),
            (Kind::Siblings | Kind::Counter, false) => BTreeSet::new(),
        };
        let may_expire = !matches!(kind, Kind::Counter | Kind::Score);
        let expires = expires.filter(|_| may_expire && !is_delete);
        let write = Write {
            expires,
            idempotency: (kind == Kind::Counter && !is_delete).then_some(idempotency),
            ..Write::new(name, op)
        };
        // Neither a retry nor another addition with the same idempotency key counts.
        let retry = Write {
            op: WriteOp::Add(if choice == 1 { delta + 1 } else { delta }),
            ..write.clone()
        };
        let retry = Some(retry).filter(|_| write.idempotency.is_some());
        let command = Command::Write {
            clock: Timestamp {
                micros: clock,
                logical: 0,
            },
            rules: rules(kind == Kind::Siblings),
            writes: [write].into_iter().chain(retry).collect(),
        };
        region.index += 1;
        let at = Position {
            term: region.term,
            index: region.index,
        };
        let reply = region
            .machine
            .apply(at, &command, &mut region.store)
            .map_err(|error| error.to_string())?;
        region.machine.save(&mut region.store);
        self.trace(|| format!("{} writes {command:?}: {reply:?}", id.0));
        self.record(id, at, &command)?;
        let Reply::Written(results) = reply else {
            return Err("a write was not answered".to_owned());
        };
        if let Some(Ok(Written {
            timestamp,
            dot: Some(dot),
            ..
        })) = results.first()
        {
            self.history.0.push(Operation {
                key,
                timestamp: *timestamp,
                dot: *dot,
                has_value: !is_delete,
                expires: expires.is_some(),
                adds: if is_delete { 0 } else { delta },
                replaces,
            });
        }
        self.tick(id)
    }

    /// The operations whose effect is visible in a region.
    fn visible(&mut self, id: RegionId, key: u8, kind: Kind) -> SimResult<BTreeSet<usize>> {
        let applied = self.region(id)?.machine.state().coverage.applied.clone();
        let store = &self.region(id)?.store;
        let name = Bytes::from(vec![key]);
        let number = |value: &Bytes| {
            value
                .first_chunk::<8>()
                .and_then(|number| usize::try_from(u64::from_be_bytes(*number)).ok())
        };
        Ok(match kind {
            Kind::Latest | Kind::Siblings => {
                let found =
                    value(KEYSPACE, &name, Wall(0), store).map_err(|error| error.to_string())?;
                found
                    .live
                    .iter()
                    .filter_map(|entry| number(&entry.value))
                    .collect()
            }
            Kind::Counter => {
                let stored = load_record(store, &RecordKey::new(name, Part::Counter))?;
                let Some(Record::Counter(sums)) = stored else {
                    return Ok(BTreeSet::new());
                };
                let covers = |dot: Dot| {
                    sums.iter().any(|sum| {
                        sum.began.origin == dot.origin
                            && (sum.began.number..=sum.last).contains(&dot.number)
                    })
                };
                let own = self
                    .history
                    .0
                    .iter()
                    .enumerate()
                    .filter(|(_, operation)| operation.key == key);
                own.filter(|(_, operation)| covers(operation.dot))
                    .map(|(number, _)| number)
                    .collect()
            }
            Kind::Set | Kind::Score => {
                let stored = load_record(store, &RecordKey::new(name, member_of(kind)))?;
                let Some(Record::Siblings(siblings)) = stored else {
                    return Ok(BTreeSet::new());
                };
                let dots: BTreeSet<Dot> = siblings
                    .versions
                    .iter()
                    .map(|version| version.dot)
                    .collect();
                let own = self
                    .history
                    .0
                    .iter()
                    .enumerate()
                    .filter(|(_, operation)| operation.key == key);
                drop(applied);
                own.filter(|(_, operation)| dots.contains(&operation.dot))
                    .map(|(number, _)| number)
                    .collect()
            }
        })
    }

    /// Ends all faults, lets values expire, and waits until all regions are equal. Then checks them against the
    /// history.
    fn wait_until_equal(&mut self) -> SimResult {
        self.trace(|| "calm".to_owned());
        self.are_faults_over = true;
        self.cuts.clear();
        // Longer than the expiry of a deleted key is kept.
        self.now += 1_800_000_000;
        let mut quiet = 0;
        // Messages are still reordered, and a page that comes too early is sent again only after six rounds.
        for round in 0..1_000 {
            if round == 999 {
                return Err(format!("the regions still differ: {}", self.describe()));
            }
            self.now += 250_000;
            for id in self.ids() {
                self.tick(id)?;
            }
            for _ in 0..10_000 {
                if self.messages.is_empty()
                    && self.regions.iter().all(|region| region.log.is_empty())
                {
                    break;
                }
                self.deliver()?;
                for id in self.ids() {
                    self.commit(id)?;
                }
            }
            quiet = if self.is_equal() { quiet + 1 } else { 0 };
            if quiet == 60 {
                break;
            }
        }
        self.check_history()
    }

    fn ids(&self) -> Vec<RegionId> {
        self.regions.iter().map(|region| region.id).collect()
    }

    fn is_equal(&self) -> bool {
        let first = self.regions.first().map(Region::summary);
        self.regions
            .iter()
            .all(|region| Some(region.summary()) == first)
    }

    fn describe(&self) -> String {
        let regions = self.regions.iter().map(|region| {
            let mut records = Vec::new();
            let all = Span::prefix(&[]);
            // A store in memory is never damaged.
            _ = region
                .store
                .range(ColumnFamily::Records, &all, &mut |name, _| {
                    records.push(format!("{:?}", record_named(&region.store, name)));
                    ControlFlow::Continue(())
                });
            format!(
                "{}: {:?} {:x} {records:?}",
                region.id.0,
                region.machine.state().coverage,
                region.machine.digest().root()
            )
        });
        regions.collect::<Vec<_>>().join("\n  ")
    }

    fn check_history(&mut self) -> SimResult {
        let id = RegionId(1);
        let now = Wall(self.now);
        for (number, kind) in KEYS.into_iter().enumerate() {
            let key = u8::try_from(number).unwrap_or(0);
            let name = Bytes::from(vec![key]);
            let visible = match kind {
                Kind::Set | Kind::Score => {
                    let store = &self.region(id)?.store;
                    let member = part(KEYSPACE, &name, member_of(kind), now, store);
                    if member.map_err(|error| error.to_string())?.is_some() {
                        self.visible(id, key, kind)?
                    } else {
                        BTreeSet::new()
                    }
                }
                Kind::Latest | Kind::Siblings => {
                    let found = value(KEYSPACE, &name, now, &self.region(id)?.store)
                        .map_err(|error| error.to_string())?;
                    let number = |value: &Bytes| {
                        value
                            .first_chunk::<8>()
                            .and_then(|number| usize::try_from(u64::from_be_bytes(*number)).ok())
                    };
                    found
                        .live
                        .iter()
                        .filter_map(|entry| number(&entry.value))
                        .collect()
                }
                Kind::Counter => BTreeSet::new(),
            };
            let sum = counter(KEYSPACE, &name, Part::Counter, &self.region(id)?.store)
                .map_err(|error| error.to_string())?;
            let applied = self.region(id)?.machine.state().coverage.applied.clone();
            self.history
                .check(key, kind, &visible, sum.unwrap_or(0), &applied)?;
        }
        // No garbage may be left, unless a lost majority took some changes with it.
        let is_lost = self.may_lose_majority;
        let mut garbage_left = 0;
        for region in &self.regions {
            garbage_left += usize::from(region.machine.garbage_at().is_some());
        }
        if garbage_left > 0 && !is_lost {
            return Err(format!("garbage is left: {}", self.describe()));
        }
        Ok(())
    }
}

fn record_named(store: &Memory, name: &[u8]) -> Option<(RecordKey, Option<Record>)> {
    let key = RecordKey::of_stored(name)?;
    let record = load_record(store, &key).ok()?;
    Some((key, record))
}

fn load_record(store: &Memory, key: &RecordKey) -> SimResult<Option<Record>> {
    read_record(KEYSPACE, key, store).map_err(|error| error.to_string())
}

impl Region {
    fn summary(&self) -> (u128, &VersionVector) {
        (
            self.machine.digest().root(),
            &self.machine.state().coverage.applied,
        )
    }

    fn on_state(&mut self, now: Moment, effects: &mut Vec<Effect>) {
        let local = Local {
            state: self.machine.state(),
            root: self.machine.digest().root(),
            garbage_at: self.machine.garbage_at(),
        };
        self.replicator.on_state(now, &local, effects);
    }

    fn answer(&self, request: DigestRequest) -> SimResult<DigestResponse> {
        let found = match &request {
            DigestRequest::Children(nodes) => {
                let children = nodes
                    .iter()
                    .map(|node| self.machine.digest().children(*node).unwrap_or_default());
                DigestData::Children(children.collect())
            }
            DigestRequest::Leaves { ranges, after } => {
                let records = leaf_records(PARTITION, 1, ranges, after.as_ref(), 2, &self.store);
                DigestData::Leaves(records.map_err(|error| error.to_string())?)
            }
            DigestRequest::Records(keys) => {
                let read = |key: &RecordKey| Ok((key.clone(), load_record(&self.store, key)?));
                DigestData::Records(keys.iter().map(read).collect::<SimResult<_>>()?)
            }
        };
        Ok(DigestResponse {
            request,
            coverage: self.machine.state().coverage.clone(),
            found,
        })
    }
}
