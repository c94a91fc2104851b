//! Reads rows on many threads while the store is *cold*, that is, while many lookups wait for the disk. A disk answers dozens of reads in
//! about the time of one. While the data fits into memory, none of this runs, and the threads do not exist.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use sterna_core::ColumnFamily;
use sterna_core::state::Prefetch;
use tokio::time::Instant;

use super::prefetch_pool::{Job, RECORDS_MAX};
use super::state::StoreState;
use crate::disk::Error;
use crate::mutex::lock;
use crate::threads::Worker;

/// The reads that may wait for the disk at once.
const THREADS: usize = 32;

struct PrefetchThread;

impl Worker for PrefetchThread {
    const NAME: &str = "sterna-prefetch";
    /// There are many of these threads, and they run no script.
    const STACK_BYTES: usize = 2 << 20;
    type Request = Job;

    fn on_request(&mut self, job: Job) -> Result<(), Error> {
        job()
    }
}

impl StoreState {
    pub(super) fn is_cold(&self) -> bool {
        self.table_reads.are_cold()
    }

    /// Whether reading a record will probably wait for the disk.
    pub(super) fn needs_disk(&self, record: &Prefetch) -> bool {
        let name = record.first_row();
        let (snapshot, space) = (self.snapshots.load(), ColumnFamily::Records);

        !self.prefetcher.has_fetched(record)
            && snapshot.buffered(space, &name).is_none()
            && snapshot.database.get_in_memory(space, &name).is_none()
    }

    /// Reads records side by side, at least one. Then calls `done`, unless the store has stopped.
    pub(super) fn prefetch(
        self: &Arc<Self>,
        records: &[Prefetch],
        done: impl FnOnce(&Self) -> Result<(), Error> + Clone + Send + 'static,
    ) {
        self.prefetcher.waiting.fetch_add(records.len(), Relaxed);
        let shares = records.chunks(records.len().div_ceil(THREADS).max(1));
        let unfinished = Arc::new(AtomicUsize::new(shares.len()));

        for share in shares.map(<[Prefetch]>::to_vec) {
            let unfinished = Arc::clone(&unfinished);
            let done = done.clone();

            self.read_in_pool(move |shared| {
                for record in share {
                    record.read(&*shared.snapshots.load())?;
                    shared.prefetcher.on_fetched(&record);
                }

                let is_last = unfinished.fetch_sub(1, Relaxed) == 1;
                if is_last { done(shared) } else { Ok(()) }
            });
        }
    }

    /// Reads the records of the writer's next batch.
    pub(super) fn prefetch_and_wait(self: &Arc<Self>, records: impl Iterator<Item = Prefetch>) {
        let records: Vec<Prefetch> = records.filter(|it| self.needs_disk(it)).collect();

        for records in records.chunks(RECORDS_MAX).filter(|it| it.len() > 1) {
            // If the store stops meanwhile, the sender is dropped, and the writer reads the rows itself.
            let (done, finished) = flume::bounded(1);
            self.prefetch(records, move |_| {
                _ = done.send(());
                Ok(())
            });
            _ = finished.recv();

            self.watchdog.writer.set(Some(Instant::now()));
        }
    }

    /// Runs a read on one of the threads. Each of the first calls starts one.
    pub(super) fn read_in_pool(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> Result<(), Error> + Send + 'static,
    ) {
        let (shared, jobs) = (Arc::clone(self), &self.prefetcher.jobs);
        jobs.send(Box::new(move || read(&shared)));

        let mut threads = lock(&self.prefetcher.threads);
        if *threads < THREADS {
            match self.threads.start(PrefetchThread, jobs) {
                Ok(()) => *threads += 1,
                Err(error) if *threads == 0 => self.threads.fail(&error),
                Err(error) => tracing::debug!(%error, "cannot start another thread that reads"),
            }
        }
    }
}
