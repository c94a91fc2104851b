//! What the threads that [prefetch](super::prefetch) share: their queue, and which rows they have fetched lately.

use std::collections::HashSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use sterna_core::state::Prefetch;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::disk::Error;
use crate::mutex::lock;
use crate::threads::Queue;

/// The most records that are fetched for one task, or for one wait of the writer.
pub(super) const RECORDS_MAX: usize = 1_024;
/// While more records wait, no task is deferred for further ones.
const WAITING_MAX: usize = 16 * RECORDS_MAX;
/// At least so many fetched rows are remembered. That must outlast the wait of a task, or it would be deferred again.
const REMEMBERED_MIN: usize = 4 * WAITING_MAX;

pub(super) type Job = Box<dyn FnOnce() -> Result<(), Error> + Send>;

#[derive(Default)]
pub(crate) struct Prefetcher {
    pub(super) jobs: Queue<Job>,
    /// The number of threads that have been started.
    pub(super) threads: Mutex<usize>,
    pub(super) waiting: AtomicUsize,
    /// The hashes of the rows that were fetched lately, and before that. They are taken to be in some cache.
    fetched: Mutex<[HashSet<u64>; 2]>,
}

impl Prefetcher {
    /// Whether tasks may be deferred for so many more records.
    pub(super) fn has_room(&self, records: usize) -> bool {
        self.waiting.load(Relaxed) + records <= WAITING_MAX
    }

    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.load(Relaxed) == 0
    }

    pub(super) fn has_fetched(&self, record: &Prefetch) -> bool {
        let hash = hash_of(record);
        lock(&self.fetched).iter().any(|it| it.contains(&hash))
    }

    pub(super) fn on_fetched(&self, record: &Prefetch) {
        self.waiting.fetch_sub(1, Relaxed);

        let [latest, earlier] = &mut *lock(&self.fetched);
        if latest.len() >= REMEMBERED_MIN {
            std::mem::swap(latest, earlier);
            latest.clear();
        }
        latest.insert(hash_of(record));
    }
}

/// A record and its summary are fetched apart.
fn hash_of(record: &Prefetch) -> u64 {
    xxh3_64_with_seed(&record.first_row(), record.is_overwritten.into())
}
