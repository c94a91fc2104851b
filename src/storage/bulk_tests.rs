//! Tests of large copies and wipes, which replace spans by sorted tables. They use a store at a small scale, and count rows and bytes.

use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use fjall::config::PartitioningPolicy;
use fjall::{AbstractTree as _, Slice};
use sterna_core::node::{Input, SnapshotCursor, StoreOp, snapshot_chunk};
use sterna_core::state::{StateMachine, audit, spans};
use sterna_core::{ColumnFamily, Memory, PartitionId, Read, Span};
use tempfile::TempDir;

use super::size_tests::{
    FIRST, Model, Running, SCALE, SECOND, TABLE_BYTES, in_memory, puts, random_value,
};
use super::tests::{append_entry, seeded_rng, wait_until};
use crate::CacheSize;
use crate::database::{Caching, Engine, marker};
use crate::disk::Tail;
use crate::lsm::{GarbageMeter, Replacement, TreePurge, garbage_bytes};
use crate::workers::unlisted_table_bytes;

const RECORDS: ColumnFamily = ColumnFamily::Records;

type Rows = BTreeMap<Vec<u8>, Bytes>;

fn rows_in(store: &impl Read, space: ColumnFamily, span: &Span) -> Rows {
    let mut rows = Rows::new();
    let mut add = |name: &[u8], value: &Bytes| {
        rows.insert(name.to_vec(), value.clone());
        ControlFlow::Continue(())
    };
    store.range(space, span, &mut add).unwrap();
    rows
}

fn rows_of(store: &impl Read, partition: PartitionId) -> Vec<Rows> {
    let spans = spans(partition, 16).into_iter();
    spans
        .map(|(space, span)| rows_in(store, space, &span))
        .collect()
}

fn chunks_of(source: &Memory) -> Vec<StoreOp> {
    let mut chunks = Vec::new();
    let mut next = Some(SnapshotCursor::default());

    while let Some(cursor) = next {
        let items;
        (items, next) = snapshot_chunk(FIRST, 16, cursor, 8_000, source).unwrap();
        chunks.push(StoreOp::Install(FIRST, items));
    }
    chunks
}

/// Submits each chunk when the last one is confirmed, as a replica does.
fn install(running: &mut Running, chunks: &[StoreOp]) {
    for chunk in chunks {
        running.store.submit(vec![chunk.clone()]);
        while !matches!(running.events.blocking_recv().unwrap(), Input::Applied(_)) {}
    }
}

fn start(directory: &Path) -> Running {
    let running = Running::start(directory, u64::MAX);

    // A log that is shorter than what was applied would be damage.
    for after in 0..3 {
        let logs = [FIRST, SECOND].map(|partition| (partition, append_entry(after, 0)));
        running.store.write_logs(logs.into());
    }
    running
}

fn restarted(running: Running, directory: &Path) -> Running {
    running.store.close();
    drop(running);
    Running::start(directory, u64::MAX)
}

#[track_caller]
fn assert_is_copy(running: &Running, source: &Memory) {
    let snapshot = running.store.shared.snapshots.load();
    let expected = rows_of(source, FIRST);
    assert!(rows_of(&*snapshot, FIRST) == expected);

    // Lookups also pass the name filter and the row cache.
    for (name, value) in &expected[0] {
        let found = Caching(&snapshot).get(RECORDS, name).unwrap();
        assert_eq!(found.as_ref(), Some(value));
    }

    audit(FIRST, 16, &*snapshot, &mut |_| ControlFlow::Continue(())).unwrap();
}

#[test]
fn a_large_copy_bypasses_the_write_buffer_and_needs_no_conversion() {
    let directory = tempfile::tempdir().unwrap();
    let mut running = start(directory.path());
    let (_, source) = in_memory(0..3_000, 200);

    // The row cache learns that these rows are missing.
    let empty = running.store.shared.snapshots.load();
    for name in rows_of(&source, FIRST)[0].keys() {
        assert_eq!(Caching(&empty).get(RECORDS, name), Ok(None));
    }
    drop(empty);

    install(&mut running, &chunks_of(&source));
    running.run(FIRST, Vec::new());
    assert_is_copy(&running, &source);

    let stats = running.store.stats();
    assert!(stats.rows_written < 500, "{stats:?}");

    let snapshot = running.store.shared.snapshots.load();
    let machine = StateMachine::open(FIRST, 16, &*snapshot).unwrap();
    assert!(!machine.is_converting());
    drop(snapshot);

    let running = restarted(running, directory.path());
    assert_is_copy(&running, &source);
    running.store.close();
}

#[test]
fn a_copy_that_begins_again_keeps_nothing_of_the_first_one() {
    let rng = &mut seeded_rng();
    let directory = tempfile::tempdir().unwrap();
    let mut running = start(directory.path());

    let first = chunks_of(&in_memory(0..6_000, 100).1);
    let (mut applier, mut source) = in_memory(5_000..7_000, 150);

    for should_restart in [false, true, false] {
        running.run(FIRST, vec![StoreOp::Clear(FIRST)]);
        install(&mut running, &first[..rng.usize(1..first.len())]);
        if should_restart {
            running = restarted(running, directory.path());
        }
    }

    running.run(FIRST, vec![StoreOp::Clear(FIRST)]);
    install(&mut running, &chunks_of(&source));
    assert_is_copy(&running, &source);

    // Later writes are newer than the copy, also after a compaction.
    let overwrite = puts(FIRST, 5_500..7_500, 120);
    applier.stage(vec![overwrite.clone()], &mut source).unwrap();
    running.run(FIRST, vec![overwrite]);
    assert_is_copy(&running, &source);

    let running = restarted(running, directory.path());
    assert_is_copy(&running, &source);
    running.store.close();
}

#[test]
fn a_large_wipe_writes_few_rows_and_frees_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let mut running = start(directory.path());
    for first in (0..12_000).step_by(1_000) {
        running.fill(first..first + 1_000, 200);
    }

    let before = running.store.shared.snapshots.load();
    let neighbour = rows_of(&*before, SECOND);
    let names = Vec::from_iter(rows_of(&*before, FIRST).swap_remove(0).into_keys());
    for name in &names {
        assert!(Caching(&before).get(RECORDS, name).unwrap().is_some());
    }
    drop(before);

    let written_before = running.store.stats().rows_written;
    running.run(FIRST, vec![StoreOp::Clear(FIRST)]);

    // These are the first step among the records, and the leaves of the digest.
    let written = running.store.stats().rows_written - written_before;
    assert!(written <= 3 * 2_048, "{written}");

    let check = |running: &Running| {
        let snapshot = running.store.shared.snapshots.load();
        assert!(rows_of(&*snapshot, FIRST).iter().all(Rows::is_empty));
        assert!(rows_of(&*snapshot, SECOND) == neighbour);

        for name in &names {
            assert_eq!(Caching(&snapshot).get(RECORDS, name), Ok(None));
        }
    };
    check(&running);

    let records = running.tables.compactor(RECORDS);
    wait_until(|| records.tree.shape().all_bytes() + unlisted_table_bytes(records) < TABLE_BYTES);

    let running = restarted(running, directory.path());
    check(&running);
    running.store.close();
}

/// The files of a directory, by their relative paths.
type Files = BTreeMap<PathBuf, Vec<u8>>;

fn read_files(root: &Path, relative: &Path, files: &mut Files) -> std::io::Result<()> {
    for entry in fs::read_dir(root.join(relative))? {
        let entry = entry?;
        let path = relative.join(entry.file_name());

        if entry.file_type()?.is_dir() {
            // Its name alone stands for a directory, which may be empty.
            files.insert(path.join("."), Vec::new());
            read_files(root, &path, files)?;
        } else if path.extension().is_some_and(|it| it == "jnl") {
            // Most of its 64 MiB are a hole.
            let mut begin = std::io::Read::take(fs::File::open(entry.path())?, 4 << 20);
            let mut bytes = Vec::new();
            std::io::Read::read_to_end(&mut begin, &mut bytes)?;
            files.insert(path, bytes);
        } else {
            files.insert(path, fs::read(entry.path())?);
        }
    }
    Ok(())
}

/// An engine in which the span with the prefix 5 is replaced, between two neighbours that are being written.
struct PowerFailures {
    engine: Engine,
    directory: TempDir,
    rng: fastrand::Rng,
    neighbours: Rows,
}

impl PowerFailures {
    fn span() -> Span {
        Span::prefix(&[5])
    }

    fn cache() -> CacheSize {
        CacheSize::DEFAULT.scaled_down(SCALE)
    }

    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self {
            engine: Engine::open(directory.path(), Self::cache()).unwrap(),
            directory,
            rng: seeded_rng(),
            neighbours: Rows::new(),
        }
    }

    /// Commits random puts and deletions.
    fn write(&mut self, prefix: u8, count: usize) {
        let mut changes = BTreeMap::new();
        for _ in 0..count {
            let name = [&[prefix][..], &self.rng.u16(..1_500).to_be_bytes()].concat();
            let is_put = self.rng.u8(..5) > 0;
            changes.insert(name, is_put.then(|| random_value(&mut self.rng, 400)));
        }

        for (name, value) in changes.iter().filter(|_| prefix != 5) {
            match value {
                Some(value) => self.neighbours.insert(name.clone(), value.clone()),
                None => self.neighbours.remove(name),
            };
        }

        let changes = changes
            .into_iter()
            .map(|(name, value)| (RECORDS, (name.into(), value.as_deref().map(Slice::from))));
        self.engine.commit(changes, Tail::default()).unwrap();
    }

    fn freeze(&self) {
        self.engine.flush().unwrap();
        self.engine.commit(marker(), Tail::default()).unwrap();
        self.engine.flush().unwrap();
    }

    fn rows(&self) -> Rows {
        self.engine.refresh().unwrap();
        rows_in(&self.engine.snapshot(), RECORDS, &Self::span())
    }

    /// The engine's worker may be compacting, so the files are read until they stay the same.
    fn files(&self) -> Files {
        let read = || {
            let mut files = Files::new();
            read_files(self.directory.path(), Path::new(""), &mut files).map(|()| files)
        };

        loop {
            if let (Ok(first), Ok(second)) = (read(), read())
                && first == second
            {
                return first;
            }
        }
    }

    /// Takes a step while the neighbours have rows that only the journal keeps. Then opens what a power failure could leave.
    fn step(&mut self, step: impl FnOnce(&Replacement<'_>)) {
        self.write(4, 5);
        self.write(6, 5);

        let rows_before = self.rows();
        let before = self.files();

        step(&Replacement(self.engine.tables().compactor(RECORDS)));
        let rows_after = self.rows();
        let after = self.files();

        // The new tables are torn, and not listed yet.
        let mut torn = after.clone();
        for bytes in torn.values_mut() {
            bytes.truncate(self.rng.usize(..=bytes.len()));
        }
        torn.extend(before.clone());
        self.assert_opens_with(&torn, &rows_before);

        // They are listed, and the old files are still there.
        let mut both = before;
        both.extend(after.clone());
        self.assert_opens_with(&both, &rows_after);

        self.assert_opens_with(&after, &rows_after);
    }

    #[track_caller]
    fn assert_opens_with(&self, files: &Files, expected: &Rows) {
        let directory = tempfile::tempdir().unwrap();
        for (path, bytes) in files {
            let is_directory = path.as_os_str().as_encoded_bytes().ends_with(b"/.");
            let path = directory
                .path()
                .join(path.components().collect::<PathBuf>());

            if is_directory {
                fs::create_dir_all(path).unwrap();
            } else {
                fs::write(path, bytes).unwrap();
            }
        }

        let engine = Engine::open(directory.path(), Self::cache()).unwrap();
        let snapshot = engine.snapshot();
        assert!(rows_in(&snapshot, RECORDS, &Self::span()) == *expected);

        let mut neighbours = rows_in(&snapshot, RECORDS, &Span::prefix(&[4]));
        neighbours.extend(rows_in(&snapshot, RECORDS, &Span::prefix(&[6])));
        assert!(neighbours == self.neighbours);
    }
}

#[test]
fn a_power_failure_at_any_step_of_a_replacement_loses_nothing_and_revives_nothing() {
    let mut test = PowerFailures::new();
    let tables = test.engine.tables();
    let records = tables.compactor(RECORDS);
    let span = PowerFailures::span();

    // The journal keeps all of this. The newest tables lie within the span.
    for round in 0..22 {
        if round < 20 && round % 4 == 0 {
            test.write(4, 10);
            test.write(6, 10);
        }
        test.write(5, 150);
        test.engine.flush().unwrap();

        if round < 20 {
            records.compact_due(usize::MAX).unwrap();
        }
    }

    test.freeze();
    let bytes_before = records.tree.shape().all_bytes();
    test.step(|it| it.drop_tables(&span).unwrap());
    assert!(records.tree.shape().all_bytes() < bytes_before);

    test.step(|it| it.delete_rows(&span, &|| false).unwrap());
    test.step(|it| it.delete_rows(&span, &|| true).unwrap());
    assert!(test.rows().is_empty());

    test.freeze();
    let mut copied = Rows::new();
    for piece in 0..3_u16 {
        let names =
            (500 * piece..500 * (piece + 1)).map(|it| [&[5][..], &it.to_be_bytes()].concat());
        let rows = Rows::from_iter(names.map(|name| (name, random_value(&mut test.rng, 100))));

        let slices = rows
            .iter()
            .map(|(name, value)| (name.into(), Slice::new(value)));
        test.step(|it| it.add_rows(slices).unwrap());
        copied.extend(rows);
    }
    assert!(test.rows() == copied);

    test.write(5, 300);
    let written = test.rows();
    assert!(written != copied);

    test.engine.flush().unwrap();
    let purge = TreePurge::new(records, tables.database.seqno());
    assert!(purge.run(&|_| true).unwrap());
    test.assert_opens_with(&test.files(), &written);
}

#[test]
fn a_copy_does_not_wait_for_ever_behind_its_own_tables() {
    let model = Model::new();
    let records = model.records();
    let rng = &mut seeded_rng();
    model.engine.commit(marker(), Tail::default()).unwrap();
    model.engine.flush().unwrap();

    // The pieces of a copy do not overlap, so they form one run, however many they are. The next piece waits while the level is crowded.
    let mut copied = Rows::new();
    for piece in 0..50 {
        let (name, value) = (vec![5, piece], random_value(rng, 100));
        let row = (Slice::new(&name), Slice::new(&value));
        Replacement(&records).add_rows([row].into_iter()).unwrap();
        copied.insert(name, value);

        if records.is_top_crowded() {
            assert!(records.compact_due(usize::MAX).unwrap());
            assert!(!records.is_top_crowded(), "after piece {piece}");
        }
    }

    model.engine.refresh().unwrap();
    assert!(rows_in(&model.engine.snapshot(), RECORDS, &Span::prefix(&[5])) == copied);
}

#[test]
fn tables_that_the_engine_has_compacted_go_when_its_old_versions_are_forgotten() {
    let model = Model::new();
    let records = model.records();
    let row = (Slice::new(&[5]), Slice::new(b"value"));
    Replacement(&records).add_rows([row].into_iter()).unwrap();

    // The engine's worker compacts like this, for readers that might need old versions.
    let engine_tree = &records.tree.keyspace.tree;
    engine_tree.major_compact(TABLE_BYTES, 0).unwrap();
    assert!(unlisted_table_bytes(&records) > 0);

    records.tree.forget_old_versions().unwrap();
    assert_eq!(unlisted_table_bytes(&records), 0);
}

#[test]
fn new_keys_are_no_garbage_but_overwritten_and_deleted_ones_are() {
    let percent_of_garbage = |model: &Model| {
        let records = model.records();
        let measured = GarbageMeter::default().measure(&records, &|| true).unwrap();
        100 * measured / records.tree.shape().all_bytes()
    };

    // Without compactions that are due, the shape does not depend on chance.
    let mut model = Model::new();
    model.write_once(0..2_000, false);
    model.write_once(2_000..4_000, false);
    assert!(4 * garbage_bytes(&model.records()) > model.records().tree.shape().all_bytes());
    assert!(percent_of_garbage(&model) <= 1);

    model.write_once(0..2_000, false);
    let percent = percent_of_garbage(&model);
    assert!((25..=42).contains(&percent), "{percent}");

    model.write_once(2_000..4_000, true);
    let percent = percent_of_garbage(&model);
    assert!((55..=80).contains(&percent), "{percent}");
}

/// The bytes that this thread has read from files.
#[cfg(target_os = "linux")]
fn bytes_read() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    let count = counters.lines().find_map(|it| it.strip_prefix("rchar: "));
    count.unwrap().parse().unwrap()
}

#[cfg(target_os = "linux")]
#[test]
fn a_lookup_in_sorted_tables_reads_a_few_blocks_also_if_an_earlier_release_wrote_them() {
    let name = |number: u32| [&number.to_be_bytes()[..], &[7; 1_000]].concat();
    let value = random_value(&mut seeded_rng(), 1_000);
    let rows = || (0..4_000).map(|number| (name(number), Slice::new(&value)));

    let open = |directory: &Path| Engine::open(directory, CacheSize::MIN).unwrap();
    let cost_of_lookup = |directory: &Path| {
        let engine = open(directory);
        let before = bytes_read();
        assert_eq!(
            engine.snapshot().get(RECORDS, &name(1_234)),
            Ok(Some(value.clone()))
        );
        bytes_read() - before
    };

    let new = tempfile::tempdir().unwrap();
    let engine = open(new.path());
    let changes = rows().map(|(name, value)| (RECORDS, (name.into(), Some(value))));
    engine.commit(changes, Tail::default()).unwrap();
    engine.flush().unwrap();
    engine
        .tables()
        .compactor(RECORDS)
        .compact_due(usize::MAX)
        .unwrap();
    assert!(TreePurge::of_whole_indexes(engine.tables().compactor(RECORDS)).is_none());
    drop(engine);
    assert!(cost_of_lookup(new.path()) < 32_000);

    let old = tempfile::tempdir().unwrap();
    let database = fjall::Database::builder(old.path().join("store"))
        .open()
        .unwrap();
    let families = ["records", "logs", "meta"].map(|family| {
        let below_top = PartitioningPolicy::new([false, true]);
        let options = fjall::KeyspaceCreateOptions::default()
            .index_block_partitioning_policy(below_top.clone())
            .filter_block_partitioning_policy(below_top);
        database.keyspace(family, || options).unwrap()
    });
    for (name, value) in rows() {
        families[0].insert(name, value).unwrap();
    }
    families[0].rotate_memtable_and_wait().unwrap();
    wait_until(|| families[0].l0_table_count() == 0);
    drop((families, database));
    assert!(cost_of_lookup(old.path()) > 500_000);

    let engine = open(old.path());
    let tables = engine.tables();
    let purge = TreePurge::of_whole_indexes(tables.compactor(RECORDS)).unwrap();
    assert!(purge.run(&|_| true).unwrap());
    assert!(TreePurge::of_whole_indexes(tables.compactor(RECORDS)).is_none());
    drop(purge);
    drop((tables, engine));
    assert!(cost_of_lookup(old.path()) < 32_000);
}
