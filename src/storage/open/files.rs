//! Opens the files of a store, and checks that they are this node's and complete.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use sterna_consensus::{LogIndex, Saved};
use sterna_core::node::DiskId;
use sterna_core::state::{Records, State};
use sterna_core::{
    ColumnFamily, Disk, Order, PartitionId, Read, SegmentId, Span, StoreError, Visit,
};

use super::identity::{IDENTITY, StoreIdent};
use super::kept_log::{self, KeptLog};
use super::options::StoreOptions;
use crate::database::{Engine, EngineSnapshot};
use crate::disk::Error;
use crate::raft_log::{ArchiveFiles, FILE_BYTES_FULL, Wal};

/// An open store whose threads do not run yet.
pub struct StoreFiles {
    pub(crate) engine: Engine,
    pub(crate) snapshot: EngineSnapshot,
    pub(crate) wal: Wal,
    segments: Vec<SegmentId>,
    pub(crate) identity: StoreIdent,
    /// The partitions whose data this node has lost with an earlier store, and not received again.
    pub lost: BTreeSet<PartitionId>,
}

impl std::fmt::Debug for StoreFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoreFiles").finish_non_exhaustive()
    }
}

impl StoreFiles {
    /// Creates a store that goes on with the log of the one at `aside`, and has no state.
    pub(super) fn create_around(
        log: &KeptLog,
        aside: &Path,
        data: &Path,
        options: &StoreOptions,
    ) -> Result<(), Error> {
        let engine = Engine::open(data, options.cache)?;

        // The log comes first. With the old disk id and an empty log, this node would vote again in terms in which it has voted.
        log.attach(data, aside)?;
        StoreIdent::create(&engine, options, log.disk).map(drop)
    }

    /// Opens the store in a data directory. Creates it if it does not exist. Repairs nothing.
    pub(crate) fn open(data: &Path, options: &StoreOptions) -> Result<Self, Error> {
        let engine = Engine::open(data, options.cache)?;
        for compactor in &engine.tables().compactors {
            compactor.set_full_bytes(options.limits.disk_full_bytes);
        }

        let stored = engine.snapshot().get(ColumnFamily::Meta, IDENTITY)?;
        let log = kept_log::log_path(data);
        if stored.is_some() && !Wal::exists(&log)? {
            let what = "the write-ahead log is missing".to_owned();
            return Err(Error::Lost { what });
        }
        let wal = Wal::open(&log, FILE_BYTES_FULL)?;
        let tail = engine.tail.at_open.unwrap_or_default();
        let identity = match stored {
            Some(stored) => StoreIdent::parse(&stored)?,
            None if tail.position > 0 || !wal.groups().is_empty() => {
                let what = "the store is empty, but was not empty before".to_owned();
                return Err(Error::Lost { what });
            }
            None => StoreIdent::create(&engine, options, DiskId(fastrand::u32(1..)))?,
        };
        if identity.node != options.node {
            return Err(Error::OtherNode(identity.node));
        }
        if identity.partitions != options.partitions {
            let what = "it was written with another number of partitions";
            return Err(Error::Foreign { what });
        }
        // After an earlier store was moved back, the file `tail` still names the disk of its replacement.
        if identity.tail().source == tail.source && identity.number < tail.position {
            // A journal that simply ends too early is the sign of an old copy of the store. Then the log is old, too.
            if !engine.had_damaged_journal {
                kept_log::disown(data)?;
            }

            let what = format!("{} batches are missing", tail.position - identity.number);
            return Err(Error::Lost { what });
        }

        let files = Self {
            snapshot: engine.snapshot(),
            engine,
            wal,
            segments: ArchiveFiles::new(data).list()?,
            identity,
            lost: BTreeSet::new(),
        };
        if let Some(partition) = files.find_short_log(&options.own_partitions)? {
            kept_log::disown(data)?;
            let what = format!("the log of {partition} lacks entries that were applied");
            return Err(Error::Lost { what });
        }

        kept_log::write_owner(data, options.node, files.disk())?;
        Ok(files)
    }

    /// A partition whose state is ahead of its log. Only synced entries are applied, so the log has lost some.
    fn find_short_log(&self, own: &[PartitionId]) -> Result<Option<PartitionId>, Error> {
        let groups = self.wal.groups();

        for &partition in BTreeSet::from_iter(own.iter().chain(groups.keys())) {
            let last = match groups.get(&partition) {
                // The store may have a snapshot whose log has not begun. The replica deletes that.
                Some(saved) if saved.has_no_log() => continue,
                Some(saved) => saved.log_start.position.index + saved.entries.len() as u64,
                None => 0,
            };
            if self.applied_index(partition)? > last {
                return Ok(Some(partition));
            }
        }
        Ok(None)
    }

    pub(super) fn applied_index(&self, partition: PartitionId) -> Result<LogIndex, Error> {
        let state = State::load(partition, &Records::open(partition, self)?)?;
        Ok(state.last_applied.index)
    }

    /// The id of the disk. A store with a new log has a new one.
    pub fn disk(&self) -> DiskId {
        self.identity.disk
    }

    /// Gives the disk a new id, and keeps all data. Its replicas lose their votes, and join their groups again as learners.
    ///
    /// # Errors
    /// The store in the data directory cannot be written.
    pub fn take_new_disk_id(&mut self, data: &Path) -> Result<(), Error> {
        self.identity.disk = DiskId(fastrand::u32(1..));
        self.identity.number += 1;
        self.engine
            .commit([self.identity.change()], self.identity.tail())?;
        self.snapshot = self.engine.snapshot();

        kept_log::write_owner(data, self.identity.node, self.disk())
    }

    /// Where the write-ahead log ended before this start, as in [`Input::LogEnd`](sterna_core::node::Input::LogEnd).
    pub fn log_end_at_open(&self) -> u64 {
        self.wal.end_at_open
    }

    /// Whether the node has received or written data of a partition.
    pub(super) fn has_data(&self, partition: PartitionId) -> bool {
        let saved = self.wal.groups().get(&partition);
        saved.is_some_and(|saved| !saved.has_no_log())
    }
}

impl Read for StoreFiles {
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.snapshot.get(space, name)
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.snapshot.scan(space, span, order, visit)
    }
}

impl Disk for StoreFiles {
    fn log(&self, partition: PartitionId) -> Option<Saved> {
        self.wal.groups().get(&partition).cloned()
    }

    fn partitions(&self) -> Vec<PartitionId> {
        self.wal.groups().keys().copied().collect()
    }

    fn segments(&self) -> Vec<SegmentId> {
        self.segments.clone()
    }
}
