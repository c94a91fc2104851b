//! Tests of the database on a real disk, and of uncommitted batches.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fjall::AbstractTree as _;
use proptest::prelude::{any, prop_assert_eq, proptest};
use sterna_consensus::{Entry, LogWrite, Payload, Persist};
use sterna_core::evaluation::WRITER_TIME_MAX;
use sterna_core::node::{Applier, Input, StoreOp};
use sterna_core::{
    ColumnFamily, KeyspaceId, Limits, Memory, NodeId, PartitionId, Read as _, Span, Store as _,
};
use tempfile::TempDir;
use tokio::sync::mpsc::Receiver;
use tokio::time::Instant;

use crate::CacheSize;
use crate::database::{CHANGES_PER_STEP, Engine, StagedStore, Tables, journal, tables_directory};
use crate::disk::{DataDir, Error, Tail};
use crate::open::{StoreFiles, StoreOptions, WhenDamaged};
use crate::raft_log::{FILE_BYTES_FULL, Wal};
use crate::threads::{Cores, Watchdog, compaction_calls};
use crate::workers::Store;

proptest! {
    #[test]
    fn a_batch_reads_as_if_it_were_committed(
        base in proptest::collection::btree_map(0..20u8, any::<u8>(), 0..12),
        changes in proptest::collection::vec((0..20u8, proptest::option::of(any::<u8>())), 0..12),
        from in 0..20u8,
        to in proptest::option::of(0..22u8),
        limit in 1..20usize,
    ) {
        let value = |byte: u8| Bytes::copy_from_slice(&[byte]);
        let mut all: BTreeMap<_, _> = base.iter().map(|(&name, &byte)| (vec![name], value(byte))).collect();
        let mut base = Memory::default();
        for (name, value) in &all {
            base.set(ColumnFamily::Records, name.clone(), Some(value.clone()));
        }
        let watchdog = Watchdog::default();
        let mut staged = StagedStore::new(&base, &watchdog.writer);
        for (name, change) in changes {
            staged.set(ColumnFamily::Records, vec![name], change.map(value));
            match change {
                Some(byte) => all.insert(vec![name], value(byte)),
                None => all.remove(&vec![name]),
            };
        }
        let span = Span { from: vec![from], to: to.map(|to| vec![to]) };
        let mut found = Vec::new();
        staged.range(ColumnFamily::Records, &span, &mut |name, value| {
            found.push((name.to_vec(), value.clone()));
            if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        }).unwrap();
        let wanted: Vec<_> = all.into_iter().filter(|(name, _)| span.contains(name)).take(limit).collect();
        prop_assert_eq!(found, wanted);
    }
}

/// Polls until a condition holds. The time limit only ends a test that hangs.
#[track_caller]
pub(super) fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_mins(5);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition never held");
        std::thread::park_timeout(Duration::from_millis(5));
    }
}

/// Prints its seed, which `STERNA_SEED` sets.
pub(super) fn seeded_rng() -> fastrand::Rng {
    let seed = std::env::var("STERNA_SEED").map_or(fastrand::u64(..), |it| it.parse().unwrap());
    println!("seed {seed}");
    fastrand::Rng::with_seed(seed)
}

pub(super) fn start(directory: &Path, options: StoreOptions) -> (Store, Tables, Receiver<Input>) {
    let data = DataDir::lock(directory).unwrap();
    let files = Store::open(&data, &options).unwrap();
    let tables = files.engine.tables();
    let (applier, _) = Applier::open(options.partitions, &options.own_partitions, &files).unwrap();
    let (sender, events) = tokio::sync::mpsc::channel(100);
    let store = Store::start(&data, options, files, applier, sender).unwrap();
    (store, tables, events)
}

pub(super) fn new_engine() -> (TempDir, Engine) {
    let directory = tempfile::tempdir().unwrap();
    let engine = Engine::open(directory.path(), CacheSize::MIN).unwrap();
    (directory, engine)
}

/// A data directory with an empty, closed store.
pub(super) fn new_store() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path(), WhenDamaged::Replace).unwrap());
    directory
}

/// A write to a Raft log that appends one entry with a command of this size.
pub(super) fn append_entry(after: u64, bytes: usize) -> Persist {
    let payload = Payload::Command(vec![7; bytes].into());
    let log = LogWrite {
        after,
        delete_to: 0,
        entries: vec![Entry { term: 1, payload }],
    };
    Persist {
        log: Some(log),
        ..Persist::default()
    }
}

fn write(engine: &Engine, name: &[u8], value: Option<&[u8]>) {
    let change = (name.into(), value.map(Into::into));
    engine
        .commit([(ColumnFamily::Records, change)], Tail::default())
        .unwrap();
}

#[test]
fn what_is_committed_is_there_after_a_start() {
    let (directory, engine) = new_engine();
    write(&engine, b"a", Some(b"1"));
    let before = engine.snapshot();
    write(&engine, b"a", None);
    write(&engine, b"b", Some(b"2"));
    let get = |store: &dyn Fn(&[u8]) -> Option<Bytes>| [b"a", b"b"].map(|name| store(name));
    let one = Some(Bytes::from_static(b"1"));
    let two = Some(Bytes::from_static(b"2"));
    let read = |name: &[u8]| before.get(ColumnFamily::Records, name).unwrap();
    assert_eq!(get(&read), [one, None]);
    drop((engine, before));
    let engine = Engine::open(directory.path(), CacheSize::MIN).unwrap();
    let after = engine.snapshot();
    let read = |name: &[u8]| after.get(ColumnFamily::Records, name).unwrap();
    assert_eq!(get(&read), [None, two]);
}

#[test]
fn a_store_that_has_lost_batches_is_refused() {
    let (directory, engine) = new_engine();
    write(&engine, b"a", Some(b"1"));
    let tail = Tail {
        source: 1,
        position: 5,
    };
    engine.commit([], tail).unwrap();
    drop(engine);
    let opened = StoreFiles::open(directory.path(), &options(WhenDamaged::Refuse));
    assert!(matches!(opened, Err(Error::Lost { .. })), "{opened:?}");
}

/// The system writes pages in any order, so a power cut may leave a hole in a value, and later batches after it.
#[test]
fn a_hole_in_the_journal_ends_it() {
    let (directory, engine) = new_engine();
    // The journal compresses values, but not random ones.
    let mut value = vec![0; 1 << 20];
    fastrand::Rng::with_seed(1).fill(&mut value);
    for name in [b"a", b"b", b"c"] {
        write(&engine, name, Some(&value));
    }
    drop(engine);
    let journal = directory.path().join("store/0.jnl");
    let file = fs::File::options().write(true).open(&journal).unwrap();
    file.write_all_at(&[0; 4096], (1 << 20) + (1 << 19))
        .unwrap();
    let engine = Engine::open(directory.path(), CacheSize::MIN).unwrap();
    let found =
        [b"a", b"b", b"c"].map(|name| engine.snapshot().get(ColumnFamily::Records, name).unwrap());
    assert_eq!(found, [Some(Bytes::from(value)), None, None]);
}

#[test]
fn full_memtables_are_written_to_tables() {
    let (_directory, engine) = new_engine();
    let value = vec![7; 1 << 20];
    for number in 0u8..16 {
        assert!(!engine.is_flush_due());
        write(&engine, &[number], Some(&value));
    }
    assert!(engine.is_flush_due());

    engine.flush().unwrap();
    assert!(engine.snapshot().disk_space() > 0);
    assert_eq!(engine.snapshot().unflushed_bytes(), 0);
}

pub(super) const fn partition(index: u16) -> PartitionId {
    PartitionId {
        keyspace: KeyspaceId(7),
        index,
    }
}

pub(super) const OWN: [PartitionId; 2] = [partition(0), partition(1)];
const START_EMPTY: WhenDamaged = WhenDamaged::StartEmpty {
    has_other_replicas: false,
};

pub(super) fn open(data: &Path, when_damaged: WhenDamaged) -> Result<StoreFiles, Error> {
    Store::open(&DataDir::lock(data)?, &options(when_damaged))
}

pub(super) fn options(when_damaged: WhenDamaged) -> StoreOptions {
    StoreOptions {
        node: NodeId(1),
        partitions: 16,
        own_partitions: OWN.to_vec(),
        limits: Limits::default(),
        cache: CacheSize::MIN,
        cores: Cores::detect(),
        when_damaged,
        on_failure: Arc::new(super::abort),
    }
}

#[test]
fn a_writer_that_gets_on_with_a_large_batch_is_not_slow() {
    let (base, watchdog) = (Memory::default(), Watchdog::default());
    let long_ago = Instant::now() - WRITER_TIME_MAX;
    watchdog.writer.set(Some(long_ago));
    let mut staged = StagedStore::new(&base, &watchdog.writer);
    for number in 0..CHANGES_PER_STEP {
        assert!(watchdog.busy_for(Instant::now()) >= WRITER_TIME_MAX);
        staged.set(ColumnFamily::Records, number.to_be_bytes().into(), None);
    }
    assert!(watchdog.busy_for(Instant::now()) < WRITER_TIME_MAX);
}

#[test]
fn a_writer_that_gets_on_with_a_long_scan_is_not_slow() {
    let mut base = Memory::default();
    for number in 0..CHANGES_PER_STEP {
        base.set(
            ColumnFamily::Records,
            number.to_be_bytes().into(),
            Some(Bytes::new()),
        );
    }

    let watchdog = Watchdog::default();
    watchdog.writer.set(Some(Instant::now() - WRITER_TIME_MAX));
    let staged = StagedStore::new(&base, &watchdog.writer);
    staged
        .range(ColumnFamily::Records, &Span::prefix(&[]), &mut |_, _| {
            ControlFlow::Continue(())
        })
        .unwrap();

    assert!(watchdog.busy_for(Instant::now()) < WRITER_TIME_MAX);
}

/// No table can be written for a while.
#[test]
fn a_writer_that_waits_for_the_engine_is_slow_and_does_not_hang() {
    let directory = tempfile::tempdir().unwrap();
    let (store, tables, _events) = start(directory.path(), options(WhenDamaged::Refuse));
    // This ends the reclaim thread. On a slow machine, it could find the store idle, and ask for one more flush.
    store.reclaim.close();
    let records = &tables.compactors[0].tree.keyspace;
    let no_flush = records.tree.get_flush_lock();
    // Each value fills a write buffer and a memtable. The first checkpoint waits, and after it the writer.
    let value = Bytes::from(vec![7; 17 << 20]);
    for number in 0..2 {
        let name = [OWN[0].keyspace.0, number].map(u32::to_be_bytes).concat();
        let item = (ColumnFamily::Records as u8, name.into(), value.clone());
        // Only the first chunk of a partition goes through the write buffer.
        let partition = partition(u16::try_from(number).unwrap());
        store.submit(vec![StoreOp::Install(partition, vec![item])]);
        wait_until(|| store.stats().commits > u64::from(number));
    }
    let later = Instant::now() + Duration::from_hours(1);
    wait_until(|| store.shared.watchdog.busy_for(later) == WRITER_TIME_MAX);
    let calls = compaction_calls();
    drop(no_flush);
    wait_until(|| store.shared.watchdog.busy_for(later).is_zero());

    // The records are compacted after their flush. Only Linux has these counters.
    wait_until(|| compaction_calls() != calls || !cfg!(target_os = "linux"));
    store.close();
}

#[test]
fn a_node_remembers_what_it_has_lost_with_its_store() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path();
    let lost = |when_damaged| open(data, when_damaged).unwrap().lost;
    assert_eq!(lost(WhenDamaged::Replace), BTreeSet::new());
    // The data is damaged, the log is lost, or everything is.
    for harmed in ["store/version", "store/consensus", "store"].map(|path| data.join(path)) {
        if harmed.is_dir() {
            fs::remove_dir_all(&harmed).unwrap();
        } else {
            fs::write(&harmed, "nonsense").unwrap();
        }
        for _ in 0..2 {
            assert_eq!(
                lost(WhenDamaged::Replace),
                BTreeSet::from(OWN),
                "{}",
                harmed.display()
            );
        }
        assert_eq!(lost(START_EMPTY), BTreeSet::new());
        assert_eq!(lost(WhenDamaged::Replace), BTreeSet::new());
    }
}

#[test]
fn what_was_copied_from_other_nodes_is_no_longer_lost() {
    let directory = new_store();
    let data = directory.path();
    fs::remove_dir_all(data.join("store")).unwrap();
    drop(open(data, WhenDamaged::Replace).unwrap());
    let mut log = Wal::open(&data.join("store/consensus"), FILE_BYTES_FULL).unwrap();
    log.append(vec![(OWN[0], append_entry(0, 0))]).unwrap();
    drop(log);
    let opened = open(data, WhenDamaged::Replace).unwrap();
    assert_eq!(opened.lost, BTreeSet::from([OWN[1]]));
}

fn position(bytes: &[u8], wanted: &[u8]) -> usize {
    let mut windows = bytes.windows(wanted.len());
    windows.position(|found| found == wanted).unwrap()
}

/// The engine would end an older journal at the damage, and silently lose the batches after it.
#[test]
fn damage_in_an_older_journal_is_found() {
    let (directory, engine) = new_engine();
    for value in [b"first", b"later", b"third"] {
        write(&engine, b"a", Some(value));
    }
    drop(engine);
    let store = directory.path().join("store");
    fs::write(store.join("1.jnl"), "").unwrap();
    journal::check(&store).unwrap();
    let intact = fs::read(store.join("0.jnl")).unwrap();
    // In a value, and in the byte that begins a batch: without it, the zeros at the end seem to begin.
    for at in [
        position(&intact, b"later"),
        position(&intact, b"FJL\x03") + 4,
    ] {
        let mut damaged = intact.clone();
        damaged[at] ^= 1;
        fs::write(store.join("0.jnl"), &damaged).unwrap();
        let found = journal::check(&store);
        assert!(
            matches!(found, Err(Error::Corrupt { .. })),
            "{at}: {found:?}"
        );
        assert_eq!(fs::read(store.join("0.jnl")).unwrap(), damaged);
    }
}

/// The engine would replace a missing column family by an empty one, and delete those that its own list lacks.
#[test]
fn a_missing_column_family_is_found_before_the_engine_opens() {
    for index in 0..4 {
        let directory = new_store();
        let data = directory.path();
        let current = format!("keyspaces/{index}/current");
        fs::remove_file(data.join("store").join(current)).unwrap();
        let opened = open(data, WhenDamaged::Replace).unwrap();
        assert_eq!(opened.lost, BTreeSet::from(OWN));
        for other in (0..4).filter(|other| *other != index) {
            let kept = format!("store.damaged-1/keyspaces/{other}/current");
            assert!(data.join(kept).exists(), "{index}: {other}");
        }
    }
}

/// The engine would believe most of these lists.
#[test]
fn a_flipped_bit_in_the_list_of_tables_is_found() {
    let (directory, engine) = new_engine();
    write(&engine, b"a", Some(b"1"));
    write(&engine, b"b", Some(b"2"));
    engine.flush().unwrap();
    drop(engine);

    let tree = directory.path().join("store/keyspaces/1");
    let current = fs::read(tree.join("current")).unwrap();
    let number = u64::from_le_bytes(*current.first_chunk().unwrap());
    let manifest = tree.join(format!("v{number}"));
    let intact = fs::read(&manifest).unwrap();

    for at in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[at] ^= 1;
        fs::write(&manifest, damaged).unwrap();

        let found = Engine::open(directory.path(), CacheSize::MIN).err();
        assert!(
            matches!(found, Some(Error::Corrupt { .. })),
            "{at}: {found:?}"
        );
    }
}

/// The log has entries, so there was data.
#[test]
fn a_store_without_journal_and_tail_is_not_new() {
    let directory = new_store();
    let data = directory.path();
    let mut wal = Wal::open(&data.join("store/consensus"), FILE_BYTES_FULL).unwrap();
    wal.append(vec![(OWN[0], Persist::default())]).unwrap();
    drop(wal);
    fs::remove_file(data.join("tail")).unwrap();
    fs::remove_file(data.join("store/0.jnl")).unwrap();
    let opened = open(data, WhenDamaged::Replace).unwrap();
    assert_eq!(opened.lost, BTreeSet::from(OWN));
}

/// When a memtable becomes a table, its column family no longer needs the journal, but others do. If the journal is damaged before that
/// point, the file `tail` says so.
#[test]
fn the_last_batch_is_noted_before_a_memtable_is_flushed() {
    let (directory, engine) = new_engine();
    for position in 1..=20 {
        let tail = Tail {
            source: 1,
            position,
        };
        let change = (position.to_be_bytes().into(), Some(vec![7; 1 << 20].into()));
        engine
            .commit([(ColumnFamily::Records, change)], tail)
            .unwrap();
        if engine.is_flush_due() {
            assert_eq!(
                Tail::read(directory.path()).unwrap().unwrap().position,
                position
            );
            engine.flush().unwrap();
        }
    }
    drop(engine);
    let tail = Engine::open(directory.path(), CacheSize::MIN)
        .unwrap()
        .tail
        .at_open
        .unwrap();
    assert!(tail.position > 10, "{tail:?}");
}

#[test]
fn a_database_of_a_later_release_is_left_as_it_is() {
    let directory = new_store();
    let data = directory.path();
    let is_newer = || {
        let refused = open(data, WhenDamaged::Replace).unwrap_err();
        assert!(matches!(refused, Error::Newer { .. }), "{refused}");
        assert!(!data.join("damage").exists() && !data.join("store.damaged-1").exists());
    };

    let path = data.join("store");
    let (version, journal) = (path.join("version"), path.join("0.jnl"));
    let batches = fs::read(&journal).unwrap();
    fs::write(&version, b"FJL\x04").unwrap();
    fs::write(&journal, "of a later version").unwrap();
    is_newer();
    assert_eq!(fs::read(&journal).unwrap(), b"of a later version");
    fs::write(&version, b"FJL\x03").unwrap();
    fs::write(&journal, batches).unwrap();

    let identity = [7; 30];
    let sum = xxhash_rust::xxh3::xxh3_64(&identity).to_be_bytes();
    let set_identity = |value: Bytes| {
        let engine = Engine::open(data, CacheSize::MIN).unwrap();
        let before = engine.snapshot().get(ColumnFamily::Meta, b"i").unwrap();
        let change = ("i".into(), Some(value[..].into()));
        engine
            .commit([(ColumnFamily::Meta, change)], Tail::default())
            .unwrap();
        before.unwrap()
    };
    let before = set_identity([identity.as_slice(), &sum].concat().into());
    is_newer();
    set_identity(before);
    drop(open(data, WhenDamaged::Replace).unwrap());

    let database = fjall::Database::builder(&path).open().unwrap();
    drop(
        database
            .keyspace("indexes", fjall::KeyspaceCreateOptions::default)
            .unwrap(),
    );
    drop(database);
    is_newer();
}

/// A bug of a new build must not replace the stores of all nodes, one after the other.
#[test]
fn only_the_build_of_a_store_replaces_it() {
    let directory = new_store();
    let data = directory.path();
    let (build, version) = (data.join("store/release"), data.join("store/version"));
    let own = fs::read(&build).unwrap();
    fs::write(&version, "nonsense").unwrap();
    // The first release wrote no such file.
    fs::remove_file(&build).unwrap();
    for other in [None, Some("0.0.9-1")] {
        if let Some(other) = other {
            fs::write(&build, other).unwrap();
        }
        for _ in 0..2 {
            let refused = open(data, WhenDamaged::Replace).unwrap_err().to_string();
            assert!(refused.contains("Start that build again"), "{refused}");
        }
    }
    // The build of the store does not believe the other one.
    fs::write(&version, b"FJL\x03").unwrap();
    let mark = fs::read_to_string(data.join("damage")).unwrap();
    fs::write(
        data.join("damage"),
        mark.replace("found by ", "found by 0.2.0-"),
    )
    .unwrap();
    fs::write(&build, &own).unwrap();
    drop(open(data, WhenDamaged::Replace).unwrap());
    assert!(!data.join("damage").exists() && !data.join("store.damaged-1").exists());

    fs::remove_file(&build).unwrap();
    fs::write(&version, "nonsense").unwrap();
    drop(open(data, START_EMPTY).unwrap());
    assert!(data.join("store.damaged-1").exists());
    assert_eq!(fs::read(&build).unwrap(), own);
}

#[test]
fn compactions_are_paced_where_the_engine_writes_its_tables() {
    let (directory, engine) = new_engine();
    for (compactor, space) in engine.tables().compactors.iter().zip(ColumnFamily::ALL) {
        let paced = tables_directory(&directory.path().join("store"), space);
        assert_eq!(paced, compactor.tree.keyspace.path().join("tables"));
        assert!(paced.is_dir());
    }
}

#[test]
fn the_name_filter_hides_no_record_from_before_or_after_a_start() {
    let (directory, engine) = new_engine();
    write(&engine, b"deleted", Some(b"1"));
    engine.flush().unwrap();
    write(&engine, b"old", Some(b"1"));
    drop(engine);

    let engine = Engine::open(directory.path(), CacheSize::MIN).unwrap();
    let first = engine.snapshot();
    write(&engine, b"deleted", None);

    for (name, flow) in [
        (b"a", ControlFlow::Break(())),
        (b"b", ControlFlow::Continue(())),
    ] {
        first.complete_filter(|| flow);
        write(&engine, name, Some(b"1"));

        let last = engine.snapshot();
        for (snapshot, name) in [
            (&first, &b"deleted"[..]),
            (&last, b"old"),
            (&last, b"a"),
            (&last, name),
        ] {
            assert!(snapshot.get(ColumnFamily::Records, name).unwrap().is_some());
        }
    }
}
