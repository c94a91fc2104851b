//! The simulated regions and the links between them. A region is a single state machine.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use fastrand::Rng;
use sterna_consensus::Position;
use sterna_core::deletion_log::is_flushes_key;
use sterna_core::node::{Query, QueryAnswer, answer, encode};
use sterna_core::replicate::{
    Effect, LinkLoad, LinkState, LocalState, RegionMessage, ReplicationContext, Replicator,
    Settings, Status, StreamQuery,
};
use sterna_core::state::{HEAD_BYTES_MAX, Records, expired_values, read_record};
use sterna_core::{
    CLUSTER_VERSION_MIN, ColumnFamily, Command, Dot, Duration, Element, KeyspaceId, Memory, Origin,
    PartitionId, Read, Record, RecordKey, RegionId, Reply, Rules, Span, StateMachine, Time,
    Timestamp, Version, VersionVector, Wall,
};

/// `Err` says why a run failed.
pub(crate) type SimResult<T = ()> = Result<T, String>;

pub(crate) const KEYSPACE: KeyspaceId = KeyspaceId(1);
/// The start of simulated time, in microseconds.
pub(crate) const BEGIN: u64 = 1_000_000_000;

/// What is printed while a seed runs.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Output {
    Nothing,
    Events,
    /// The log of the first region.
    Log,
}

/// One region.
pub(crate) struct Region {
    pub(crate) id: RegionId,
    partition: PartitionId,
    pub(crate) store: Memory,
    pub(crate) machine: StateMachine,
    pub(crate) replicator: Replicator,
    term: u64,
    /// Proposed commands that are not committed yet.
    pub(crate) log: VecDeque<Command>,
    /// The error of its clock, in microseconds.
    pub(crate) skew: i64,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Network {
    pub(crate) rng: Rng,
    pub(crate) now: u64,
    pub(crate) regions: Vec<Region>,
    pub(crate) messages: Vec<(RegionId, RegionId, RegionMessage)>,
    pub(crate) cuts: BTreeSet<(RegionId, RegionId)>,
    /// Whether messages are lost and repeated.
    pub(crate) is_lossy: bool,
    /// If not, streams and scans must bring everything. Anti-entropy would otherwise hide what they miss.
    pub(crate) may_need_repairs: bool,
    /// Whether the keyspace has the option `causal`.
    pub(crate) is_causal: bool,
    settings: Settings,
    output: Output,
}

/// Small limits, so that logs are trimmed and pages are full.
pub(crate) fn settings(rng: &Rng) -> Settings {
    // Above the limit of staging, records arrive early and in any order. The rules of merging must hold then, too.
    let mut rng = rng.clone();
    let staged_bytes_max = rng.choice([0, 2_000, u64::MAX]);
    // With the first limit, most transactions travel in parts.
    let entry_bytes_max = rng.choice([150, 1_000, 1 << 20]).unwrap_or(0);
    // With the first two, most backlogs are revealed by key.
    let reveal_step_bytes = rng.choice([1, 1_000, 1 << 20]).unwrap_or(0);

    Settings {
        log_bytes_max: 600,
        log_reserve_bytes: 0,
        outline_bytes_min: 0,
        page_bytes_max: 60,
        entry_bytes_max,
        staged_bytes_max,
        reveal_step_bytes,
        pages_in_flight_max: 3,
        compare_every: Duration::from_secs(3),
        backlog_min: 2,
        ..Settings::default()
    }
}

pub(crate) fn rules(key_has_siblings: bool) -> Rules {
    Rules {
        has_siblings: key_has_siblings,
        siblings_max: 1_000,
        siblings_bytes_max: 1 << 20,
        conflicts_kept_s: 0,
    }
}

impl Network {
    /// Regions without data, whose ids begin with 1.
    pub(crate) fn new(
        rng: Rng,
        partition: PartitionId,
        count: u32,
        settings: Settings,
        output: Output,
    ) -> SimResult<Self> {
        let mut network = Self {
            rng,
            now: BEGIN,
            regions: Vec::new(),
            messages: Vec::new(),
            cuts: BTreeSet::new(),
            is_lossy: true,
            may_need_repairs: true,
            is_causal: false,
            settings,
            output,
        };
        for id in (1..=count).map(RegionId) {
            let store = Memory::default();
            let origin = Origin {
                region: id,
                incarnation: 1,
            };
            network.regions.push(Region {
                id,
                partition,
                machine: StateMachine::open(partition, 1, &store).map_err(text)?,
                store,
                replicator: network.replicator(id, count, 1),
                term: 1,
                log: VecDeque::from([Command::StartIncarnation { origin }]),
                skew: 0,
            });
        }
        Ok(network)
    }

    fn replicator(&self, id: RegionId, count: u32, term: u64) -> Replicator {
        let others = (1..=count).map(RegionId).filter(|other| *other != id);
        let settings = self.settings.clone();
        Replicator::new(Time(self.now), id, term, others, rules(false), settings)
    }

    pub(crate) fn trace(&self, what: impl FnOnce() -> String) {
        if self.output == Output::Events {
            println!("{:9} {}", self.now - BEGIN, what());
        }
    }

    /// Prints a log entry that the first region has applied, and the digest after it.
    fn record(&mut self, id: RegionId, at: Position, command: &Command) -> SimResult {
        if self.output == Output::Log && id == RegionId(1) {
            let root = self.region(id)?.machine.digest().root();
            print!("{} {} {root:032x} ", at.term, at.index);
            encode(command).iter().for_each(|byte| print!("{byte:02x}"));
            println!();
        }
        Ok(())
    }

    pub(crate) fn region(&mut self, id: RegionId) -> SimResult<&mut Region> {
        self.regions
            .iter_mut()
            .find(|region| region.id == id)
            .ok_or_else(|| "no such region".to_owned())
    }

    pub(crate) fn ids(&self) -> Vec<RegionId> {
        self.regions.iter().map(|region| region.id).collect()
    }

    fn count(&self) -> u32 {
        u32::try_from(self.regions.len()).unwrap_or(1)
    }

    pub(crate) fn any_region(&mut self) -> RegionId {
        RegionId(self.rng.u32(1..=self.count()))
    }

    /// Elects a new leader, which knows nothing of other regions. The log must be empty.
    pub(crate) fn elect(&mut self, id: RegionId) -> SimResult {
        let (term, count) = (self.region(id)?.term + 1, self.count());
        let replicator = self.replicator(id, count, term);
        let region = self.region(id)?;
        (region.term, region.replicator) = (term, replicator);
        // It begins with an empty entry.
        region.machine.skip(region.next_position());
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
    pub(crate) fn recover(&mut self, id: RegionId, store: Memory) -> SimResult {
        let (term, count) = (self.region(id)?.term + 1, self.count());
        let replicator = self.replicator(id, count, term);
        let region = self.region(id)?;
        let before = region.machine.state().origin;
        let origin = Origin {
            region: id,
            incarnation: before.map_or(1, |origin| origin.incarnation + 1),
        };
        region.machine = StateMachine::open(region.partition, 1, &store).map_err(text)?;
        (region.store, region.term, region.replicator) = (store, term, replicator);
        region.log = VecDeque::from([Command::StartIncarnation { origin }]);
        self.messages.retain(|(_, to, _)| *to != id);
        self.trace(|| format!("{} is recovered from an old state", id.0));
        self.commit(id).map(drop)
    }

    /// What the clock of a region shows.
    pub(crate) fn clock(&mut self, id: RegionId) -> SimResult<Timestamp> {
        Ok(Timestamp {
            micros: self.now.saturating_add_signed(self.region(id)?.skew),
            logical: 0,
        })
    }

    /// Commits and applies the next command of a region, if it has one.
    pub(crate) fn commit(&mut self, id: RegionId) -> SimResult<Option<Reply>> {
        let region = self.region(id)?;
        let Some(command) = region.log.pop_front() else {
            return Ok(None);
        };
        let at = region.next_position();
        // Each region has another layout of rows.
        region
            .machine
            .limit_heads(HEAD_BYTES_MAX >> (3 * (id.0 - 1)));
        region.machine.convert(1, &mut region.store).map_err(text)?;
        let before = region.lasting_writes(&command)?;
        let reply = region.machine.apply(at, &command, &mut region.store);
        let reply = reply.map_err(text)?;
        region.machine.save(&mut region.store);
        region.machine.state().check_staging()?;
        region.replicator.on_reply(&reply);
        let has_repaired = region.lasting_writes(&command)? != before;
        self.trace(|| format!("{} applies {command:?}: {reply:?}", id.0));
        if has_repaired && !self.may_need_repairs {
            return Err(format!(
                "{} had the changes, but not their records: {command:?}",
                id.0
            ));
        }
        self.record(id, at, &command)?;

        if self.region(id)?.is_old() {
            self.send_retired_statuses(id)?;
        } else {
            self.tick(id)?;
        }
        Ok(Some(reply))
    }

    /// Does what the previous release does until a partition has risen. The receivers must ignore it, however late it comes.
    fn send_retired_statuses(&mut self, id: RegionId) -> SimResult {
        let sent_at = self.time_at(id)?.median;
        let local = self.region(id)?.local();
        let status = Status {
            coverage: local.state.coverage.clone(),
            closed_timestamp: local.state.closed_timestamp,
            root: local.root,
            wants: Vec::new(),
            sent_at,
        };

        let others = self.ids().into_iter().filter(|to| *to != id);
        let sends = others.map(|to| Effect::Send(to, RegionMessage::Status(status.clone())));
        self.run_effects(id, sends.collect())
    }

    fn time_at(&mut self, id: RegionId) -> SimResult<ReplicationContext> {
        let clock = self.clock(id)?;
        Ok(ReplicationContext {
            time: Time(self.now),
            wall: Wall(clock.micros),
            median: Wall(clock.micros),
            clock,
        })
    }

    pub(crate) fn tick(&mut self, id: RegionId) -> SimResult {
        if self.region(id)?.is_old() {
            return Ok(());
        }

        let now = self.time_at(id)?;
        let mut effects = Vec::new();
        self.region(id)?.on_state(now, &mut effects);
        self.carry_out(id, effects)
    }

    /// Carries out effects, and then lets the links pull what they can.
    fn carry_out(&mut self, id: RegionId, effects: Vec<Effect>) -> SimResult {
        self.run_effects(id, effects)?;

        let now = Time(self.now);
        for to in self.ids() {
            while let Some(effects) = self.region(id)?.pull(now, to)? {
                self.run_effects(id, effects)?;
            }
        }
        Ok(())
    }

    fn run_effects(&mut self, id: RegionId, effects: Vec<Effect>) -> SimResult {
        let now = self.time_at(id)?;
        let mut todo = VecDeque::from(effects);
        while let Some(effect) = todo.pop_front() {
            let mut more = Vec::new();
            match effect {
                Effect::Send(to, message) => {
                    if !self.cuts.contains(&(id, to)) && (!self.is_lossy || self.rng.u8(0..16) > 0)
                    {
                        self.messages.push((id, to, message));
                    }
                }
                Effect::Propose(command) => self.region(id)?.log.push_back(command),
                Effect::Pin(to) => more = self.region(id)?.read(now.time, to, StreamQuery::Pin)?,
                Effect::GivenUp(_) => {}
                Effect::ReadExpired(query) => {
                    let Region {
                        partition,
                        machine,
                        store,
                        replicator,
                        ..
                    } = self.region(id)?;
                    let page = expired_values(*partition, query, &records(*partition, store)?)
                        .map_err(text)?;
                    replicator.on_expired(now.time, page, machine.state(), &mut more);
                }
            }
            todo.extend(more);
        }
        Ok(())
    }

    /// Delivers a message, not always the oldest.
    pub(crate) fn deliver(&mut self) -> SimResult {
        if self.messages.is_empty() {
            return Ok(());
        }
        let index = if self.rng.bool() {
            0
        } else {
            self.rng.usize(0..self.messages.len())
        };
        let is_repeated = self.is_lossy && self.rng.u8(0..16) == 0;
        let (from, to, message) = if is_repeated {
            self.messages.get(index).cloned().ok_or("no message")?
        } else {
            self.messages.remove(index)
        };
        self.receive(from, to, message)
    }

    /// Delivers the oldest message.
    pub(crate) fn deliver_oldest(&mut self) -> SimResult {
        if self.messages.is_empty() {
            return Ok(());
        }
        let (from, to, message) = self.messages.remove(0);
        self.receive(from, to, message)
    }

    fn receive(&mut self, from: RegionId, to: RegionId, message: RegionMessage) -> SimResult {
        if self.region(to)?.is_old() {
            return Ok(());
        }

        self.trace(|| format!("{} -> {}: {message:?}", from.0, to.0));
        let now = self.time_at(to)?;
        let mut effects = Vec::new();
        let is_causal = self.is_causal;
        let Region {
            machine,
            replicator,
            ..
        } = self.region(to)?;
        replicator.set_causal(is_causal);
        replicator.on_message(now, from, message, machine.state(), &mut effects);
        self.carry_out(to, effects)
    }

    pub(crate) fn is_equal(&self) -> bool {
        let first = self.regions.first().map(Region::summary);
        self.regions.iter().all(|region| {
            Some(region.summary()) == first && !region.machine.state().cache.is_emptying()
        })
    }

    pub(crate) fn describe(&self) -> String {
        let regions = self.regions.iter().map(|region| {
            let records = region.records();
            format!(
                "{}: {:?} {:x} {records:?}",
                region.id.0,
                region.machine.state().coverage,
                region.machine.digest().root()
            )
        });
        regions.collect::<Vec<_>>().join("\n  ")
    }
}

/// An error as the reason why a run failed.
pub(crate) fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// The records in the rows of a store.
pub(crate) fn records(partition: PartitionId, rows: &Memory) -> SimResult<Records<'_>> {
    Records::open(partition, rows).map_err(text)
}

fn record_named(store: &impl Read, name: &[u8]) -> Option<(RecordKey, Option<Record>)> {
    let key = RecordKey::of_stored(name)?;
    let record = load_record(store, &key).ok()?;
    Some((key, record))
}

pub(crate) fn load_record(store: &impl Read, key: &RecordKey) -> SimResult<Option<Record>> {
    read_record(KEYSPACE, key, store).map_err(text)
}

fn local(machine: &StateMachine) -> LocalState<'_> {
    LocalState {
        state: machine.state(),
        root: machine.digest().root(),
        garbage_at: machine.garbage_at(),
        earliest_expiry: machine.earliest_expiry(),
        sweeps: machine.sweep_progress(),
        written_bytes: machine.written_bytes(),
    }
}

impl Region {
    /// Whether its partition has yet to rise to a cluster version at which nodes run. Until then, it only applies old entries.
    pub(crate) fn is_old(&self) -> bool {
        self.machine.state().cluster_version < CLUSTER_VERSION_MIN
    }

    fn records(&self) -> Vec<(RecordKey, Option<Record>)> {
        let mut found = Vec::new();
        let read = Records::open(self.partition, &self.store).and_then(|store| {
            store.range(ColumnFamily::Records, &Span::prefix(&[]), &mut |name, _| {
                found.extend(record_named(&store, name));
                ControlFlow::Continue(())
            })
        });
        assert_eq!(read, Ok(()), "a store in memory is never damaged");
        found
    }

    /// Whether each key that has records has one from a change that has arrived only in part. No collection covers such a change.
    /// The logs of flushes do not count: they are no keys of clients, name none, and have a fixed size.
    pub(crate) fn has_only_lost_changes(&self) -> bool {
        let (applied, records) = (&self.machine.state().coverage.applied, self.records());
        let is_lost = |record: &Record| {
            // A clear also names the changes that had arrived ahead of their turn.
            let removes_lost = matches!(record, Record::Clear(it) if it.all.ahead.iter().any(|dot| !applied.covers(*dot)));
            removes_lost || !record.is_within(applied)
        };

        let keys = records.chunk_by(|one, next| one.0.key == next.0.key);
        keys.filter(|records| !records.iter().all(|(name, _)| is_flushes_key(&name.key)))
            .all(|records| records.iter().flat_map(|(_, it)| it).any(is_lost))
    }

    /// The writes in the records of a repair that brings no new change. Writes that expire are left out: each region removes them by itself.
    fn lasting_writes(&self, command: &Command) -> SimResult<Vec<Dot>> {
        let Command::Repair {
            records: repaired,
            sender,
            ..
        } = command
        else {
            return Ok(Vec::new());
        };
        let applied = &self.machine.state().coverage.applied;
        let mut theirs = repaired.iter().flat_map(|(_, record)| record);
        if !applied.includes(&sender.applied) || !theirs.all(|it| it.is_within(applied)) {
            return Ok(Vec::new());
        }

        let lasting = |it: &Version| it.is_live(Wall(u64::MAX)).then_some(it.dot);
        let mut writes = Vec::new();
        for (key, _) in repaired
            .iter()
            .filter(|(key, _)| key.element != Element::Expiry)
        {
            match load_record(&records(self.partition, &self.store)?, key)? {
                Some(Record::Latest(version)) => writes.extend(lasting(&version)),
                Some(Record::Siblings(it)) => writes.extend(it.versions.iter().filter_map(lasting)),
                Some(Record::Counter(sums)) => {
                    let counted = sums.iter().filter(|sum| !sum.is_reset());
                    writes.extend(counted.map(|sum| Dot {
                        number: sum.last,
                        ..sum.began
                    }));
                }
                Some(Record::Clear(_) | Record::Conflict(_) | Record::Expired(_)) | None => {}
            }
        }
        Ok(writes)
    }

    fn next_position(&self) -> Position {
        Position {
            term: self.term,
            index: self.machine.state().last_applied.index + 1,
        }
    }

    fn summary(&self) -> (u128, &VersionVector) {
        (
            self.machine.digest().root(),
            &self.machine.state().coverage.applied,
        )
    }

    pub(crate) fn local(&self) -> LocalState<'_> {
        local(&self.machine)
    }

    fn on_state(&mut self, now: ReplicationContext, effects: &mut Vec<Effect>) {
        // The links change every few seconds, so that scans switch their sources, and detours come and go.
        self.replicator.on_links(|to| {
            let mut rng =
                Rng::with_seed(now.time.0 >> 22 ^ u64::from(self.id.0 << 24 | to.0 << 16));
            let loads = [LinkLoad::Spare, LinkLoad::Full(rng.u64(..100))];
            LinkState {
                round_trip: Some(Duration::from_millis(rng.u64(..300))),
                load: rng.choice(loads).unwrap_or_default(),
                inbound_cap: None,
                is_outline_memory_full: rng.u8(..8) == 0,
            }
        });
        self.replicator
            .on_state(now, &local(&self.machine), effects);
    }

    /// Reads the next message for a region, if there is one.
    fn pull(&mut self, now: Time, to: RegionId) -> SimResult<Option<Vec<Effect>>> {
        let Some(query) = self
            .replicator
            .pull(now, to, usize::MAX, self.machine.state())
        else {
            return Ok(None);
        };
        self.read(now, to, query).map(Some)
    }

    fn read(&mut self, now: Time, to: RegionId, query: StreamQuery) -> SimResult<Vec<Effect>> {
        let found = answer(self.partition, 1, Query::Stream(query), &self.store);
        let QueryAnswer::Stream(read) = found else {
            return Err(format!("{found:?}"));
        };

        let mut effects = Vec::new();
        self.replicator.on_read(now, to, read, &mut effects);
        Ok(effects)
    }
}
