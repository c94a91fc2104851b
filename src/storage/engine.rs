//! The fjall database.
//!
//! fjall 3 requires some care:
//! - One thread writes. It takes a snapshot after each commit, and everybody reads snapshots.
//! - After a failed sync the process aborts, and nothing is dropped.
//! - A new database is created in a temporary directory and then renamed: fjall cannot open a half-created one.

use std::fs;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use fjall::config::PartitioningPolicy;
use fjall::{
    AbstractTree as _, Database, Keyspace, KeyspaceCreateOptions, PersistMode, Readable as _,
};
use sterna_core::{ColumnFamily, Order, Read, Span, StoreError, Visit};

use super::buffer::Change;
use super::damage::{COMMIT, DataState};
use super::error::{engine_error, file_error};
use super::file::{self, STORE};
use super::gaps::{self, Gaps};
use super::name_filter::NameFilter;
use super::pacing::MergePacer;
use super::row_cache::RowCache;
use super::tail::{Tail, TailFile};
use super::{CacheSize, Error, journal, release};

/// Table files that stay open. Reading from another one costs some microseconds more. Several nodes and their clients may share
/// the process's limit of open files: see `src/cli/serve/file_limit.rs`.
const OPEN_TABLES_MAX: usize = 32;
/// Threads for flushes and compactions. With two or more, one spins while the others are busy with compactions.
const WORKERS: usize = 1;
/// The engine's own limit for memtables is this multiple of ours, so it is never reached. Beyond it, each commit asks the worker to rotate
/// the memtable. During a compaction these requests could fill the worker's queue, and block it forever.
const ENGINE_LIMIT_FACTOR: u64 = 16;
/// Total journal size in bytes at which idle memtables are flushed too. Journals may still grow larger.
const JOURNAL_BYTES: u64 = 192 << 20;
/// A database with more bytes of records gets no [`NameFilter`], because reading them after a start would keep the disk busy for long.
const FILTERED_BYTES_MAX: u64 = 1 << 30;
/// The version of the engine's files.
const ENGINE_VERSION: u8 = 3;
/// The names of the column families.
const FAMILIES: [&str; 3] = ["records", "logs", "meta"];

pub(super) struct Engine {
    database: Database,
    keyspaces: Keyspaces,
    tail: TailFile,
    gaps: Gaps,
    rows: RowCache,
    names: Arc<NameFilter>,
}

/// The engine's tables.
pub(super) struct Tables {
    pub(super) database: Database,
    pub(super) keyspaces: [Keyspace; 3],
}

#[derive(Clone)]
struct Keyspaces {
    records: Keyspace,
    logs: Keyspace,
    meta: Keyspace,
}

impl Keyspaces {
    fn all(&self) -> [&Keyspace; 3] {
        [&self.records, &self.logs, &self.meta]
    }

    fn get(&self, space: ColumnFamily) -> &Keyspace {
        match space {
            ColumnFamily::Records => &self.records,
            ColumnFamily::Logs => &self.logs,
            ColumnFamily::Meta => &self.meta,
        }
    }
}

impl Engine {
    /// Opens the database in the directory `store` of a data directory. Creates what does not exist.
    pub(super) fn open(data: &Path, cache: CacheSize) -> Result<Self, Error> {
        let path = data.join(STORE);
        fs::create_dir_all(data).map_err(file_error("create the directory", data))?;
        let exists = file::exists(&path)?;
        let mut tail = TailFile::open(data)?;
        if !exists {
            create(data, &path, &mut tail)?;
        }
        check_version(&path)?;
        check_families(&path)?;
        journal::check(&path)?;
        let (database, keyspaces) = open(&path, cache)?;
        Ok(Self {
            database,
            keyspaces,
            tail,
            gaps: Gaps::default(),
            rows: RowCache::new(cache.row_cache_bytes()),
            names: Arc::new(NameFilter::new(cache.name_filter_bytes())),
        })
    }

    /// Commits changes as one batch, and waits until it is on disk. Then writes `tail`, the batch's position, to the file `tail`.
    pub(super) fn commit(
        &self,
        changes: impl IntoIterator<Item = (ColumnFamily, Change)>,
        tail: Tail,
    ) -> Result<(), Error> {
        // fdatasync also syncs the metadata that is needed to read the data, such as the length.
        let mut batch = self
            .database
            .batch()
            .durability(Some(PersistMode::SyncData));
        self.gaps.begin_version();
        self.rows.begin_version();

        for (space, (name, value)) in changes {
            self.rows.forget(space, &name);
            if space == ColumnFamily::Records && value.is_some() {
                self.names.add(&name);
            }
            if space == gaps::SPACE && value.is_some() {
                self.gaps.note_put(&name);
            }
            let keyspace = self.keyspaces.get(space);
            match value {
                Some(value) => batch.insert(keyspace, name, value),
                None => batch.remove(keyspace, name),
            }
        }
        batch.commit().map_err(engine_error(COMMIT))?;
        // Write the tail before a memtable is flushed. Otherwise damage of the journal would go unnoticed, and some column families would
        // have later batches than others.
        if let Err(error) = self.tail.write(tail) {
            tracing::warn!(%error, "cannot write the file `tail`");
        }
        for space in ColumnFamily::ALL {
            let keyspace = self.keyspaces.get(space);
            if keyspace.tree.active_memtable().size() > memtable_bytes(space) {
                keyspace.rotate_memtable().map_err(engine_error(COMMIT))?;
            }
        }
        Ok(())
    }

    /// Rotates all memtables that are not empty. The engine flushes them in the background.
    pub(super) fn flush(&self) -> Result<(), Error> {
        for keyspace in self.keyspaces.all() {
            keyspace.rotate_memtable().map_err(engine_error(COMMIT))?;
        }
        Ok(())
    }

    /// The tables, for merging.
    pub(super) fn tables(&self) -> Tables {
        Tables {
            database: self.database.clone(),
            keyspaces: self.keyspaces.all().map(Keyspace::clone),
        }
    }

    /// The last batch that was synced before the database was opened.
    pub(super) fn tail(&self) -> Option<Tail> {
        self.tail.at_open
    }

    /// The state after the last commit. Must not be called during a commit.
    pub(super) fn snapshot(&self) -> EngineSnapshot {
        EngineSnapshot {
            snapshot: self.database.snapshot(),
            keyspaces: self.keyspaces.clone(),
            gaps: self.gaps.newest(),
            rows: self.rows.newest(),
            names: Arc::clone(&self.names),
        }
    }
}

/// The size of a full memtable in bytes. Up to five of each may be alive when the disk is slower than the writes.
fn memtable_bytes(space: ColumnFamily) -> u64 {
    match space {
        ColumnFamily::Records => 16 << 20,
        ColumnFamily::Logs | ColumnFamily::Meta => 8 << 20,
    }
}

/// Checks that all column families are there. The engine would create a missing one anew, and delete what it does not know.
fn check_families(store: &Path) -> Result<(), Error> {
    // Keyspace 0 has the engine's own metadata.
    for index in 0..=FAMILIES.len() {
        let current = store.join(format!("keyspaces/{index}/current"));
        if !file::exists(&current)? {
            let what = "a column family is missing";
            return Err(Error::Corrupt { what });
        }
    }
    Ok(())
}

/// Where the engine keeps the tables of a column family. It numbers the families as they are created.
pub(super) fn tables_directory(store: &Path, family: &str) -> Option<PathBuf> {
    let number = 1 + FAMILIES.iter().position(|name| *name == family)?;
    Some(store.join(format!("keyspaces/{number}/tables")))
}

/// Creates an empty database in a temporary directory, and renames it when it is complete.
fn create(data: &Path, path: &Path, tail: &mut TailFile) -> Result<(), Error> {
    let temporary = data.join("store.new");
    if file::exists(&temporary)? {
        fs::remove_dir_all(&temporary)
            .map_err(file_error("remove the unfinished directory", &temporary))?;
    }
    drop(open(&temporary, CacheSize::MIN)?);
    release::claim(&temporary)?;
    // The tail of a removed store does not apply to the new one.
    tail.reset()
        .map_err(file_error("reset the file `tail` in", data))?;
    fs::rename(&temporary, path).map_err(file_error("rename the new directory", &temporary))?;
    file::sync_directory(data).map_err(file_error("sync the directory", data))
}

/// Refuses a database of a later version of the engine, before its files look like damaged ones.
fn check_version(path: &Path) -> Result<(), Error> {
    // The engine reports a file that cannot be read.
    let content = fs::read(path.join("version")).unwrap_or_default();
    let [b'F', b'J', b'L', version, ..] = *content else {
        return Ok(());
    };
    // The version byte has no checksum. If the journals have the known format, that byte is damaged.
    if version == ENGINE_VERSION || journal::has_batches(path).unwrap_or(false) {
        return Ok(());
    }
    Err(Error::Newer {
        what: format!(
            "the database has version {version}, and this release reads version {ENGINE_VERSION}"
        ),
    })
}

fn open(path: &Path, cache: CacheSize) -> Result<(Database, Keyspaces), Error> {
    let store = path.to_owned();
    let database = Database::builder(path)
        .with_compaction_filter_factories(Arc::new(move |family| {
            Some(Arc::new(MergePacer::new(tables_directory(&store, family)?)))
        }))
        .cache_size(cache.block_cache_bytes())
        .max_cached_files(Some(OPEN_TABLES_MAX))
        .max_journaling_size(JOURNAL_BYTES)
        .worker_threads(WORKERS)
        .open()
        .map_err(|cause| {
            if matches!(cause, fjall::Error::Locked) {
                Error::InUse
            } else {
                engine_error("open the database")(cause)
            }
        })?;
    if database.keyspace_exists("rows") {
        return Err(Error::Foreign {
            what: "it was written by a version of Sterna that this one cannot read. Export it with that version, and import",
        });
    }
    let names = database.list_keyspace_names();
    if let Some(name) = names.iter().find(|name| !FAMILIES.contains(&&***name)) {
        return Err(Error::Newer {
            what: format!(
                "the database has the column family `{name}`, which this release does not know"
            ),
        });
    }
    let keyspace = |name, space| {
        let limit = memtable_bytes(space) * ENGINE_LIMIT_FACTOR;
        database
            .keyspace(name, || {
                // Otherwise a read that misses the cache loads the whole index and filter of a table. Those of level 0 stay in memory.
                let in_parts = PartitioningPolicy::new([false, true]);
                KeyspaceCreateOptions::default()
                    .max_memtable_size(limit)
                    .index_block_partitioning_policy(in_parts.clone())
                    .filter_block_partitioning_policy(in_parts)
            })
            .map_err(engine_error("open a keyspace of the database"))
    };
    let [records, logs, meta] = FAMILIES;
    let keyspaces = Keyspaces {
        records: keyspace(records, ColumnFamily::Records)?,
        logs: keyspace(logs, ColumnFamily::Logs)?,
        meta: keyspace(meta, ColumnFamily::Meta)?,
    };
    Ok((database, keyspaces))
}

/// A fixed state of the database.
pub(super) struct EngineSnapshot {
    snapshot: fjall::Snapshot,
    keyspaces: Keyspaces,
    gaps: Gaps,
    /// Only [short reads](super::short_read) use it.
    pub(super) rows: RowCache,
    names: Arc<NameFilter>,
}

impl EngineSnapshot {
    /// Adds all names to the [`NameFilter`], and begins to use it. No older snapshot may be read afterwards. Stops when `go_on` breaks.
    pub(super) fn complete_filter(&self, go_on: impl Fn() -> ControlFlow<()>) {
        let records = &self.keyspaces.records;
        if records.approximate_len() > self.names.capacity()
            || records.disk_space() > FILTERED_BYTES_MAX
        {
            return;
        }

        for row in self.snapshot.iter(records) {
            match row.key() {
                Ok(name) if go_on().is_continue() => self.names.add(&name),
                // Whoever needs the row, or the scrub, will report the damage.
                Ok(_) | Err(_) => return,
            }
        }
        self.names.mark_complete();
    }

    /// The size of all tables in bytes.
    pub(super) fn disk_space(&self) -> u64 {
        self.keyspaces.all().map(Keyspace::disk_space).iter().sum()
    }

    /// The size of the tables that lie within a span, and that of all tables that overlap it.
    pub(super) fn table_bytes(&self, space: ColumnFamily, span: &Span) -> Range<u64> {
        let version = self.keyspaces.get(space).tree.current_version();
        let runs = version.iter_levels().flat_map(|level| level.iter());

        let mut bytes = 0..0;
        for table in runs.flat_map(|run| run.iter()) {
            let keys = &table.metadata.key_range;
            if span.contains(keys.min()) && span.contains(keys.max()) {
                bytes.start += table.metadata.file_size;
            }
            if keys.overlaps_with_bounds(&span.bounds()) {
                bytes.end += table.metadata.file_size;
            }
        }
        bytes
    }

    /// The size of the active memtables in bytes. On disk, only the journal has their rows.
    pub(super) fn unflushed_bytes(&self) -> u64 {
        let keyspaces = self.keyspaces.all().into_iter();
        keyspaces.map(|it| it.tree.active_memtable().size()).sum()
    }
}

impl Read for EngineSnapshot {
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if space == ColumnFamily::Records && self.names.excludes(name) {
            return Ok(None);
        }

        let found = self.snapshot.get(self.keyspaces.get(space), name);
        let found = found.map_err(unreadable(space, name))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.gaps.scan((space, span, order), visit, |span, visit| {
            if span.is_empty() {
                return Ok(());
            }
            let keyspace = self.keyspaces.get(space);
            for entry in order.arrange(self.snapshot.range::<&[u8], _>(keyspace, span.bounds())) {
                let (name, value) = entry.into_inner().map_err(unreadable(space, &span.from))?;
                // Copied: the engine's slice would keep a whole block in memory.
                if visit(&name, &Bytes::copy_from_slice(&value)).is_break() {
                    break;
                }
            }
            Ok(())
        })
    }
}

fn unreadable(space: ColumnFamily, name: &[u8]) -> impl FnOnce(fjall::Error) -> StoreError {
    move |cause| {
        let text = cause.to_string();
        tracing::error!(error = text, "the database cannot be read");
        let action = "read the database";
        match (Error::Engine { action, cause }).data_state() {
            DataState::Damaged => StoreError::Damaged {
                space,
                name: name.to_vec(),
            },
            DataState::Suspect | DataState::Intact => StoreError::Unreadable(text),
        }
    }
}
