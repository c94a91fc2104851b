//! A simulated machine: a disk, and a process that may be down.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use fastrand::Rng;
use sterna_consensus::{Entry, LogIndex, LogSegment, Payload, Persist, Saved};
use sterna_core::node::{Applier, DiskHistory, DiskId, DiskReading, Layout, Node, StoreOp};
use sterna_core::state::{Records, State};
use sterna_core::{
    ArchiveOp, ColumnFamily, Duration, Memory, NodeId, Order, PartitionId, Read, RegionId,
    SegmentId, Span, Store, StoreError, Visit,
};

use sterna_evaluator::Evaluator;

type Change = (ColumnFamily, Vec<u8>, Option<Bytes>);

/// A disk. Raft logs and other values are synced independently of each other. Of what was written after the last sync, some may
/// survive a crash.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) id: DiskId,
    /// Counts the syncs of the Raft logs, and the starts.
    pub(crate) log_end: u64,
    pub(crate) history: DiskHistory,
    written: Memory,
    synced: Memory,
    /// Unsynced batches of values, in order. Each reaches the disk as a whole or not at all.
    unsynced: VecDeque<Vec<Change>>,
    unsynced_logs: VecDeque<(PartitionId, Persist)>,
}

/// With more unsynced batches than this, the disk writes the older half by itself.
const UNSYNCED_MAX: usize = 50;

impl Disk {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        Self {
            id: DiskId(rng.u32(1..)),
            log_end: 0,
            history: DiskHistory::default(),
            written: Memory::default(),
            synced: Memory::default(),
            unsynced: VecDeque::new(),
            unsynced_logs: VecDeque::new(),
        }
    }

    /// Does what a server does when it has opened its store. The number of the run also serves as a new id.
    pub(crate) fn begin_run(&mut self, run: u64) {
        if self.history.is_refuted(self.id) {
            self.id = DiskId(Rng::with_seed(run).u32(1..));
        }
        self.history.begin_run(self.id, run, self.log_end);
        self.log_end += 1;
    }

    pub(crate) fn begin_batch(&mut self) {
        if self.unsynced.len() > UNSYNCED_MAX {
            self.keep(UNSYNCED_MAX / 2);
        }
        self.unsynced.push_back(Vec::new());
    }

    pub(crate) fn write_log(&mut self, partition: PartitionId, write: Persist) {
        self.unsynced_logs.push_back((partition, write));
    }

    /// Archives are not synced, so a crash may undo any change but a purge.
    pub(crate) fn change_archive(&mut self, op: ArchiveOp, survives_crash: bool) {
        if survives_crash || matches!(op, ArchiveOp::Purge(..)) {
            self.synced.change_archive(op.clone());
        }
        self.written.change_archive(op);
    }

    pub(crate) fn segment(&self, id: SegmentId) -> Option<LogSegment> {
        self.written.segment(id)
    }

    /// All values that were written are on disk now.
    pub(crate) fn sync_values(&mut self) {
        self.keep(self.unsynced.len());
    }

    fn keep(&mut self, batches: usize) {
        for (space, name, value) in self.unsynced.drain(..batches).flatten() {
            self.synced.set(space, name, value);
        }
    }

    /// Syncs all Raft logs.
    pub(crate) fn sync_logs(&mut self) {
        self.log_end += u64::from(!self.unsynced_logs.is_empty());
        for (partition, write) in self.unsynced_logs.drain(..) {
            self.synced.write_log(partition, write);
        }
    }

    /// Loses a random part of what was not synced.
    pub(crate) fn crash(&mut self, rng: &mut Rng) {
        self.keep(rng.usize(0..=self.unsynced.len()));
        self.unsynced.clear();
        let logs = rng.usize(0..=self.unsynced_logs.len());
        self.unsynced_logs.truncate(logs);
        self.sync_logs();
        self.written = self.synced.clone();
    }

    /// After a crash, loses all but the Raft logs.
    pub(crate) fn lose_values(&mut self) {
        self.synced.clear_values();
        self.written.clear_values();
    }

    /// The last entry that was compacted, or will be once the log is synced.
    pub(crate) fn log_start(&self, partition: PartitionId) -> LogIndex {
        let synced = sterna_core::Disk::log(&self.synced, partition).map(|it| it.log_start);
        let writes = self.unsynced_logs.iter().filter(|(of, _)| *of == partition);
        let unsynced = writes.filter_map(|(_, write)| write.log_start.clone());

        let starts = synced.into_iter().chain(unsynced);
        starts.map(|it| it.position.index).max().unwrap_or(0)
    }

    /// Says where the disk has these bytes, if it has them in its state, a Raft log or an archive.
    pub(crate) fn find(&self, wanted: &[u8]) -> Option<String> {
        let has = |bytes: &[u8]| memchr::memmem::find(bytes, wanted).is_some();
        let is_in = |entry: &Entry| matches!(&entry.payload, Payload::Command(it) if has(it));

        for family in ColumnFamily::ALL {
            let mut found = None;
            let visit = &mut |name: &[u8], value: &Bytes| {
                if has(name) || has(value) {
                    found = Some(format!("{family:?}, row {}", name.escape_ascii()));
                }
                ControlFlow::Continue(())
            };

            let scanned = self.scan(family, &Span::prefix(&[]), Order::Ascending, visit);
            if let Some(place) = found.or(scanned.err().map(|it| it.to_string())) {
                return Some(place);
            }
        }

        for partition in sterna_core::Disk::partitions(&self.synced) {
            let log = sterna_core::Disk::log(&self.synced, partition)?;
            if log.entries.iter().any(is_in) {
                return Some(format!("the log of {partition}"));
            }
        }

        let mut segments = sterna_core::Disk::segments(self).into_iter();
        let has_it = |id: &SegmentId| {
            self.segment(*id)
                .is_some_and(|it| it.entries.iter().any(is_in))
        };
        segments
            .find(has_it)
            .map(|id| format!("the archive {id:?}"))
    }

    /// The last entry of the state that would outlast a crash. It is 0 if that state is about to be deleted.
    pub(crate) fn synced_index(&self, partition: PartitionId) -> LogIndex {
        let records = Records::open(partition, &self.synced);
        let state = records.and_then(|records| State::load(partition, &records));

        let log = sterna_core::Disk::log(&self.synced, partition);
        let has_log = log.is_some_and(|saved| !saved.has_no_log());
        state.map_or(0, |it| if has_log { it.last_applied.index } else { 0 })
    }
}

impl Read for Disk {
    fn pin(&self) -> Option<sterna_core::Pinned> {
        self.written.pin()
    }

    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.written.get(space, name)
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.written.scan(space, span, order, visit)
    }
}

impl Store for Disk {
    fn set(&mut self, space: ColumnFamily, name: Vec<u8>, value: Option<Bytes>) {
        if let Some(batch) = self.unsynced.back_mut() {
            batch.push((space, name.clone(), value.clone()));
        }
        self.written.set(space, name, value);
    }
}

impl sterna_core::Disk for Disk {
    fn log(&self, partition: PartitionId) -> Option<Saved> {
        self.written.log(partition)
    }

    fn partitions(&self) -> Vec<PartitionId> {
        self.written.partitions()
    }

    fn segments(&self) -> Vec<SegmentId> {
        self.written.segments()
    }
}

/// A running node.
pub(crate) struct Process {
    pub(crate) node: Node,
    pub(crate) applier: Applier,
    pub(crate) evaluator: Evaluator,
    pub(crate) table_evaluator: sterna_tables::Evaluator,
    pub(crate) table_cache: Arc<sterna_tables::TableCache>,
    pub(crate) tasks: Vec<StoreOp>,
    /// When the writer has started its current batch.
    pub(crate) writer_busy_since: Option<u64>,
    /// Writes to Raft logs that wait for the next sync.
    pub(crate) log_queue: Vec<(PartitionId, Persist)>,
    /// When the current sync has started.
    pub(crate) log_busy_since: Option<u64>,
    pub(crate) disk_reading: DiskReading,
    /// The partitions that this process has ever led, and whether it did at its last tick.
    pub(crate) leaderships: BTreeMap<PartitionId, bool>,
}

impl Process {
    pub(crate) fn end_sync(&mut self, now: u64) {
        let began = self.log_busy_since.take().unwrap_or(now);
        self.disk_reading.syncs += 1;
        self.disk_reading.sync_time += Duration::from_micros(now - began);
    }

    pub(crate) fn read_disk(&self, now: u64) -> DiskReading {
        let busy_since = [self.writer_busy_since, self.log_busy_since];
        let began = busy_since.into_iter().flatten().min().unwrap_or(now);
        DiskReading {
            busy_for: Duration::from_micros(now - began),
            ..self.disk_reading
        }
    }

    /// Notes what the node leads. Returns whether it has regained a leadership since the last call.
    pub(crate) fn update_leaderships(&mut self) -> bool {
        let mut has_regained = false;
        for (partition, _) in self.node.digests() {
            if self.node.leads(partition) {
                has_regained |= self.leaderships.insert(partition, true) == Some(false);
            } else if let Some(leads) = self.leaderships.get_mut(&partition) {
                *leads = false;
            }
        }
        has_regained
    }
}

/// A machine and its faults.
pub(crate) struct Machine {
    pub(crate) region: RegionId,
    /// The newest layout that the node has seen.
    pub(crate) layout: Layout,
    pub(crate) disk: Disk,
    /// The partitions that the node had when its store was set aside.
    pub(crate) lost: BTreeSet<PartitionId>,
    /// The old store, and when the operator brings it back.
    pub(crate) set_aside: Option<(Disk, u64)>,
    /// The cluster version that the release on this machine knows.
    pub(crate) cluster_version: u16,
    pub(crate) process: Option<Process>,
    /// The constant error of its clock, in microseconds.
    pub(crate) skew: i64,
    /// A further error of its clock, in microseconds, and until when.
    pub(crate) clock_jump: (i64, u64),
    /// The process is frozen until then.
    pub(crate) frozen_until: u64,
    /// The disk hangs until then.
    pub(crate) hangs_until: u64,
    pub(crate) throttle: Throttle,
}

/// What each sync of the logs takes on top for a while, in microseconds.
#[derive(Default)]
pub(crate) struct Throttle {
    pub(crate) latency: u64,
    pub(crate) per_byte: u64,
    pub(crate) until: u64,
}

impl Throttle {
    pub(crate) fn delay(&self, now: u64, bytes: u64) -> u64 {
        (self.latency + bytes * self.per_byte).min(self.until.saturating_sub(now))
    }
}

pub(crate) fn command_bytes(write: &Persist) -> u64 {
    let mut bytes = 0;
    for entry in write.log.iter().flat_map(|it| &it.entries) {
        if let Payload::Command(command) = &entry.payload {
            bytes += command.len() as u64;
        }
    }
    bytes
}

impl Machine {
    /// A machine with an empty disk and a true clock. Its release knows no later cluster version than that of the layout.
    pub(crate) fn new(id: NodeId, region: RegionId, layout: &Layout, rng: &mut Rng) -> Self {
        Self {
            region,
            layout: Layout {
                me: id,
                region,
                ..layout.clone()
            },
            disk: Disk::new(rng),
            lost: BTreeSet::new(),
            set_aside: None,
            cluster_version: layout.cluster_version,
            process: None,
            skew: 0,
            clock_jump: (0, 0),
            frozen_until: 0,
            hangs_until: 0,
            throttle: Throttle::default(),
        }
    }

    /// The time on its clock, in microseconds.
    pub(crate) fn wall(&self, now: u64) -> u64 {
        let (jump, until) = self.clock_jump;
        let jump = if now < until { jump } else { 0 };
        now.saturating_add_signed(self.skew + jump)
    }
}
