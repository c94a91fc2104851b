//! The order in which a replica writes to the disk: to its Raft log, and to its store, which has the state machine.
//!
//! Both are written and synced independently of each other. After a crash, the log must have every entry whose changes are not in
//! the store, and the store must be in the state that the first entry assumes. Therefore
//!
//! - nothing is applied until the first write to the log is synced;
//! - log entries are deleted only when the changes that they made in the store are synced;
//! - the store is cleared only when the deletion of the log is synced, and a new log begins only when the store is synced again;
//! - the log after a snapshot begins only when the snapshot is synced.

use std::collections::{BTreeMap, VecDeque};

use sterna_consensus::{LogIndex, LogStart, Persist, WriteId};

use crate::PartitionId;
use crate::node::protocol::Output;
use crate::node::services::Services;
use crate::node::store::{StoreOp, SyncId};

/// What can be done once the store is synced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AfterSync {
    /// Delete log entries up to this one.
    CompactLog(LogIndex),
    /// The partition is empty now, and can be filled.
    Cleared,
    /// Begin the log after a snapshot.
    BeginLog(LogStart),
    /// The archive has no entry up to this one, also after a restart.
    ArchivePurged(LogIndex),
}

/// The store is being cleared.
#[derive(Debug)]
enum Clearing {
    /// First, this deletion of the Raft log must be synced.
    Log(WriteId),
    Store,
}

/// Passes on a replica's writes as soon as what must precede them is on disk.
#[derive(Debug)]
pub(crate) struct DiskOrder {
    partition: PartitionId,
    /// Writes to the Raft log that have to wait.
    waiting: VecDeque<Persist>,
    clearing: Option<Clearing>,
    syncs: BTreeMap<u64, AfterSync>,
    /// Where the log begins on the disk.
    synced_start: LogIndex,
    /// The last write that moves the start, until it is synced.
    unsynced_start: Option<(WriteId, LogIndex)>,
}

impl DiskOrder {
    pub(crate) fn new(partition: PartitionId, log_start: LogIndex) -> Self {
        Self {
            partition,
            waiting: VecDeque::new(),
            clearing: None,
            syncs: BTreeMap::new(),
            synced_start: log_start,
            unsynced_start: None,
        }
    }

    /// Writes to the Raft log, after all earlier writes to it.
    pub(crate) fn write_log(&mut self, write: Persist) {
        if let Some(start) = &write.log_start {
            self.unsynced_start = Some((write.id, start.position.index));
        }
        self.waiting.push_back(write);
    }

    pub(crate) fn on_log_synced(&mut self, write: WriteId) {
        if let Some((_, start)) = self.unsynced_start.take_if(|(id, _)| *id <= write) {
            self.synced_start = start;
        }
    }

    /// A restart would not bring the entries up to this one back.
    pub(crate) fn synced_start(&self) -> LogIndex {
        self.synced_start
    }

    /// Passes on what was written to the Raft log.
    pub(crate) fn flush(&mut self, outputs: &mut Vec<Output>) {
        if self.clearing.is_none() {
            let writes = self.waiting.drain(..);
            outputs.extend(writes.map(|write| Output::WriteLog(self.partition, write)));
        }
    }

    /// Syncs the store. [`DiskOrder::on_store_synced`] returns what follows.
    pub(crate) fn sync_store(&mut self, next: AfterSync, services: &mut Services) {
        let number = services.next_number();
        let is_urgent = !matches!(next, AfterSync::CompactLog(_));
        self.syncs.insert(number, next);
        let partition = self.partition;
        let sync = StoreOp::Sync(SyncId {
            partition,
            number,
            is_urgent,
        });
        services.outputs.push(Output::Store(sync));
    }

    /// Clears the store, which has no log.
    pub(crate) fn clear(&mut self, services: &mut Services) {
        self.clearing = Some(Clearing::Store);
        // A snapshot that was written before is incomplete now.
        self.syncs.clear();
        let clear = StoreOp::Clear(self.partition);
        services.outputs.push(Output::Store(clear));
        self.sync_store(AfterSync::Cleared, services);
    }

    /// Deletes the Raft log with this write. Then the store can be cleared.
    pub(crate) fn clear_with_log(&mut self, deletion: Persist, outputs: &mut Vec<Output>) {
        debug_assert!(!self.is_clearing(), "the deletion would never be passed on");
        let id = deletion.id;
        self.write_log(deletion);
        self.flush(outputs);
        self.clearing = Some(Clearing::Log(id));
        self.syncs.clear();
    }

    pub(crate) fn is_clearing(&self) -> bool {
        self.clearing.is_some()
    }

    pub(crate) fn awaits(&self, next: &AfterSync) -> bool {
        self.syncs.values().any(|it| it == next)
    }

    /// Whether log entries are about to be deleted.
    pub(crate) fn is_compacting(&self) -> bool {
        let mut syncs = self.syncs.values();
        syncs.any(|next| matches!(next, AfterSync::CompactLog(_)))
    }

    /// Whether [`DiskOrder::clear`] can follow when the Raft log is synced up to this write.
    pub(crate) fn may_clear_after(&self, write: WriteId) -> bool {
        matches!(self.clearing, Some(Clearing::Log(deletion)) if deletion <= write)
    }

    pub(crate) fn on_store_synced(&mut self, sync: u64) -> Option<AfterSync> {
        let next = self.syncs.remove(&sync)?;
        if next == AfterSync::Cleared {
            self.clearing = None;
        }
        Some(next)
    }
}
