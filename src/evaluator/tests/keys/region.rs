//! Regions with one replica each, in memory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use sterna_consensus::Position;
use sterna_core::evaluation::{
    Access, CommandBatch, EvalRound, Evaluate as _, Evaluated, Evaluation, EvictionWork, Job,
    KeyAnswer, KeyCount, KeyRequest, RegionRank, RoundOutcome, Statement, Task, TaskOutcome,
    WatchedKey,
};
use sterna_core::node::{Applier, Harm, RecentClaims, SnapshotCursor, StoreOp, snapshot_chunk};
use sterna_core::state::growth::{self, CopyPosition, GrowthData, GrowthRequest, Scan};
use sterna_core::state::{
    Collision, Inbound, Inspection, KeyTime, LateEntries, LiveSize, Records, StagingLimits,
    StagingMode, Sweepable, Turn, audit, feed, feed_with_cursor, inspect,
};
use sterna_core::{
    CLUSTER_VERSION, CLUSTER_VERSION_MIN, ColumnFamily, Command, CursorQuery, Eviction, FeedAnswer,
    FeedCursor, FeedExpiry, FeedPosition, FeedQuery, KeyspaceId, Memory, Order, Origin, PageQuery,
    PartitionId, RecordKey, RegionId, Reply, Rules, StateMachine, Time, Timestamp, Token, Wall,
    Write, WriteOp, codec,
};
use sterna_evaluator::{Evaluator, Sizes, change_record_of, commands_of};
use sterna_wire::change_record::ChangeRecord;
use sterna_wire::resp::encode_all;

use crate::counting::{Cost, Counting};

pub(crate) const REGIONS: [&str; 2] = ["us-east", "eu-west"];
pub(crate) const PARTITION: PartitionId = PartitionId {
    keyspace: KeyspaceId(1),
    index: PartitionId::ONLY,
};
/// That of a keyspace with `partitions = 1`, which keeps its size.
pub(crate) const SIZED: PartitionId = PartitionId {
    index: 0x8001,
    ..PARTITION
};
pub(crate) const RULES: Rules = Rules {
    has_siblings: false,
    siblings_max: 1,
    siblings_bytes_max: 1 << 20,
    conflicts_kept_s: 0,
};

/// A region with one replica.
pub(crate) struct Region {
    partition: PartitionId,
    origin: Origin,
    store: Memory,
    pub(crate) machine: StateMachine,
    pub(crate) evaluator: Evaluator,
    index: u64,
    /// The number of the last round.
    pub(crate) rounds: u64,
    /// What the evaluator sees while the writer lags, and the last round in that.
    lagging: Option<(Memory, u64)>,
    /// What the other region has changed since the last round.
    changed: Option<Vec<RecordKey>>,
    claims: RecentClaims,
    /// How many records the evaluator has read.
    pub(crate) reads: Cell<usize>,
    /// How many records the state machine has read.
    pub(crate) applied_reads: usize,
    /// The encoded size of the last round's writes.
    pub(crate) logged_bytes: usize,
    /// How many writes that was.
    pub(crate) logged_writes: usize,
    /// What the evaluator and the state machine have asked of the store.
    pub(crate) cost: RefCell<Cost>,
    /// The loads that the next round ends.
    pub(crate) cancelled: Vec<Job>,
    /// How command batches are sent.
    pub(crate) form: fn(CommandBatch) -> Task,
    /// The policy of the keyspace. Nothing is evicted.
    pub(crate) eviction: Eviction,
    /// The keyspace's `ordered_lists`.
    pub(crate) has_ordered_lists: bool,
    /// The limit of a statement's change.
    pub(crate) effects_bytes_max: usize,
}

impl Region {
    pub(crate) fn new(name: &str, sizes: Sizes) -> Self {
        Self::of(PARTITION, name, sizes)
    }

    /// Three regions that know each other.
    pub(crate) fn three() -> [Self; 3] {
        let names = [REGIONS[0], REGIONS[1], "ap-south"];
        let all = Command::Incarnations(names.map(|name| (RegionId::of(name), 1)).into());
        names.map(|name| {
            let mut region = Self::new(name, Sizes::DEFAULT);
            region.apply(&all);
            region
        })
    }

    pub(crate) fn of(partition: PartitionId, name: &str, sizes: Sizes) -> Self {
        Self::with_version(partition, name, sizes, CLUSTER_VERSION)
    }

    /// At version 8, which no node runs any more, the region stores old records for a test of their readers.
    pub(crate) fn with_version(
        partition: PartitionId,
        name: &str,
        sizes: Sizes,
        cluster_version: u16,
    ) -> Self {
        let origin = Origin {
            region: RegionId::of(name),
            incarnation: 1,
        };
        let mut region = Self::open(partition, origin, Memory::default(), sizes);
        region.apply(&Command::StartIncarnation { origin });
        let all = REGIONS.map(|name| (RegionId::of(name), 1));
        region.apply(&Command::Incarnations(all.into()));
        region.apply(&Command::Raise { cluster_version });
        region.machine.begin_summaries(&mut region.store);
        region
    }

    fn open(partition: PartitionId, origin: Origin, store: Memory, sizes: Sizes) -> Self {
        let machine = StateMachine::open(partition, 1, &store).unwrap();
        Self {
            partition,
            origin,
            index: machine.state().last_applied.index,
            machine,
            store,
            evaluator: Evaluator::default().with_sizes(sizes),
            rounds: 0,
            lagging: None,
            changed: None,
            claims: RecentClaims::default(),
            reads: Cell::new(0),
            applied_reads: 0,
            logged_bytes: 0,
            logged_writes: 0,
            cost: RefCell::default(),
            cancelled: Vec::new(),
            form: Task::commands,
            eviction: Eviction::Never,
            has_ordered_lists: false,
            effects_bytes_max: sterna_core::evaluation::EFFECTS_BYTES_MAX,
        }
    }

    /// A region with the same data, the usual sizes, and nothing in memory.
    pub(crate) fn copy(&self) -> Self {
        let store = self.store.clone();
        Self {
            has_ordered_lists: self.has_ordered_lists,
            ..Self::open(self.partition, self.origin, store, Sizes::DEFAULT)
        }
    }

    pub(crate) fn records(&self) -> Records<'_> {
        Records::open(self.partition, &self.store).unwrap()
    }

    /// A replica with plain rows, as an earlier release has written them. It has no head rows yet.
    pub(crate) fn replica(&self, sizes: Sizes) -> Self {
        let start = SnapshotCursor::default();
        let (mut items, _) =
            snapshot_chunk(self.partition, 1, start, usize::MAX, &self.records()).unwrap();

        // The rows before the first record say that the sender has heads.
        let first_record = items
            .iter()
            .position(|(space, ..)| *space == ColumnFamily::Records as u8);
        items.drain(..first_record.unwrap_or(0));

        let install = StoreOp::Install(self.partition, items);
        let mut store = Memory::default();
        let (mut applier, _) = Applier::open(1, &[], &store).unwrap();
        applier.stage(vec![install], &mut store).unwrap();
        Self {
            has_ordered_lists: self.has_ordered_lists,
            ..Self::open(self.partition, self.origin, store, sizes)
        }
    }

    /// The child of a growth that has got all keys of this region. Its pages are encoded, as on their way.
    pub(crate) fn grown(&self) -> Self {
        let mut parent = self.copy();
        parent.apply(&Command::Journal {
            epoch: 1,
            after: Some(0),
        });
        let mut child =
            Self::with_version(self.partition, REGIONS[0], Sizes::DEFAULT, CLUSTER_VERSION);

        let mut from = CopyPosition::default();
        while from.scan != Scan::Done {
            let export = GrowthRequest::Export(growth::PageQuery {
                stage: 1,
                from,
                share_bytes: 10_000,
            });
            let answer = growth::answer(self.partition, 1, export, Wall(0), &parent.records());
            let Ok(GrowthData::Page(Some(page))) = answer else {
                panic!("{answer:?}");
            };

            from = page.to.clone();
            let sent = codec::encode(0, &Command::Import(page));
            child.apply(&codec::decode(0, &sent).unwrap());
        }
        child
    }

    /// How many entries of a stream it has noted as late.
    pub(crate) fn late_entries(&self, key: &str) -> usize {
        let late = LateEntries::of(self.partition, key.as_bytes());
        let all = Turn::of(0)..=Turn::MAX;

        let found = late.within(&all, Order::Ascending, usize::MAX, &self.store);
        found.unwrap().len()
    }

    /// What the console shows of a key.
    pub(crate) fn inspect(&self, now: u64, key: &'static str) -> Inspection {
        let time = KeyTime {
            now: Wall(now),
            closed: Wall(0),
        };
        inspect(self.partition, 1, &key.into(), 0, time, &self.records()).unwrap()
    }

    /// Gives this many more records head rows.
    pub(crate) fn convert(&mut self, records: usize) {
        self.machine.convert(records, &mut self.store).unwrap();
    }

    /// Deletes all garbage, as if all regions had everything by this time.
    pub(crate) fn collect(&mut self, now: u64) {
        let collected = self.machine.state().coverage.applied.clone();
        self.apply(&Command::Collect {
            collected,
            at: Timestamp::at(Wall(now)),
        });
        while self.machine.garbage_at().is_some_and(|at| at <= Wall(now)) {
            self.apply(&Command::Sweep);
        }
    }

    /// Reads the whole change feed, in pages of `limit` records. Also returns how many records that has read from the store.
    pub(crate) fn scan(&self, now: u64, limit: usize) -> (Vec<ChangeRecord>, usize) {
        let cost = RefCell::default();
        let store = Counting::new(&self.store, &cost);
        let (mut position, mut lines) = (FeedPosition::START, Vec::new());
        loop {
            let query = FeedQuery {
                position,
                prefix: Bytes::new(),
                limit,
                bytes_max: 1 << 20,
                visits_max: limit,
            };
            let records = &Records::open(self.partition, &store).unwrap();
            let answer = feed(
                self.partition,
                1,
                query,
                FeedExpiry::Key,
                Wall(now),
                records,
            );
            let FeedAnswer::Page(page) = answer.unwrap() else {
                panic!("no page");
            };
            let items = page.items.into_iter();
            lines.extend(items.filter_map(|(key, shown)| change_record_of(&key, shown)));
            if page.is_current {
                return (lines, store.reads.get());
            }
            position = page.next;
        }
    }

    /// Reads a page of the change feed, and adds what that has read from the store to [`Self::reads`].
    pub(crate) fn feed_page(&self, now: u64, query: CursorQuery) -> (FeedAnswer, FeedCursor) {
        let store = Counting::new(&self.store, &self.cost);
        let records = &Records::open(self.partition, &store).unwrap();
        let answer = feed_with_cursor(self.partition, 1, query, Wall(now), records).unwrap();
        self.reads.update(|reads| reads + store.reads.get());
        answer
    }

    /// A new region to which the change feed of this one was written. Its pages are tiny, so that they begin within keys.
    pub(crate) fn restored(&self, now: u64) -> Self {
        let lines = self.scan(now, 3).0.into_iter();
        let commands = lines.flat_map(|line| commands_of(&line, Wall(now)).unwrap());
        let mut restored = Self::new(REGIONS[0], Sizes::DEFAULT);
        restored.finish(now, &pipeline(commands));
        restored
    }

    pub(crate) fn last_change(&self) -> sterna_core::ReplicationBatch {
        let state = self.machine.state();
        let query = PageQuery {
            origin: self.origin,
            after: state.coverage.applied.get(self.origin) - 1,
            bytes_max: usize::MAX,
        };
        state
            .page(self.partition, query, &self.records())
            .unwrap()
            .unwrap()
    }

    /// Takes over another region's copy of a record, or its absence.
    pub(crate) fn repair_record(&mut self, other: &Self, key: RecordKey) -> Reply {
        let state = other.machine.state();
        let mut outgoing = sterna_core::state::Outgoing::of(self.partition);
        outgoing.read(key, &other.records()).unwrap();

        self.apply(&Command::Repair {
            records: outgoing.records,
            sender: state.coverage.clone(),
            rules: RULES,
        })
    }

    /// Merges only the last change of another region.
    pub(crate) fn merge_last_change(&mut self, other: &Self) -> Reply {
        let page = other.last_change();
        self.apply(&receive(page, RULES))
    }

    /// Takes over only the records of another region's last change, as anti-entropy may do at first.
    pub(crate) fn repair_last_change(&mut self, other: &Self) -> Reply {
        let page = other.last_change();
        let reply = self.apply(&Command::Repair {
            records: page.records,
            sender: page.sender,
            rules: RULES,
        });
        self.restart();
        reply
    }

    /// The size that the partition keeps. The audit counts all records again, and compares.
    pub(crate) fn audited_size(&self) -> LiveSize {
        let go_on = &mut |_| ControlFlow::Continue(());
        audit(self.partition, 1, &self.store, go_on).unwrap();
        self.machine.state().live
    }

    /// Deletes the members of cleared collections. Tombstones stay, as while a region is away.
    pub(crate) fn sweep_cleared(&mut self) {
        while self.machine.garbage_at() == Some(Wall(0)) {
            self.apply(&Command::Sweep);
        }
    }

    /// Whether a sweep or a collection would find anything to delete.
    pub(crate) fn has_garbage(&self) -> bool {
        self.machine.garbage_at().is_some()
    }

    pub(crate) fn take_reloads(&mut self) -> u64 {
        self.evaluator.take_reloads(self.partition)
    }

    /// The evaluator forgets everything.
    pub(crate) fn restart(&mut self) {
        (self.changed, self.lagging) = (None, None);
    }

    /// From now on, the evaluator does not find in the store what it has changed.
    pub(crate) fn lag(&mut self) {
        self.lagging = Some((self.store.clone(), self.rounds));
    }

    pub(crate) fn catch_up(&mut self) {
        self.lagging = None;
    }

    pub(crate) fn apply(&mut self, command: &Command) -> Reply {
        self.index += 1;
        let position = Position {
            term: 1,
            index: self.index,
        };
        let store = &mut Counting::new(&mut self.store, &self.cost);
        let applied = self.machine.apply(position, command, store);
        self.machine.save(store);
        self.applied_reads += store.reads.get();
        applied.unwrap()
    }

    /// Evaluates a round as the leader does. With `sweep`, also deletes what has expired.
    pub(crate) fn evaluate(
        &mut self,
        now: u64,
        batches: Vec<CommandBatch>,
        sweep: bool,
    ) -> Evaluation {
        let lagging = self.lagging.as_ref();
        let (store, applied) = lagging.map_or((&self.store, self.rounds), |(it, to)| (it, *to));
        let round = EvalRound {
            region: self.origin.region,
            tasks: batches.iter().cloned().map(self.form).collect(),
            cluster_version: self
                .machine
                .state()
                .cluster_version
                .max(CLUSTER_VERSION_MIN),
            time: KeyTime {
                now: Wall(now),
                closed: Wall(0),
            },
            changed: self.changed.replace(Vec::new()),
            applied,
            merged: Vec::new(),
            unmerged: None,
            cancelled: std::mem::take(&mut self.cancelled),
            earliest_expiry: self
                .machine
                .earliest_expiry()
                .filter(|_| lagging.is_none())
                .unwrap_or_default(),
            sweep: sweep.then(|| Sweepable {
                deadlines: Wall(0)..=Wall(now),
                stable: self.machine.state().coverage.applied.clone(),
            }),
            is_single_region: false,
            rank: RegionRank::of(
                self.origin.region,
                &self.machine.state().coverage,
                [].iter(),
            ),
            has_ordered_lists: self.has_ordered_lists,
            is_space_low: false,
            cache: EvictionWork {
                eviction: self.eviction,
                ..EvictionWork::default()
            },
            key_bytes_max: 100,
            value_bytes_max: 2 << 20,
            effects_bytes_max: self.effects_bytes_max,
        };
        self.rounds += 1;
        let store = Counting::new(store, &self.cost);
        let outcome = self
            .evaluator
            .evaluate(self.partition, self.rounds, round, &store);
        self.reads.update(|reads| reads + store.reads.get());
        let RoundOutcome::Evaluated(mut evaluation) = outcome.unwrap() else {
            assert!(self.lagging.take().is_some(), "postponed without a reason");
            return self.evaluate(now, batches, sweep);
        };
        self.claims
            .add(Time(0), self.partition.keyspace, &evaluation.claimed);
        if !evaluation.writes.is_empty() {
            let clock = Timestamp {
                micros: now,
                logical: 0,
            };
            let mut writes = std::mem::take(&mut evaluation.writes);
            if self.machine.state().cluster_version == 8 {
                writes = writes.into_iter().map(as_of_version_8).collect();
            }

            self.logged_bytes = codec::size(&writes);
            self.logged_writes = writes.len();
            self.apply(&Command::Write {
                clock,
                rules: RULES,
                writes,
            });
        }
        evaluation
    }

    /// Evaluates a command batch once. Returns how many statements were done, and their replies when they hold, unless it is deferred.
    pub(crate) fn attempt(&mut self, now: u64, batch: &CommandBatch) -> Option<(usize, Bytes)> {
        let outcome = match self.evaluate(now, vec![batch.clone()], false).results.pop() {
            Some(Evaluated::Done(outcome)) => outcome,
            Some(Evaluated::Removing(outcome)) => {
                while self.evaluate(now, Vec::new(), false).jobs.has_removal() {
                    self.catch_up();
                }
                outcome
            }
            Some(Evaluated::Deferred(_)) => return None,
            other => panic!("{batch:?}: {other:?}"),
        };
        let TaskOutcome::Replies(replies) = outcome else {
            panic!("{outcome:?}");
        };
        Some((replies.len(), encode_all(&replies, 2)))
    }

    /// Returns the replies to all statements of a command batch.
    pub(crate) fn finish(&mut self, now: u64, batch: &CommandBatch) -> Bytes {
        let (mut done, mut all) = (0, Vec::new());
        for _ in 0..1_000 {
            let mut rest = batch_of(batch.statements[done..].iter().cloned());
            rest.protocol = batch.protocol;
            let Some((statements, replies)) = self.attempt(now, &rest) else {
                while self.evaluate(now, Vec::new(), false).jobs.has_load() {}
                continue;
            };
            done += statements;
            all.extend(replies);
            if done == batch.statements.len() {
                return all.into();
            }
        }
        panic!("{batch:?} is deferred again and again");
    }

    /// Watches a key of database 0.
    pub(crate) fn watch(&mut self, now: u64, key: &str) -> WatchedKey {
        let replies = self.finish(now, &batch(0, &format!("WATCH {key}")));
        watched_key(key, replies)
    }

    /// Compares the counts of `INFO keyspace` with the keys that a listing finds.
    pub(crate) fn check_counts(&mut self, now: u64) {
        let form = std::mem::replace(&mut self.form, |_| Task::Key(KeyRequest::Count(Token(0))));
        let counted = loop {
            let result = self.evaluate(now, vec![batch_of([])], false).results.pop();
            if let Some(Evaluated::Done(TaskOutcome::Key(answer, _))) = result {
                break *answer;
            }
        };
        self.form = form;
        let (mut copy, mut listed) = (self.copy(), BTreeMap::<u8, KeyCount>::new());
        for key in copy
            .run(now, "KEYS *")
            .replace("(empty array)", "")
            .split_whitespace()
        {
            let count = listed.entry(0).or_default();
            count.keys += 1;
            count.expiring += u64::from(copy.run(now, &format!("PTTL {key}")) != "-1");
        }
        assert_eq!(counted, KeyAnswer::Counted(listed, None));
    }

    /// The reply to a command as the manual has it.
    pub(crate) fn run(&mut self, now: u64, command: &str) -> String {
        shown(command, &self.finish(now, &batch(0, command)))
    }

    /// Takes over what another region has changed.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.merge_and_count(other);
    }

    pub(crate) fn merge_and_count(&mut self, other: &Self) -> Vec<Harm> {
        let applied = |region: &Self| region.machine.state().coverage.applied.get(other.origin);

        let mut collisions = self.merge_next_batch(other);
        while applied(self) < applied(other) {
            collisions.extend(self.merge_next_batch(other));
        }

        let harm_of = |it| self.claims.harm_of(self.partition.keyspace, it);
        collisions.iter().filter_map(harm_of).collect()
    }

    /// All changes of another region that this one lacks, as far as they fit into a batch.
    pub(crate) fn next_batch(&self, other: &Self) -> sterna_core::ReplicationBatch {
        let query = PageQuery {
            origin: other.origin,
            after: self.machine.state().coverage.applied.get(other.origin),
            bytes_max: usize::MAX,
        };
        let page = other
            .machine
            .state()
            .page(self.partition, query, &other.records());
        page.unwrap().unwrap()
    }

    fn merge_next_batch(&mut self, other: &Self) -> Vec<Collision> {
        let page = self.next_batch(other);
        let merged = self.apply(&receive(page, RULES));
        if merged == Reply::Done {
            // The batch had nothing new.
            self.catch_up();
            return Vec::new();
        }

        let Reply::Merged {
            changed,
            collisions,
            ..
        } = merged
        else {
            panic!("{merged:?}");
        };
        self.catch_up();
        if let Some(known) = &mut self.changed {
            known.extend(changed);
        }
        collisions
    }
}

/// The command that merges a batch of another region at once.
pub(crate) fn receive(batch: sterna_core::ReplicationBatch, rules: Rules) -> Command {
    Command::Receive {
        inbound: Inbound::Changes(batch, Vec::new()),
        rules,
        limits: StagingLimits {
            mode: StagingMode::default(),
            step_bytes: u64::MAX,
            outline_bytes_min: usize::MAX,
        },
    }
}

/// The write that a leader of cluster version 8 would have logged. It stores a deadline as a single record instead of siblings.
fn as_of_version_8(write: Write) -> Write {
    let WriteOp::CausalUpdate(mut update, life) = write.op else {
        return write;
    };

    let trimmed = std::mem::take(&mut update.trimmed);
    let op = WriteOp::LifecycleUpdate(update, life, trimmed);
    Write { op, ..write }
}

pub(crate) fn words(command: &str) -> Vec<Bytes> {
    let words = command.split(' ');
    words.map(|word| Bytes::from(word.to_owned())).collect()
}

pub(crate) fn batch(database: u8, command: &str) -> CommandBatch {
    let statement = Statement {
        database,
        watched: None,
        commands: vec![words(command)],
    };
    batch_of([statement])
}

pub(crate) fn batch_of(statements: impl IntoIterator<Item = Statement>) -> CommandBatch {
    CommandBatch {
        protocol: 2,
        access: Access::default(),
        may_wait: false,
        statements: statements.into_iter().collect(),
    }
}

/// Commands, of which each is a statement.
pub(crate) fn pipeline(commands: impl IntoIterator<Item = Vec<Bytes>>) -> CommandBatch {
    batch_of(commands.into_iter().map(|command| Statement {
        database: 0,
        watched: None,
        commands: vec![command],
    }))
}

pub(crate) fn transaction(watched: Vec<WatchedKey>, commands: Vec<Vec<Bytes>>) -> CommandBatch {
    batch_of([Statement {
        database: 0,
        watched: Some(watched),
        commands,
    }])
}

/// Reads the reply to `WATCH` with one key of database 0.
pub(crate) fn watched_key(key: &str, mut reply: Bytes) -> WatchedKey {
    let Some(sterna_evaluator::Reply::Array(versions)) = sterna_wire::resp::decode(&mut reply)
    else {
        panic!("WATCH has failed");
    };
    WatchedKey::from_reply(0, key.as_bytes(), &versions[0]).unwrap()
}

/// A reply as the manual has it.
pub(crate) fn shown(command: &str, reply: &[u8]) -> String {
    let text = String::from_utf8_lossy(reply);
    match text.trim_end() {
        "$-1" | "*-1" => return "(nil)".to_owned(),
        "*0" => return "(empty array)".to_owned(),
        _ => {}
    }
    let lines = text
        .lines()
        .map(|line| if line == "$-1" { "(nil)" } else { line });
    let lines = lines.filter(|line| !line.starts_with(['*', '$']));
    let mut words: Vec<&str> = lines
        .map(|line| line.trim_start_matches([':', '+']))
        .collect();
    if command.starts_with("SMEMBERS") {
        words.sort_unstable();
    }
    words.join(" ")
}

/// Two regions, and the time in microseconds.
pub(crate) struct Regions {
    pub(crate) a: Region,
    pub(crate) b: Region,
    pub(crate) now: u64,
}

impl Regions {
    pub(crate) fn new(sizes: Sizes) -> Self {
        Self::of(PARTITION, sizes)
    }

    pub(crate) fn of(partition: PartitionId, sizes: Sizes) -> Self {
        Self {
            a: Region::of(partition, REGIONS[0], sizes),
            b: Region::of(partition, REGIONS[1], sizes),
            now: 1_000_000_000_000,
        }
    }

    pub(crate) fn with_version(cluster_version: u16) -> Self {
        let region = |name| Region::with_version(PARTITION, name, Sizes::DEFAULT, cluster_version);
        let [a, b] = REGIONS.map(region);
        Self {
            a,
            b,
            ..Self::new(Sizes::DEFAULT)
        }
    }

    /// Like [`Self::exchange`], for regions that store different versions below a clear until they have swept them.
    pub(crate) fn settle(&mut self) {
        self.a.merge(&self.b);
        self.b.merge(&self.a);

        self.a.sweep_cleared();
        self.b.sweep_cleared();
        self.exchange();
    }

    pub(crate) fn exchange(&mut self) {
        self.a.merge(&self.b);
        self.b.merge(&self.a);
        // A merge may raise a floor.
        self.a.merge(&self.b);
        assert_eq!(self.a.machine.digest(), self.b.machine.digest());
    }
}
