//! Keeps flushes and compactions out of the way of the write-ahead log.
//!
//! The engine writes a table of 64 MiB into the page cache, and then syncs it. A sync of the log, and with it every client, would wait
//! until the disk has written all that. So a growing table is synced after each step. For compactions, the engine has no option for this, but
//! calls a compaction filter for each row.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use fjall::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};
use tokio::time::Instant;

use super::throttle::Throttle;
use crate::threads::ENGINE_THREAD;

/// The rows of a step, before compression. A disk of 125 MB/s takes 17 ms for them.
const STEP_BYTES: usize = 2 << 20;
/// A compaction that has time pauses after each step for as long as that has taken, up to this limit.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Controls the compactions of a column family.
#[derive(Clone)]
pub(crate) struct Pace {
    /// The directory with its tables.
    tables: PathBuf,
    throttle: Arc<Throttle>,
    is_urgent: Arc<AtomicBool>,
    is_stopped: Arc<AtomicBool>,
}

impl Pace {
    pub(crate) fn new(tables: PathBuf, throttle: Arc<Throttle>) -> Self {
        Self {
            tables,
            throttle,
            is_urgent: Arc::default(),
            is_stopped: Arc::default(),
        }
    }

    pub(super) fn set_urgent(&self, is_urgent: bool) {
        self.is_urgent.store(is_urgent, Relaxed);
    }

    /// A light load alone does not tell, because a writer that stands still causes none.
    fn has_time(&self) -> bool {
        !self.is_urgent.load(Relaxed) && self.throttle.is_load_light(Instant::now())
    }

    /// Makes our compactions fail at their next step. The next start deletes what they have written.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Relaxed)
    }

    /// A pacer for the tables that are begun from now on.
    pub(crate) fn pacer(&self) -> Pacer {
        Pacer {
            tables: self.tables.clone(),
            last_old_table: table_numbers(&self.tables).max(),
            synced_lengths: BTreeMap::new(),
            unsynced_bytes: 0,
        }
    }
}

impl Factory for Pace {
    fn name(&self) -> &'static str {
        "pacer"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(PacedCompaction {
            pace: self.clone(),
            pacer: self.pacer(),
            step_began: Instant::now(),
        })
    }
}

/// Syncs growing tables. The engine does not say which of them belongs to which flush or compaction.
pub(crate) struct Pacer {
    tables: PathBuf,
    last_old_table: Option<u64>,
    synced_lengths: BTreeMap<u64, u64>,
    unsynced_bytes: usize,
}

impl Pacer {
    /// Returns whether a step has ended.
    pub(super) fn on_row(&mut self, bytes: usize) -> io::Result<bool> {
        self.unsynced_bytes += bytes;
        if self.unsynced_bytes < STEP_BYTES {
            return Ok(false);
        }
        self.unsynced_bytes = 0;

        for number in table_numbers(&self.tables).filter(|it| Some(*it) > self.last_old_table) {
            let path = self.tables.join(number.to_string());

            // Pacing may be left out, for example without a free file descriptor. But the system may report a failed write only once.
            if let Ok(found) = path.metadata()
                && self.synced_lengths.insert(number, found.len()) != Some(found.len())
                && let Ok(table) = File::open(path)
            {
                table.sync_data()?;
            }
        }
        Ok(true)
    }
}

/// A compaction filter that keeps all rows.
struct PacedCompaction {
    pace: Pace,
    pacer: Pacer,
    step_began: Instant,
}

impl CompactionFilter for PacedCompaction {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        let has_step_ended = self.pacer.on_row(item.key().len() + item.value()?.len())?;

        // The journal waits for the engine's worker, and an error there would fail the last checkpoint.
        if !has_step_ended || thread::current().name() == Some(ENGINE_THREAD) {
            return Ok(Verdict::Keep);
        }

        if self.pace.is_stopped() {
            return Err(io::Error::other("the store is being closed").into());
        }
        if self.pace.has_time() {
            thread::park_timeout(self.step_began.elapsed().min(PAUSE_MAX));
        }

        self.step_began = Instant::now();
        Ok(Verdict::Keep)
    }
}

pub(crate) fn table_numbers(tables: &Path) -> impl Iterator<Item = u64> + use<> {
    let files = fs::read_dir(tables).into_iter().flatten().flatten();
    files.filter_map(|file| file.file_name().to_str()?.parse().ok())
}
