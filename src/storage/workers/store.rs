//! The threads of the store, and the interface between them and the node's event loop.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use sterna_consensus::Persist;
use sterna_core::node::{Applier, DiskReading, Input, Query, QueryAnswer, StoreOp};
use sterna_core::state::purge::{PurgeStep, SetAside};
use sterna_core::state::{Records, Size, estimate_size, spans};
use sterna_core::{ColumnFamily, PartitionId, SegmentId, StoreError, Wall, evaluation};
use tokio::sync::mpsc::Sender;
use tokio::time::Instant;

use super::checkpoint::{CheckpointThread, Waiters};
use super::copies::Copies;
use super::evaluate::Evaluators;
use super::ingester::IngesterThread;
use super::log_thread::{LogRequest, LogThread};
use super::maintenance::Maintenance;
use super::prefetch_pool::Prefetcher;
use super::purge::PurgeThread;
use super::reader::{ReadRequest, ReaderThread};
use super::reclaim::ReclaimThread;
use super::scrub::ScrubThread;
use super::stagers::Stagers;
use super::state::{Counters, ScrubStats, StoreState};
use super::wiper::WiperThread;
use super::writer::{WriteRequest, WriterThread};
use crate::database::{Pins, SnapshotPublisher};
use crate::disk::{
    DataDir, DataState, DiskCall, DiskSilence, Error, STORE, mark, real_path, release, watched,
};
use crate::lsm::Throttle;
use crate::mutex::lock;
use crate::open::{StoreFiles, StoreOptions, foreign_files, recover};
use crate::raft_log::ArchiveFiles;
use crate::threads::{DisposalThread, Queue, Threads, Watchdog};

/// Threads that answer queries.
const READERS: usize = 2;
/// Short queries that a reader answers together, so that threads wake each other less often.
const SHORT_QUERIES_MAX: usize = 16;

/// Counters of a store since its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoreStats {
    /// Committed batches.
    pub commits: u64,
    /// Syncs of the write-ahead log.
    pub syncs: u64,
    /// Total duration of the log's syncs in microseconds.
    pub sync_micros: u64,
    /// Answered queries.
    pub queries: u64,
    /// Those of them that the event loop has answered from memory.
    pub memory_queries: u64,
    /// Evaluated rounds of commands.
    pub rounds: u64,
    /// Reads of one row.
    pub lookups: u64,
    /// Reads of a range of rows.
    pub scans: u64,
    /// Rows that were written or deleted.
    pub rows_written: u64,
    /// Expired keys of Redis clients that were deleted.
    pub expired_keys: u64,
    /// Large Redis keys that were loaded again after their eviction.
    pub reloads: u64,
    /// The size of the database's tables, plus the uncompressed size of the rows that are in no table yet.
    pub bytes: u64,
    /// What due compactions still have to read.
    pub compaction_backlog_bytes: u64,
    /// The bytes a second to which that backlog slows the writes, if it does.
    pub write_limit: Option<u64>,
}

/// A running store.
pub struct Store {
    pub(crate) shared: Arc<StoreState>,
    writer: Arc<Queue<WriteRequest>>,
    log: Arc<Queue<LogRequest>>,
    readers: Queue<ReadRequest>,
    pub(crate) evaluators: Evaluators,
    pub(crate) reclaim: Queue<Infallible>,
    scrub: Queue<()>,
    purge: Queue<()>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

impl Store {
    /// Opens the store in a data directory; blocks. A damaged store may be replaced: see [`WhenDamaged`](crate::WhenDamaged).
    ///
    /// # Errors
    /// The store cannot be opened or created, is damaged, or belongs to another node.
    pub fn open(data: &DataDir, options: &StoreOptions) -> Result<StoreFiles, Error> {
        recover::open(data.path(), options)
    }

    /// Marks the store as damaged, for the next [`Store::open`].
    pub fn mark_damaged(data: &DataDir, error: &Error) {
        mark(data.path(), DataState::Damaged, &error.to_string());
    }

    /// Lets this build replace the store if it is damaged; blocks. Until then, only the build that has created the store may. Call it
    /// after this build has run on the store for a while.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn claim(data: &DataDir) -> Result<(), Error> {
        release::claim(&data.path().join(STORE))
    }

    /// Starts the threads. `applier` comes from [`sterna_core::node::Node::open`] with the same store. Results are sent to `events`,
    /// as inputs for that node.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn start(
        data: &DataDir,
        options: StoreOptions,
        files: StoreFiles,
        applier: Applier,
        events: Sender<Input>,
    ) -> Result<Self, Error> {
        let tables = files.engine.tables();
        let shared = Arc::new(StoreState {
            compactors: tables.compactors.clone(),
            throttle: Arc::clone(&tables.throttle),
            table_reads: Arc::clone(&files.snapshot.table_reads),
            prefetcher: Prefetcher::default(),
            snapshots: SnapshotPublisher::new(files.snapshot),
            partitions: options.partitions,
            own_partitions: ArcSwap::from_pointee(options.own_partitions),
            counters: Counters::default(),
            watchdog: Watchdog::default(),
            events,
            archive: ArchiveFiles::new(data.path()),
            pins: Pins::default(),
            purge: Mutex::default(),
            data_dir: data.path().to_owned(),
            threads: Threads::new(data, options.on_failure),
            disposal: tables.disposal.clone(),
            limits: options.limits,
            cache: options.cache,
        });
        // If a thread cannot be started, dropping this stops the others.
        let store = Self {
            shared: Arc::clone(&shared),
            writer: Arc::default(),
            log: Arc::default(),
            readers: Queue::default(),
            evaluators: Evaluators::start(options.cores, &shared)?,
            reclaim: Queue::default(),
            scrub: Queue::for_wakeups(),
            purge: Queue::for_wakeups(),
        };
        let threads = &shared.threads;
        let first_database = Arc::clone(&shared.snapshots.load().database);

        let (done, checkpoint_done) = flume::unbounded();
        let writer = WriterThread {
            queue: Arc::clone(&store.writer),
            wiper: Queue::default(),
            copies: Copies::new(shared.cache),
            held: BTreeMap::new(),
            unpaid_bytes: 0,
            checkpoint_began: Instant::now(),
            buffer_throttle: Throttle::default(),
            applier,
            stagers: Stagers::start(options.cores, &shared)?,
            checkpoints: Queue::default(),
            checkpoint_done,
            checkpoint_at: None,
            convert_at: Instant::now(),
            waiters: Waiters::default(),
            shared: Arc::clone(&shared),
        };
        let maintenance = Maintenance {
            tables: tables.clone(),
            writer: Arc::clone(&store.writer),
            log: Arc::clone(&store.log),
            shared: Arc::clone(&shared),
        };
        let wiper = WiperThread {
            store: maintenance.clone(),
            large: Vec::new(),
        };
        let ingester = IngesterThread {
            store: maintenance.clone(),
            frozen: BTreeSet::new(),
        };
        let checkpoint = CheckpointThread {
            engine: files.engine,
            done,
            identity: files.identity,
            shared: Arc::clone(&shared),
        };
        threads.start(wiper, &writer.wiper)?;
        threads.start(ingester, &writer.copies.ingester)?;
        threads.start(checkpoint, &writer.checkpoints)?;
        threads.start(writer, &store.writer)?;

        let log = LogThread::new(files.wal, Arc::clone(&store.log), Arc::clone(&shared));
        threads.start(log, &store.log)?;
        for _ in 0..READERS {
            threads.start(ReaderThread(Arc::clone(&shared)), &store.readers)?;
        }

        threads.start(DisposalThread, &shared.disposal.queue)?;
        for compactor in &tables.compactors {
            threads.start(Arc::clone(compactor), &compactor.wakeups)?;
        }
        let reclaim = ReclaimThread {
            store: maintenance.clone(),
            written_at_check: 0,
            check_time: Duration::ZERO,
            meters: Default::default(),
        };
        threads.start(reclaim, &store.reclaim)?;
        threads.start(PurgeThread(maintenance), &store.purge)?;

        let scrub = ScrubThread {
            first_database: Some(first_database),
            shared: Arc::clone(&shared),
        };
        threads.start(scrub, &store.scrub)?;
        Ok(store)
    }

    /// Queues writes to the Raft logs. They are done in order, and share syncs. The queue is bounded by the node's own limits.
    pub fn write_logs(&self, writes: Vec<(PartitionId, Persist)>) {
        self.log.send(LogRequest::Append(writes));
    }

    /// Queues work for the writer, which does it in order. The queue is bounded by the node's own limits.
    pub fn submit(&self, work: Vec<StoreOp>) {
        self.writer.send(WriteRequest::Ops(work));
    }

    /// Answers a short query at once if all its rows are in memory. It waits neither for the disk nor for the writer.
    pub fn answer_from_memory(&self, partition: PartitionId, query: &Query) -> Option<QueryAnswer> {
        self.shared.answer_from_memory(partition, query)
    }

    /// Queues queries about partitions. Each answer carries the number of its query.
    pub fn query(&self, mut queries: Vec<(u64, PartitionId, Query)>) {
        if self.shared.is_cold() {
            queries = self.shared.answer_in_pool(queries);
        }

        // The batches of one beat share a hand-off. Each keyspace has its own, so none waits for the large values of another.
        let mut batches: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for batch in queries.extract_if(.., |(_, _, query)| query.reads_changes()) {
            let (_, partition, _) = batch;
            batches.entry(partition.keyspace).or_default().push(batch);
        }
        for group in batches.into_values() {
            self.readers.send(ReadRequest::Queries(group));
        }

        while !queries.is_empty() {
            let next = queries.iter().take(SHORT_QUERIES_MAX);
            let short = next.take_while(|(_, _, query)| query.is_short()).count();
            let group = queries.drain(..short.max(1)).collect();
            self.readers.send(ReadRequest::Queries(group));
        }
    }

    /// Queues a round for evaluation. The result carries the same number.
    pub fn evaluate(&self, number: u64, partition: PartitionId, round: Box<evaluation::EvalRound>) {
        self.evaluators.evaluate(number, partition, round);
    }

    /// Drops the evaluators' cached state of the partitions that the node no longer leads.
    pub fn retain_evaluated(&self, leads: impl Fn(PartitionId) -> bool) {
        self.evaluators.retain(leads);
    }

    /// Queues a read from the archive of a Raft log.
    pub fn read_segment(&self, id: SegmentId) {
        self.readers.send(ReadRequest::Segment(id));
    }

    /// For how long the disk has not answered any of the threads that wait for it. Call this several times a second.
    pub fn disk_silence(&self) -> DiskSilence {
        self.shared.watchdog.silence(Instant::now())
    }

    /// The data directory, for messages.
    pub fn directory(&self) -> PathBuf {
        real_path(&self.shared.data_dir)
    }

    /// Whether many lookups wait for the disk.
    pub fn is_cold(&self) -> bool {
        self.shared.is_cold()
    }

    /// What the node needs to know of the disk's speed.
    pub fn disk_reading(&self, silence: DiskSilence) -> DiskReading {
        let counters = &self.shared.counters;
        let busy_for = self.shared.watchdog.busy_for(Instant::now());
        DiskReading {
            syncs: counters.syncs.load(Relaxed),
            sync_time: Duration::from_micros(counters.sync_micros.load(Relaxed)),
            latency: Duration::from_micros(counters.sync_latency_micros.load(Relaxed)),
            busy_for: busy_for.max(silence.foreground),
        }
    }

    /// For [`Input::LogEnd`].
    pub fn log_end(&self) -> u64 {
        self.shared.counters.log_end.load(Relaxed)
    }

    /// Sets the partitions that the scrub reads.
    pub fn set_partitions(&self, own_partitions: Vec<PartitionId>) {
        self.shared.own_partitions.store(Arc::new(own_partitions));
    }

    /// Counters.
    pub fn stats(&self) -> StoreStats {
        let (counters, snapshot) = (&self.shared.counters, self.shared.snapshots.load());
        let backlog = self.shared.compaction_backlog();
        let is_slowing = self.shared.throttle.is_slowing(Instant::now());
        StoreStats {
            compaction_backlog_bytes: backlog.bytes,
            write_limit: backlog.write_limit().filter(|_| is_slowing),
            commits: counters.commits.load(Relaxed),
            syncs: counters.syncs.load(Relaxed),
            sync_micros: counters.sync_micros.load(Relaxed),
            queries: counters.queries.load(Relaxed),
            memory_queries: counters.memory_queries.load(Relaxed),
            rounds: counters.rounds.load(Relaxed),
            expired_keys: counters.expired_keys.load(Relaxed),
            reloads: counters.reloads.load(Relaxed),
            lookups: snapshot.accesses.lookups.load(Relaxed),
            scans: snapshot.accesses.scans.load(Relaxed),
            rows_written: snapshot.accesses.rows_written.load(Relaxed),
            bytes: snapshot.database.disk_space()
                + snapshot.database.unflushed_bytes()
                + snapshot.active.bytes() as u64,
        }
    }

    /// Estimates the size of a partition from at most `keys_max` keys; blocks.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn estimate_size(
        &self,
        partition: PartitionId,
        keys_max: usize,
        now: Wall,
    ) -> Result<Size, StoreError> {
        let snapshot = self.shared.snapshots.load();
        let records = Records::open(partition, &*snapshot)?;
        estimate_size(partition, self.shared.partitions, keys_max, now, &records)
    }

    /// Estimates the disk space that a copy of a partition would take, from the sampled size of its records.
    ///
    /// A sample knows nothing of compression and indexes, and sees only the beginning of a large collection. The sizes of the engine's
    /// tables correct that.
    pub fn estimate_disk_bytes(&self, partition: PartitionId, sampled_bytes: u64) -> u64 {
        let snapshot = self.shared.snapshots.load();
        let in_memory = snapshot.database.unflushed_bytes() + snapshot.buffered_bytes();

        let size = |(space, span)| {
            let tables = snapshot.database.table_bytes(space, &span);
            match space {
                ColumnFamily::Records => {
                    sampled_bytes.min(tables.end + in_memory).max(tables.start)
                }
                ColumnFamily::Meta => tables.start,
                // A copy has no change logs.
                ColumnFamily::Logs => 0,
            }
        };
        let spans = spans(partition, self.shared.partitions);
        spans.into_iter().map(size).sum()
    }

    /// Starts a scrub now unless one is running.
    pub fn start_scrub(&self) {
        self.scrub.send(());
    }

    /// Progress of the scrub.
    pub fn scrub_stats(&self) -> ScrubStats {
        *lock(&self.shared.counters.scrub)
    }

    /// Rewrites or deletes the files that may have data which the state no longer has, and returns how far that is. `id` stands for the
    /// moment of the first call with it. The work stops unless the call is repeated every few seconds.
    pub fn purge(&self, id: u64) -> PurgeStep {
        let step = lock(&self.shared.purge).renew(id);
        self.purge.send(());
        step
    }

    /// Whether that purge is about to delete a store that was set aside, and waits for [`Self::confirm_purge`].
    pub fn awaits_purge_confirmation(&self, id: u64) -> bool {
        lock(&self.shared.purge).awaits_confirmation(id)
    }

    /// Decides the one deletion that the purge has asked for. The caller must have learned since then that the purge still runs.
    pub fn confirm_purge(&self, id: u64, verdict: SetAside) {
        lock(&self.shared.purge).confirm(id, verdict);
    }

    /// Stops the work on a purge with this id or a lower one. After this call, it begins to delete no store.
    pub fn cancel_purges(&self, last_id: u64) {
        let had_work = lock(&self.shared.purge).cancel(last_id);
        if had_work {
            tracing::info!("the purge is cancelled, so this store stops replacing its files");
        }
    }

    /// The files and folders in the data directory that are not the node's own, and that a purge leaves alone. Blocks.
    pub fn foreign_files(&self) -> io::Result<Vec<PathBuf>> {
        let data = &self.shared.data_dir;
        let found = watched(DiskCall::Background, || foreign_files(data))?;

        Ok(found.iter().map(|it| real_path(it)).collect())
    }

    /// Completes the queued work and ends the threads; blocks. Meanwhile the events must be received, or their receiver be dropped.
    pub fn close(&self) {
        self.stop_threads();
        self.shared.threads.join();
    }

    /// Closes the queues that the store owns. The writer's end closes those of the stagers, the wiper, the ingester and the checkpoint thread,
    /// and the end of the checkpoint thread stops the compactors.
    fn stop_threads(&self) {
        self.shared.threads.stop();
        self.scrub.cancel();
        self.purge.cancel();
        self.reclaim.close();
        self.writer.close();
        self.log.close();
        self.evaluators.close();
        self.shared.disposal.queue.close();
        self.shared.prefetcher.jobs.cancel();
        self.readers.close();
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.stop_threads();
    }
}
