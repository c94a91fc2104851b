//! The fjall database.
//!
//! fjall 3 requires some care:
//! - One thread writes. It takes a snapshot after each commit, and everybody reads snapshots.
//! - After a failed sync the process aborts, and nothing is dropped.
//! - A new database is created in a temporary directory and then renamed: fjall cannot open a half-created one.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use fjall::config::PartitioningPolicy;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode, Slice};
use sterna_core::ColumnFamily;

use super::buffer::Change;
use super::engine_snapshot::{EngineSnapshot, of_family};
use super::gaps::Gaps;
use super::journal;
use super::name_filter::NameFilter;
use super::row_cache::RowCache;
use super::table_reads::TableReads;
use crate::CacheSize;
use crate::disk::{COMMIT, Error, STORE, Tail, TailFile, engine_error, file, file_error, release};
use crate::lsm::{self, Compactor, MARKER_NAME, Pace, Throttle, Tree, View};
use crate::mutex::lock;
use crate::threads::Disposal;

/// Table files that stay open. Reading from another one costs some microseconds more. Several nodes and their clients may share
/// the process's limit of open files: see `src/cli/serve/file_limit.rs`.
const OPEN_TABLES_MAX: usize = 32;
/// The engine's threads. They replace and delete journals. On the way, they may flush a tree, and compact some of its tables.
const WORKERS: usize = 1;
/// The engine's own limit for a memtable, which ours keeps it from reaching. Beyond it, each commit asks the worker to rotate the memtable.
/// These requests could fill the worker's queue, and block it forever.
const ENGINE_MEMTABLE_BYTES: u64 = 256 << 20;
/// No value has this name. It lies before all rows of partitions, but after the [`marker`]. That stays at the start of the last level,
/// and the engine takes a table down in a small step only if the last level encloses it.
pub(crate) const UNUSED_NAME: &[u8] = &[0, 0, 0];
/// The version of the engine's files.
const ENGINE_VERSION: u8 = 3;
/// The names of the column families.
const FAMILIES: [&str; 3] = ["records", "logs", "meta"];

pub(crate) struct Engine {
    tables: Tables,
    /// The state after the last commit.
    newest: Mutex<EngineSnapshot>,
    /// The memtables are flushed when they have this size together.
    memtable_bytes: u64,
    pub(crate) tail: TailFile,
    /// Whether the journal ended with a batch that was incomplete or damaged.
    pub(crate) had_damaged_journal: bool,
}

/// The engine's tables.
#[derive(Clone)]
pub(crate) struct Tables {
    pub(crate) database: Database,
    /// One for each column family.
    pub(crate) compactors: [Arc<Compactor>; 3],
    pub(crate) disposal: Disposal,
    pub(crate) throttle: Arc<Throttle>,
}

impl Tables {
    pub(crate) fn compactor(&self, space: ColumnFamily) -> &Compactor {
        of_family(&self.compactors, space).as_ref()
    }
}

impl Engine {
    /// Opens the database in the directory `store` of a data directory. Creates what does not exist.
    pub(crate) fn open(data: &Path, cache: CacheSize) -> Result<Self, Error> {
        let path = data.join(STORE);
        fs::create_dir_all(data).map_err(file_error("create the directory", data))?;
        let exists = file::exists(&path)?;
        let mut tail = TailFile::open(data)?;
        if !exists {
            create(data, &path, &mut tail)?;
        }
        check_version(&path)?;
        check_families(&path)?;
        let had_damaged_journal = journal::check(&path)?;
        let tables = open_and_update(&path, cache)?;

        let view = |compactor: &Compactor| {
            View::of(&compactor.tree)
                .map(Arc::new)
                .map_err(engine_error(COMMIT))
        };
        let [records, logs, meta] = &tables.compactors;
        let newest = EngineSnapshot {
            views: [view(records)?, view(logs)?, view(meta)?],
            before: tables.database.seqno(),
            gaps: Gaps::default(),
            rows: RowCache::new(cache.row_cache_bytes()),
            names: Arc::new(NameFilter::new(cache.name_filter_bytes())),
            table_reads: Arc::new(TableReads::new(cache.row_cache_bytes())),
        };

        Ok(Self {
            tables,
            newest: Mutex::new(newest),
            memtable_bytes: cache.buffer_bytes(),
            tail,
            had_damaged_journal,
        })
    }

    /// Commits changes as one batch, and waits until it is on disk. Then writes `tail`, the batch's position, to the file `tail`.
    pub(crate) fn commit(
        &self,
        changes: impl IntoIterator<Item = (ColumnFamily, Change)>,
        tail: Tail,
    ) -> Result<(), Error> {
        let (database, compactors) = (&self.tables.database, &self.tables.compactors);
        let mut newest = lock(&self.newest);
        newest.gaps.begin_version();
        newest.rows.begin_version();

        // fdatasync also syncs the metadata that is needed to read the data, such as the length.
        let mut batch = database.batch().durability(Some(PersistMode::SyncData));
        let mut changed = BTreeSet::new();
        for (space, (name, value)) in changes {
            changed.insert(space);
            newest.rows.forget(space, &name);
            if space == ColumnFamily::Records && value.is_some() {
                newest.names.add(&name);
            }
            if value.is_some() {
                newest.gaps.note_put(space, &name);
            }

            let keyspace = &of_family(compactors, space).tree.keyspace;
            match value {
                Some(value) => batch.insert(keyspace, name, value),
                None => batch.remove(keyspace, name),
            }
        }

        // The engine deletes a journal when each column family has a later row in a table. Compactions may have dropped all such rows.
        // A family that has changes needs no further one, which would keep its next table from lying within one keyspace.
        let has_old_journal = database.journal_count() > 1;
        for space in ColumnFamily::ALL {
            // The small tables of a single change log would overlap nothing, so the engine would pile them up without compacting them.
            let needs_overlap = space == ColumnFamily::Logs && changed.contains(&space);
            let needs_later_row = has_old_journal && !changed.contains(&space);
            if needs_later_row || needs_overlap {
                batch.remove(&of_family(compactors, space).tree.keyspace, UNUSED_NAME);
            }
        }
        batch.commit().map_err(engine_error(COMMIT))?;

        // Write the tail before a memtable is flushed. Otherwise damage of the journal would go unnoticed, and some column families would
        // have later batches than others.
        if let Err(error) = self.tail.write(tail) {
            tracing::warn!(%error, "cannot write the file `tail`");
        }

        newest.before = database.seqno();
        newest.gaps = newest.gaps.newest();
        newest.rows = newest.rows.newest();
        drop(newest);
        self.refresh().map(drop)
    }

    pub(crate) fn is_flush_due(&self) -> bool {
        let trees = self.tables.compactors.iter().map(|it| &it.tree);
        trees.map(Tree::memtable_bytes).sum::<u64>() >= self.memtable_bytes
    }

    /// Writes all memtables to tables, so that no column family needs the journal any more. Must not be called during a commit.
    pub(crate) fn flush(&self) -> Result<(), Error> {
        let compactors = &self.tables.compactors;
        let mut changed: Vec<_> = compactors
            .iter()
            .filter(|it| it.tree.memtable_rows() > 0)
            .collect();

        // The engine's worker gets the smallest tree, because the next journal waits while it compacts there.
        changed.sort_by_cached_key(|it| it.tree.keyspace.disk_space() + it.tree.memtable_bytes());
        let Some((smallest, others)) = changed.split_first() else {
            return Ok(());
        };

        let failed = engine_error(COMMIT);
        for other in others {
            other.tree.flush(other.pace.pacer()).map_err(&failed)?;
        }
        smallest.tree.flush_with_journal().map_err(failed)?;
        self.refresh()?;

        for compactor in compactors {
            compactor.on_flush();
        }
        Ok(())
    }

    /// Lets the next snapshot read the tables that were written meanwhile. Returns whether there are any.
    pub(crate) fn refresh(&self) -> Result<bool, Error> {
        let mut newest = lock(&self.newest);
        let mut has_changed = false;

        for (view, compactor) in newest.views.iter_mut().zip(&self.tables.compactors) {
            if !view.is_current(&compactor.tree) {
                *view = Arc::new(View::of(&compactor.tree).map_err(engine_error(COMMIT))?);
                has_changed = true;
            }
        }
        Ok(has_changed)
    }

    /// Lets the next snapshot read rows that were replaced beside the commits. Its caches would show the old ones.
    pub(crate) fn reset_caches(&self) {
        let mut newest = lock(&self.newest);
        newest.gaps = Gaps::default();

        newest.rows.begin_version();
        newest.rows.clear();
        newest.rows = newest.rows.newest();
    }

    /// The tables, for compactions.
    pub(crate) fn tables(&self) -> Tables {
        self.tables.clone()
    }

    /// The state after the last commit.
    pub(crate) fn snapshot(&self) -> EngineSnapshot {
        lock(&self.newest).clone()
    }
}

/// A row for each column family that is never deleted. The metadata has the identity of the store instead.
///
/// At a start, the engine replays what its journal has beyond the newest row in a family's tables. Dropping tables may remove the newest
/// rows, and the journal would then bring all of them back. A flushed marker prevents that. A tombstone would not do, because a
/// compaction may drop it.
pub(crate) fn marker() -> [(ColumnFamily, Change); 2] {
    let row = || (MARKER_NAME.into(), Some(Slice::empty()));
    [(ColumnFamily::Records, row()), (ColumnFamily::Logs, row())]
}

/// Checks that all column families are there, with intact lists of their tables. The engine would create a missing one anew, and delete what it does not know.
fn check_families(store: &Path) -> Result<(), Error> {
    // Keyspace 0 has the engine's own metadata.
    for index in 0..=FAMILIES.len() {
        let tree = store.join(format!("keyspaces/{index}"));
        if !file::exists(&tree.join("current"))? {
            let what = "a column family is missing";
            return Err(Error::Corrupt { what });
        }

        let is_intact = lsm::has_intact_manifest(&tree).map_err(fjall::Error::Io);
        if !is_intact.map_err(engine_error("read the list of tables"))? {
            let what = "the list of a column family's tables fails its checksum";
            return Err(Error::Corrupt { what });
        }
    }
    Ok(())
}

/// Where the engine keeps the tables of a column family. It numbers the families as they are created.
pub(crate) fn tables_directory(store: &Path, space: ColumnFamily) -> PathBuf {
    let number = of_family(&[1, 2, 3], space);
    store.join(format!("keyspaces/{number}/tables"))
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

/// Opens the database, and gives it the settings of a new one.
fn open_and_update(path: &Path, cache: CacheSize) -> Result<Tables, Error> {
    let tables = open(path, cache)?;
    let mut keyspaces = tables.compactors.iter().map(|it| &it.tree.keyspace);
    if keyspaces.all(lsm::has_partitioned_indexes) {
        return Ok(tables);
    }

    drop(tables);
    lsm::partition_indexes(path, FAMILIES.len() as u64).map_err(engine_error(COMMIT))?;
    open(path, cache)
}

fn open(path: &Path, cache: CacheSize) -> Result<Tables, Error> {
    let throttle = Arc::default();
    let paces = ColumnFamily::ALL
        .map(|space| Pace::new(tables_directory(path, space), Arc::clone(&throttle)));
    let filters = paces.clone();

    let database = Database::builder(path)
        .with_compaction_filter_factories(Arc::new(move |family| {
            let index = FAMILIES.iter().position(|name| *name == family)?;
            Some(Arc::new(filters.get(index)?.clone()))
        }))
        .cache_size(cache.block_cache_bytes())
        .max_cached_files(Some(OPEN_TABLES_MAX))
        // Beyond this, the engine would flush by itself.
        .max_journaling_size(u64::MAX)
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

    let disposal = Disposal::default();
    let compactor = |space| -> Result<_, Error> {
        let tree = Tree {
            keyspace: open_family(&database, space)?,
            disposal: disposal.clone(),
        };
        let pace = of_family(&paces, space).clone();
        Ok(Arc::new(Compactor::new(space, tree, pace, cache)))
    };
    let compactors = [
        compactor(ColumnFamily::Records)?,
        compactor(ColumnFamily::Logs)?,
        compactor(ColumnFamily::Meta)?,
    ];

    Ok(Tables {
        database,
        compactors,
        disposal,
        throttle,
    })
}

fn open_family(database: &Database, space: ColumnFamily) -> Result<Keyspace, Error> {
    let options = || {
        // Otherwise a read that misses the cache loads the whole index and filter of a table. The top level needs it, too,
        // because sorted tables are moved down from there as they are.
        let in_parts = PartitioningPolicy::new([true, true]);
        KeyspaceCreateOptions::default()
            .max_memtable_size(ENGINE_MEMTABLE_BYTES)
            .index_block_partitioning_policy(in_parts.clone())
            .filter_block_partitioning_policy(in_parts)
    };

    let name: &&str = of_family(&FAMILIES, space);
    database
        .keyspace(name, options)
        .map_err(engine_error("open a keyspace of the database"))
}
