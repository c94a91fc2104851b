//! Tests of work that follows the size of the data. Most use a store at a small scale, and all count bytes or steps.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use sterna_consensus::{Entry, Payload};
use sterna_core::evaluation::{Awaited, Evaluated, RoundOutcome};
use sterna_core::node::{Applier, Input, Query, StoreOp, SyncId, encode};
use sterna_core::state::{AuditCursor, audit_step, summarised_record};
use sterna_core::{
    CLUSTER_VERSION, ColumnFamily, Command, KeyspaceId, Memory, Operation, PartitionId, Read,
    ReadWhat, Rules, Span, Store as _, Timestamp, Wall, Write, WriteOp,
};
use tempfile::TempDir;
use tokio::sync::mpsc::Receiver;

use super::tests::{append_entry, options, seeded_rng, start, wait_until};
use super::thread_tests::{ORIGIN, increment_round};
use crate::CacheSize;
use crate::database::{Engine, Tables, UNUSED_NAME, marker};
use crate::disk::{Tail, file};
use crate::lsm::{self, Compaction, Compactor, FullCompaction, LAST_LEVEL, TreePurge};
use crate::open::{StoreOptions, WhenDamaged};
use crate::workers::{Store, unlisted_table_bytes};

pub(super) const SCALE: u64 = 2_048;
pub(super) const TABLE_BYTES: u64 = (64 << 20) / SCALE;
/// Blocks keep their size at a small scale. With shorter names, one block of tombstones would span many tables.
const NAME_BYTES: usize = 80;
const VALUE_BYTES: usize = 920;
pub(super) const FIRST: PartitionId = PartitionId {
    keyspace: KeyspaceId(7),
    index: PartitionId::ONLY,
};
pub(super) const SECOND: PartitionId = PartitionId {
    keyspace: KeyspaceId(9),
    ..FIRST
};

/// Counts the lookups of records in tables, and can hold them up.
#[derive(Default)]
pub(super) struct Disk {
    reads: AtomicU64,
    gate: RwLock<()>,
}

impl Disk {
    pub(super) fn read(&self) {
        self.reads.fetch_add(1, Relaxed);
        drop(self.gate.read());
    }
}

/// An engine without threads, beside what it should have.
pub(super) struct Model {
    pub(super) engine: Engine,
    rows: BTreeMap<Vec<u8>, Bytes>,
    rng: fastrand::Rng,
    directory: TempDir,
}

impl Model {
    pub(super) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self {
            engine: Engine::open(directory.path(), CacheSize::DEFAULT.scaled_down(SCALE)).unwrap(),
            rows: BTreeMap::new(),
            rng: seeded_rng(),
            directory,
        }
    }

    fn reopened(self) -> Self {
        drop(self.engine);
        let engine =
            Engine::open(self.directory.path(), CacheSize::DEFAULT.scaled_down(SCALE)).unwrap();
        Self { engine, ..self }
    }

    pub(super) fn records(&self) -> Arc<Compactor> {
        Arc::clone(&self.engine.tables().compactors[0])
    }

    /// Writes or deletes keys in a random order, and does the compactions that become due.
    fn write(&mut self, keys: impl Iterator<Item = u32>, is_deletion: bool) {
        let mut names: Vec<_> = keys.map(name_of).collect();
        self.rng.shuffle(&mut names);

        for names in names.chunks(if is_deletion { 500 } else { 50 }) {
            self.flush(names, is_deletion);
            for compactor in self.engine.tables().compactors {
                compactor.compact_due(usize::MAX).unwrap();
            }
        }
    }

    /// Writes or deletes keys with one flush.
    pub(super) fn write_once(&mut self, keys: Range<u32>, is_deletion: bool) {
        self.flush(&Vec::from_iter(keys.map(name_of)), is_deletion);
    }

    fn flush(&mut self, names: &[[u8; NAME_BYTES]], is_deletion: bool) {
        let mut changes = vec![(ColumnFamily::Meta, ("state".into(), Some("".into())))];
        for name in names {
            let value = (!is_deletion).then(|| random_value(&mut self.rng, VALUE_BYTES));
            changes.push((
                ColumnFamily::Records,
                (name.into(), value.as_deref().map(Into::into)),
            ));
            match value {
                Some(value) => self.rows.insert(name.to_vec(), value),
                None => self.rows.remove(&name[..]),
            };
        }

        self.engine.commit(changes, Tail::default()).unwrap();
        self.engine.flush().unwrap();
    }

    /// Compacts the records fully, with room for so many tables. Returns the size of the tables in percent of the rows.
    fn compact_fully(&self, room_tables: u64) -> u64 {
        let compactor = self.records();
        let may_write = |bytes| {
            self.dispose();
            bytes <= room_tables * TABLE_BYTES
        };

        let compaction = FullCompaction {
            compactor: &compactor,
            may_write: &may_write,
        };
        compaction
            .run(compactor.tree.shape().all_bytes() / 16)
            .unwrap();

        self.dispose();
        let bytes = compactor.tree.shape().all_bytes() + unlisted_table_bytes(&compactor);
        100 * bytes / (self.rows.len() * (NAME_BYTES + VALUE_BYTES)) as u64
    }

    /// Deletes the compacted tables that no snapshot has.
    fn dispose(&self) {
        self.engine.refresh().unwrap();
        let disposal = self.engine.tables().disposal;
        disposal.queue.receiver.drain().for_each(drop);
    }

    #[track_caller]
    fn check(&self) {
        self.engine.refresh().unwrap();
        let snapshot = self.engine.snapshot();
        assert!(records_of(&snapshot) == self.rows);

        for name in (0..7_000).map(name_of) {
            let found = snapshot.get(ColumnFamily::Records, &name).unwrap();
            assert!(found.as_ref() == self.rows.get(&name[..]), "{name:?}");
        }
    }
}

fn name_of(key: u32) -> [u8; NAME_BYTES] {
    let mut name = [0; NAME_BYTES];
    fastrand::Rng::with_seed(key.into()).fill(&mut name);
    name
}

pub(super) fn random_value(rng: &mut fastrand::Rng, bytes: usize) -> Bytes {
    let mut value = vec![0; bytes];
    rng.fill(&mut value);
    value.into()
}

fn records_of(store: &impl Read) -> BTreeMap<Vec<u8>, Bytes> {
    let mut found = BTreeMap::new();
    let mut visit = |name: &[u8], value: &Bytes| {
        found.insert(name.to_vec(), value.clone());
        ControlFlow::Continue(())
    };
    store
        .range(ColumnFamily::Records, &Span::prefix(&[]), &mut visit)
        .unwrap();

    found.remove(lsm::MARKER_NAME);
    found
}

#[test]
fn deleted_space_returns_without_room_for_a_copy() {
    // These have the shapes of 4 and 12 GB.
    for keys in [2_000, 6_000] {
        let mut model = Model::new();
        model.write(0..keys, false);
        assert!(model.records().tree.shape().first_level() < LAST_LEVEL);

        model.write((0..keys).step_by(2), true);
        let percent = model.compact_fully(28);
        println!("{keys} keys: {percent} %");
        assert!(percent < 135);
        model.check();

        // Now only tombstones lie above the last level, and each of their tables spans all of it.
        model.write((1..keys).step_by(4), true);
        let percent = model.compact_fully(14);
        println!("again: {percent} %");
        assert!(percent < 135);
        model.reopened().check();
    }
}

#[test]
fn the_space_of_a_deleted_range_returns_while_clients_write_to_another() {
    let mut model = Model::new();
    model.write(0..6_000, false);
    model.compact_fully(28);

    // With every third row, a table of tombstones spans as many tables as it does with short names.
    let is_old = |key: &u32| !(200..215).contains(&name_of(*key)[0]);
    model.write((0..6_000).filter(is_old).step_by(3), true);
    model.write((0..6_000).filter(|key| !is_old(key)), false);

    let compactor = model.records();
    let busy = Vec::from_iter((0..6_000).filter(|key| !is_old(key)).map(name_of));
    let model = RefCell::new(model);
    let last_level_bytes = Cell::new(0);
    let may_write = |_| {
        // Each compaction into the last level takes long enough for new writes.
        let bytes = compactor.tree.shape().last_level_bytes();
        if last_level_bytes.replace(bytes) != bytes {
            let mut model = model.borrow_mut();
            let names = model.rng.choose_multiple(busy.iter().copied(), 40);
            model.flush(&names, false);
        }
        true
    };

    let compaction = FullCompaction {
        compactor: &compactor,
        may_write: &may_write,
    };
    compaction
        .run(compactor.tree.shape().all_bytes() / 16)
        .unwrap();

    let model = model.into_inner();
    let live_bytes = (model.rows.len() * (NAME_BYTES + VALUE_BYTES)) as u64;
    let percent = 100 * compactor.tree.shape().all_bytes() / live_bytes;
    println!("{percent} %");
    assert!(percent < 125);
    model.check();
}

/// The last bytes of a name or value, which no compression shortens.
type Trace = [u8; 16];

/// The traces of all names and values.
fn traces(rows: &BTreeMap<Vec<u8>, Bytes>) -> BTreeSet<Trace> {
    let texts = rows.iter().flat_map(|(name, value)| [&name[..], value]);
    texts.map(|it| *it.last_chunk().unwrap()).collect()
}

/// How many of these traces are in the tables of the records.
fn count_in_tables(model: &Model, traces: &BTreeSet<Trace>) -> usize {
    let start = |bytes: &[u8]| {
        usize::from(bytes[0]) << 16 | usize::from(bytes[1]) << 8 | usize::from(bytes[2])
    };
    let mut may_begin = vec![false; 1 << 24];
    for trace in traces {
        may_begin[start(trace)] = true;
    }

    let mut found = BTreeSet::<&Trace>::new();
    for file in fs::read_dir(model.records().tree.keyspace.path().join("tables")).unwrap() {
        let bytes = fs::read(file.unwrap().path()).unwrap();
        let candidates = bytes
            .windows(size_of::<Trace>())
            .filter(|it| may_begin[start(it)]);
        found.extend(candidates.filter_map(|it| traces.get(it)));
    }
    found.len()
}

#[test]
fn a_purge_leaves_no_old_name_or_value_in_tables_and_needs_no_room_for_a_copy() {
    // The largest has the shape of 12 GB. At this scale, the filler alone takes a quarter of the data, and not an 8,000th.
    for (keys, is_busy, has_marker) in [
        (20, false, true),
        (2_000, false, false),
        (2_000, false, true),
        (6_000, true, false),
    ] {
        let room_tables = 12 + u64::from(keys) / 100;
        let mut model = Model::new();
        if has_marker {
            model.engine.commit(marker(), Tail::default()).unwrap();
        }
        model.write(0..keys, false);
        let before = traces(&model.rows);

        // An old journal brings this into the next table.
        let unused = (ColumnFamily::Records, (UNUSED_NAME.into(), None));
        model.engine.commit([unused], Tail::default()).unwrap();

        // A few tombstones span all data, and many lie in every level.
        let step = if model.rng.bool() {
            3
        } else {
            keys as usize / 4
        };
        model.write((0..keys).step_by(step), true);
        model.write((1..keys).step_by(step + 1), false);
        let gone = &before - &traces(&model.rows);
        assert!(count_in_tables(&model, &gone) > 0);

        let compactor = model.records();
        let purge = TreePurge::new(&compactor, model.engine.tables().database.seqno());
        let model = RefCell::new(model);
        let last_level_bytes = Cell::new(0);
        let may_write = |bytes| {
            let mut model = model.borrow_mut();
            let size = compactor.tree.shape().last_level_bytes();
            if is_busy && last_level_bytes.replace(size) != size {
                let names = [(); 10].map(|()| name_of(model.rng.u32(6_000..7_000)));
                model.flush(&names, false);
            }

            model.dispose();
            bytes <= room_tables * TABLE_BYTES
        };

        let runs = (1..=3).find(|_| purge.run(&may_write).unwrap());
        println!("{keys} keys, each {step}th deleted, busy {is_busy}: {runs:?} runs");
        assert!(runs.is_some());
        drop(purge);

        let model = model.into_inner();
        model.dispose();
        assert_eq!(count_in_tables(&model, &gone), 0);
        model.check();
    }
}

#[test]
fn a_full_compaction_takes_down_many_tables_that_lie_within_one_of_the_last_level() {
    let mut model = Model::new();
    let is_in_gap = |key: &u32| (100..146).contains(&name_of(*key)[0]);
    model.write((0..6_000).filter(|key| !is_in_gap(key)), false);
    model.compact_fully(1_000);

    let names = Vec::from_iter((0..6_000).filter(is_in_gap).map(name_of));
    for names in names.chunks(600) {
        model.flush(names, false);
    }

    model.compact_fully(1_000);
    let left = model.records().tree.shape().bytes(0..=LAST_LEVEL - 1);
    assert!(left < 12 * TABLE_BYTES, "{} tables", left / TABLE_BYTES);
    model.check();
}

#[test]
fn a_full_compaction_does_not_compact_a_top_level_for_which_it_has_no_room() {
    let mut model = Model::new();
    let tree = &model.records().tree;
    let mut keys = 0..;
    while tree.shape().first_level() >= LAST_LEVEL - 1 {
        model.write(keys.by_ref().take(50), false);
    }

    // Three runs are too few for a compaction to be due.
    for _ in 0..3 {
        let names = Vec::from_iter(keys.by_ref().take(500).map(name_of));
        model.flush(&names, false);
    }
    let top_bytes = tree.shape().bytes(0..=0);
    assert!(top_bytes > 40 * TABLE_BYTES);

    model.compact_fully(24);

    assert_eq!(tree.shape().bytes(0..=0), top_bytes);
    model.check();
}

#[test]
fn compactions_go_on_when_a_level_between_two_others_is_empty() {
    let mut model = Model::new();
    let tree = &model.records().tree;
    let mut keys = 0..;
    while tree.shape().first_level() >= LAST_LEVEL - 1 {
        model.write(keys.by_ref().take(50), false);
    }

    let level = LAST_LEVEL - 1;
    tree.compact(Compaction::Whole { level }, &tree.shape())
        .unwrap();
    assert_eq!(tree.shape().level_above_gap(), Some(level - 1));

    model.write(0..1_000, false);
    assert_eq!(tree.shape().level_above_gap(), None);
    model.check();
}

#[test]
fn a_compaction_backlog_reaches_the_last_level_and_slows_writes_meanwhile() {
    let mut model = Model::new();
    model.write(0..2_000, false);
    let compactor = model.records();

    // Writes ignore their limit, and fill the top level before each step.
    let mut keys = 2_000..;
    for _ in 0..30 {
        while compactor.tree.shape().top_runs < 24 {
            let names = Vec::from_iter(keys.by_ref().take(25).map(name_of));
            model.flush(&names, false);
        }
        assert!(!compactor.compact_due(1).unwrap());
        assert!(compactor.backlog().write_limit().is_some());

        // That is twice its target, and one more top level.
        assert!(compactor.tree.shape().first_level_bytes() < 48 * TABLE_BYTES);
    }

    assert!(compactor.compact_due(usize::MAX).unwrap());
    assert_eq!(compactor.backlog().write_limit(), None);
    model.check();
}

#[test]
fn a_growing_change_log_does_not_keep_a_table_for_each_flush() {
    let model = Model::new();
    let [_, logs, _] = model.engine.tables().compactors;

    for number in 1..=50_u32 {
        let row = (number.to_be_bytes().into(), Some("change".into()));
        model
            .engine
            .commit([(ColumnFamily::Logs, row)], Tail::default())
            .unwrap();
        model.engine.flush().unwrap();
        logs.compact_due(usize::MAX).unwrap();
    }
    assert!(logs.tree.shape().sum(0..=LAST_LEVEL, |_| 1) < 20);
}

#[test]
fn tombstones_that_hit_nothing_promise_no_room() {
    let mut model = Model::new();
    model.write(0..100, false);
    model.write(50..500, true);

    let tree = &model.records().tree;
    assert_eq!(tree.shape().estimate_compaction(0..=LAST_LEVEL), 0);
    let measured = tree.measure_compaction(0..=LAST_LEVEL).unwrap();

    // 50 rows and 450 tombstones stay.
    assert!((80_000..95_000).contains(&measured), "{measured}");
}

#[test]
fn a_snapshot_keeps_its_own_tables_and_no_later_ones() {
    let mut model = Model::new();
    model.write(0..500, false);
    let rows = model.rows.clone();
    let snapshot = model.engine.snapshot();

    for _ in 0..6 {
        model.write(0..500, false);
    }
    model.dispose();
    assert!((1..=snapshot.disk_space() * 5 / 4).contains(&unlisted_table_bytes(&model.records())));
    assert!(records_of(&snapshot) == rows);

    drop(snapshot);
    model.dispose();
    assert_eq!(unlisted_table_bytes(&model.records()), 0);
}

#[test]
fn a_row_is_looked_up_once_until_the_next_commit() {
    let mut model = Model::new();
    let name = name_of(7);

    for lookups in 1..=2 {
        model.write(0..10, false);
        let snapshot = model.engine.snapshot();
        for _ in 0..3 {
            assert_eq!(
                snapshot.get(ColumnFamily::Records, &name).unwrap().as_ref(),
                model.rows.get(&name[..])
            );
        }
        assert_eq!(snapshot.table_reads.disk.reads.load(Relaxed), lookups);
    }
}

#[test]
fn a_flush_frees_all_full_journals_although_a_column_family_is_idle() {
    let directory = tempfile::tempdir().unwrap();
    let engine = Engine::open(directory.path(), CacheSize::MIN).unwrap();
    let value = random_value(&mut seeded_rng(), 4_000);
    let journals = || file::numbered(&directory.path().join("store"), "jnl").unwrap();

    let change =
        |space, number: u32| (space, (number.to_be_bytes().into(), Some(value[..].into())));
    engine
        .commit([change(ColumnFamily::Logs, 0)], Tail::default())
        .unwrap();
    let records = (0..17_000).map(|number| change(ColumnFamily::Records, number));
    engine.commit(records, Tail::default()).unwrap();

    engine.flush().unwrap();
    wait_until(|| journals().into_keys().eq([1]));
}

#[test]
fn a_store_of_the_first_release_gets_partitioned_indexes() {
    let directory = tempfile::tempdir().unwrap();
    let database = fjall::Database::builder(directory.path().join("store"))
        .open()
        .unwrap();
    for family in ["records", "logs", "meta"] {
        let keyspace = database
            .keyspace(family, fjall::KeyspaceCreateOptions::default)
            .unwrap();
        assert!(!lsm::has_partitioned_indexes(&keyspace));
        keyspace.insert("k", family).unwrap();
    }
    drop(database);

    let engine = Engine::open(directory.path(), CacheSize::MIN).unwrap();
    assert!(
        engine
            .tables()
            .compactors
            .iter()
            .all(|it| lsm::has_partitioned_indexes(&it.tree.keyspace))
    );
    assert_eq!(
        engine.snapshot().get(ColumnFamily::Logs, b"k"),
        Ok(Some("logs".into()))
    );
}

/// A store with its threads, and two Redis partitions.
pub(super) struct Running {
    pub(super) store: Store,
    pub(super) tables: Tables,
    pub(super) events: Receiver<Input>,
}

impl Running {
    pub(super) fn start(directory: &Path, scrub_bytes_per_second: u64) -> Self {
        let mut options = StoreOptions {
            own_partitions: vec![FIRST, SECOND],
            cache: CacheSize::DEFAULT.scaled_down(SCALE),
            ..options(WhenDamaged::Refuse)
        };
        options.limits.scrub_bytes_per_second = scrub_bytes_per_second;
        options.limits.scrub_every = Duration::from_hours(1_000_000);

        let (store, tables, events) = start(directory, options);
        Self {
            store,
            tables,
            events,
        }
    }

    /// Does operations, and waits for their checkpoint.
    pub(super) fn run(&mut self, partition: PartitionId, mut ops: Vec<StoreOp>) {
        ops.push(sync(partition));
        self.store.submit(ops);
        while !matches!(self.events.blocking_recv().unwrap(), Input::StoreSynced(_)) {}
    }

    /// Fills the first partition, and waits until only tables have its rows.
    pub(super) fn fill(&mut self, keys: Range<u32>, value_bytes: usize) {
        // A log that is shorter than what was applied would be damage.
        for after in 0..3 {
            let logs = [FIRST, SECOND].map(|partition| (partition, append_entry(after, 0)));
            self.store.write_logs(logs.into());
        }

        self.run(FIRST, vec![puts(FIRST, keys, value_bytes)]);
        self.run(SECOND, vec![puts(SECOND, 0..1, 1)]);
    }
}

fn sync(partition: PartitionId) -> StoreOp {
    StoreOp::Sync(SyncId {
        partition,
        number: 0,
        is_urgent: true,
    })
}

/// Begins a partition, unless that is done, and writes keys.
pub(super) fn puts(partition: PartitionId, keys: Range<u32>, value_bytes: usize) -> StoreOp {
    let rng = &mut fastrand::Rng::with_seed(1);
    let put = |key: u32| {
        let value = random_value(rng, value_bytes);
        Write::new(
            key.to_string().into(),
            WriteOp::Put {
                value,
                context: None,
            },
        )
    };
    let write = Command::Write {
        clock: Timestamp {
            micros: 1,
            logical: 0,
        },
        rules: Rules {
            has_siblings: false,
            siblings_max: 1,
            siblings_bytes_max: 1 << 20,
            conflicts_kept_s: 0,
        },
        writes: keys.map(put).collect(),
    };

    let commands = [
        Command::StartIncarnation { origin: ORIGIN },
        Command::Raise {
            cluster_version: CLUSTER_VERSION,
        },
        write,
    ];
    let entries = commands.map(|command| Entry {
        term: 1,
        payload: Payload::Command(encode(&command)),
    });
    StoreOp::Apply(partition, 1, entries.into())
}

/// The first partition with these keys, in memory.
pub(super) fn in_memory(keys: Range<u32>, value_bytes: usize) -> (Applier, Memory) {
    let mut store = Memory::default();
    let (mut applier, _) = Applier::open(16, &[FIRST], &store).unwrap();
    applier
        .stage(vec![puts(FIRST, keys, value_bytes)], &mut store)
        .unwrap();
    (applier, store)
}

#[test]
fn a_wipe_reads_each_row_once() {
    let (mut applier, store) = in_memory(0..5_000, 10);
    let mut wipe = applier.begin_wipe(FIRST).unwrap();
    let mut left = store.clone();

    // Nothing is deleted in what it reads, so it would find the same rows if it began again.
    while !wipe.is_done() {
        let rows = wipe.next_rows(&store).unwrap();
        assert!(rows.len() <= 2_048);

        for (space, name) in rows {
            assert!(left.get(space, &name).unwrap().is_some());
            left.set(space, name, None);
        }
    }
    assert!(left == Memory::default());
}

#[test]
fn other_partitions_overtake_a_wipe_and_its_own_writes_do_not() {
    let directory = tempfile::tempdir().unwrap();
    let mut running = Running::start(directory.path(), u64::MAX);
    running.fill(0..5_000, 10);

    running.store.submit(vec![
        StoreOp::Clear(FIRST),
        puts(FIRST, 0..3, 10),
        puts(SECOND, 1..2, 10),
    ]);
    let mut order = Vec::new();
    while order.len() < 2 {
        if let Input::Applied(applied) = running.events.blocking_recv().unwrap() {
            order.extend(applied.iter().map(|it| it.partition));
        }
    }

    assert_eq!(order, [SECOND, FIRST]);
    let records = records_of(&*running.store.shared.snapshots.load());
    assert_eq!(records.len(), 3 + 2);
    running.store.close();
}

#[test]
fn an_audit_in_steps_allows_writes_between_them_and_finds_a_missing_record() {
    let (mut applier, mut store) = in_memory(0..300, 100);
    let mut audit = |store: &mut Memory, writes: u32| {
        let mut next = Some(AuditCursor::START);
        let mut steps = 0;
        while let Some(cursor) = next {
            next = audit_step(FIRST, 16, &cursor, 4_000, store, &mut |_| {
                ControlFlow::Continue(())
            })?;
            steps += 1;

            let first = 1_000 + steps * writes;
            applier
                .stage(vec![puts(FIRST, first..first + writes, 100)], store)
                .unwrap();
        }
        Ok::<_, sterna_core::StoreError>(steps)
    };
    assert!(audit(&mut store, 5).unwrap() > 10);

    let names: Vec<_> = records_of(&store).into_keys().collect();
    for index in [0, seeded_rng().usize(..names.len()), names.len() - 1] {
        let mut damaged = store.clone();
        damaged.set(ColumnFamily::Records, names[index].clone(), None);
        assert!(audit(&mut damaged, 0).is_err(), "{index}");
    }
}

#[test]
fn a_scrub_frees_old_tables_on_its_way_and_goes_on_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let position = directory.path().join("store/scrub");

    // At this rate, the pass would take over a minute.
    let mut running = Running::start(directory.path(), TABLE_BYTES);
    running.fill(0..500, 5_000);
    running.store.start_scrub();
    wait_until(|| position.exists());

    let database = Arc::downgrade(&running.store.shared.snapshots.load().database);
    running.run(FIRST, vec![puts(FIRST, 0..500, 5_000)]);
    wait_until(|| {
        database.strong_count() == 0 && unlisted_table_bytes(&running.tables.compactors[0]) == 0
    });
    assert_eq!(running.store.scrub_stats().passes, 0);
    running.store.close();
    drop(running);

    let running = Running::start(directory.path(), u64::MAX);
    wait_until(|| running.store.scrub_stats().passes == 1);
    let rest = running.store.scrub_stats().bytes;
    assert!(!fs::exists(&position).unwrap());

    running.store.start_scrub();
    wait_until(|| running.store.scrub_stats().passes == 2);
    let all = running.store.scrub_stats().bytes - rest;
    assert!(rest + TABLE_BYTES <= all, "{rest} of {all}");
    running.store.close();
}

#[test]
fn cold_keys_are_read_side_by_side_and_a_cached_one_does_not_wait() {
    let directory = tempfile::tempdir().unwrap();
    let mut running = Running::start(directory.path(), u64::MAX);
    running.fill(0..1_000, 100);
    let Running { store, events, .. } = &mut running;

    let mut number = 0;
    let mut evaluate = |keys: Range<u32>| {
        let mut round = increment_round(String::new());
        round.tasks = keys
            .flat_map(|key| increment_round(key.to_string()).tasks)
            .collect();

        // Keys that were stored under a higher limit are read ahead, too.
        if number > 0 {
            round.key_bytes_max = 1;
        }
        number += 1;
        store.evaluate(number, FIRST, round);

        let mut events = std::iter::from_fn(|| events.blocking_recv());
        let results = events.find_map(|event| {
            let Input::Evaluated(_, _, RoundOutcome::Evaluated(found)) = event else {
                return None;
            };
            Some(found.results)
        });
        let is_deferred = |result| matches!(result, Evaluated::Deferred(Awaited::Prefetch(_)));
        Vec::from_iter(results.unwrap().into_iter().map(is_deferred))
    };
    assert_eq!(evaluate(10..11), [false]);

    let reads = &store.shared.table_reads;
    (0..200).for_each(|_| reads.record_time(Duration::from_millis(20)));
    let hold = |run: &mut dyn FnMut()| {
        let _gate = reads.disk.gate.write();
        let before = reads.disk.reads.load(Relaxed);
        run();
        wait_until(|| reads.disk.reads.load(Relaxed) == before + 20);
    };

    hold(&mut || {
        assert_eq!(
            evaluate(0..21),
            Vec::from_iter((0..21).map(|key| key != 10))
        );
    });
    wait_until(|| store.shared.prefetcher.is_idle());
    assert!(!evaluate(0..21).contains(&true));

    let read = |number: u64, operation| {
        (
            number,
            FIRST,
            Query::Client(FIRST.keyspace, operation, Wall(1)),
        )
    };
    let value = |key: u64| {
        read(
            key,
            Operation::Read {
                key: key.to_string().into(),
                what: ReadWhat::Value,
            },
        )
    };
    hold(&mut || store.query((200..220).map(value).collect()));

    let answers = std::iter::from_fn(|| events.blocking_recv())
        .filter(|it| matches!(it, Input::Answered(..)));
    assert_eq!(answers.take(20).count(), 20);

    // A follower reads the old rows only when it applies the writes.
    hold(&mut || store.submit(vec![puts(FIRST, 100..120, 100)]));
    store.close();
}

#[test]
fn a_store_beyond_its_caches_reads_only_summaries_to_overwrite_and_wipes_them() {
    let directory = tempfile::tempdir().unwrap();
    let mut running = Running::start(directory.path(), u64::MAX);
    let summaries = |running: &Running| {
        let mut count = 0;
        let snapshot = running.store.shared.snapshots.load();
        snapshot
            .range(ColumnFamily::Meta, &Span::prefix(&[]), &mut |name, _| {
                count += usize::from(summarised_record(name).is_some());
                ControlFlow::Continue(())
            })
            .unwrap();
        count
    };

    // The caches hold about 60 of these values.
    for keys in [0..20, 20..40, 40..400] {
        running.fill(keys, 2_000);
    }
    assert_eq!(summaries(&running), 0);

    for keys in [400..500, 0..100, 500..600, 600..700] {
        running.fill(keys, 2_000);
    }
    assert!(summaries(&running) >= 300);

    // Without a summary, each would read a head and a value.
    let reads = Arc::clone(&running.store.shared.table_reads);
    let before = reads.disk.reads.load(Relaxed);
    running.fill(0..10, 2_000);
    assert!(reads.disk.reads.load(Relaxed) - before < 2 * 10);

    running.store.submit(vec![StoreOp::Clear(FIRST)]);
    running.fill(0..1, 10);
    assert_eq!(summaries(&running), 0);
    running.store.close();
}
