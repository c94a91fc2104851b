//! Reads rows on many threads while the store is *cold*, that is, while many lookups wait for the disk. A disk answers dozens of reads in
//! about the time of one. While the data fits into memory, none of this runs, and the threads do not exist.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use sterna_core::ColumnFamily;
use sterna_core::state::Prefetch;
use tokio::time::Instant;

use super::Error;
use super::mutex::lock;
use super::prefetch_pool::RECORDS_MAX;
use super::state::StoreState;

/// The reads that may wait for the disk at once.
const THREADS: usize = 32;

impl StoreState {
    pub(super) fn is_cold(&self) -> bool {
        self.table_reads.are_cold()
    }

    /// Whether reading a record will probably wait for the disk.
    pub(super) fn needs_disk(&self, record: &Prefetch) -> bool {
        let name = record.first_row();
        let snapshot = self.snapshots.load();

        !self.prefetcher.has_fetched(record)
            && snapshot.buffered(ColumnFamily::Records, &name).is_none()
            && snapshot
                .database
                .get_in_memory(ColumnFamily::Records, &name)
                .is_none()
    }

    /// Reads records side by side, at least one. Then calls `done`, unless the store has stopped.
    pub(super) fn prefetch(
        self: &Arc<Self>,
        records: &[Prefetch],
        done: impl FnOnce(&Self) + Clone + Send + 'static,
    ) {
        self.prefetcher.waiting.fetch_add(records.len(), Relaxed);
        let shares = records.chunks(records.len().div_ceil(THREADS).max(1));
        let unfinished = Arc::new(AtomicUsize::new(shares.len()));

        for share in shares.map(<[Prefetch]>::to_vec) {
            let unfinished = Arc::clone(&unfinished);
            let done = done.clone();

            self.read_in_pool(move |shared| {
                for record in share {
                    if let Err(error) = record.read(&*shared.snapshots.load()) {
                        return shared.fail(&error.into());
                    }
                    shared.prefetcher.on_fetched(&record);
                }

                if unfinished.fetch_sub(1, Relaxed) == 1 {
                    done(shared);
                }
            });
        }
    }

    /// Reads the records of the writer's next batch.
    pub(super) fn prefetch_and_wait(self: &Arc<Self>, records: impl Iterator<Item = Prefetch>) {
        let records: Vec<Prefetch> = records.filter(|it| self.needs_disk(it)).collect();

        for records in records.chunks(RECORDS_MAX).filter(|it| it.len() > 1) {
            // If the store stops meanwhile, the sender is dropped, and the writer reads the rows itself.
            let (done, finished) = flume::bounded(1);
            self.prefetch(records, move |_| _ = done.send(()));
            _ = finished.recv();

            self.watchdog.writer.set(Some(Instant::now()));
        }
    }

    /// Runs a read on one of the threads. Each of the first calls starts one.
    pub(super) fn read_in_pool(self: &Arc<Self>, read: impl FnOnce(&Self) + Send + 'static) {
        let mut pool = lock(&self.prefetcher.pool);
        let Some(jobs) = &pool.jobs else { return };

        // This cannot fail, because `self` has a receiver.
        let shared = Arc::clone(self);
        _ = jobs.send(Box::new(move || read(&shared)));

        if pool.threads.len() < THREADS {
            let shared = Arc::clone(self);
            let run = move || {
                shared.watch_thread();
                shared.prefetcher.queue.iter().for_each(|job| job());
            };

            match thread::Builder::new()
                .name("sterna-prefetch".to_owned())
                .spawn(run)
            {
                Ok(thread) => pool.threads.push(thread),
                Err(cause) if pool.threads.is_empty() => self.fail(&Error::Thread(cause)),
                Err(error) => tracing::debug!(%error, "cannot start another thread that reads"),
            }
        }
    }
}
