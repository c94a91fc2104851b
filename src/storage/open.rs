//! Opens the files of a store, and checks that they are this node's and complete.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use sterna_consensus::Saved;
use sterna_core::node::DiskId;
use sterna_core::{
    ColumnFamily, Disk, NodeId, Order, PartitionId, Read, SegmentId, Span, StoreError, Visit,
};

use super::archive::ArchiveFiles;
use super::engine::Engine;
use super::engine_snapshot::EngineSnapshot;
use super::file::STORE;
use super::identity::{IDENTITY, StoreIdent};
use super::wal::{FILE_BYTES_FULL, Wal};
use super::{CacheSize, Error};

/// An open store whose threads do not run yet.
pub struct StoreFiles {
    pub(super) engine: Engine,
    pub(super) snapshot: EngineSnapshot,
    pub(super) wal: Wal,
    segments: Vec<SegmentId>,
    pub(super) identity: StoreIdent,
    /// The partitions whose data this node has lost with an earlier store, and not received again.
    pub lost: BTreeSet<PartitionId>,
}

impl std::fmt::Debug for StoreFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoreFiles").finish_non_exhaustive()
    }
}

impl StoreFiles {
    /// Opens the store in a data directory. Creates it if it does not exist. Repairs nothing.
    pub(super) fn open(
        data: &Path,
        node: NodeId,
        partitions: u16,
        cache: CacheSize,
    ) -> Result<Self, Error> {
        let engine = Engine::open(data, cache)?;
        let stored = engine.snapshot().get(ColumnFamily::Meta, IDENTITY)?;
        let log = data.join(STORE).join("consensus");
        if stored.is_some() && !Wal::exists(&log)? {
            let what = "the write-ahead log is missing".to_owned();
            return Err(Error::Lost { what });
        }
        let wal = Wal::open(&log, FILE_BYTES_FULL)?;
        let tail = engine.tail().unwrap_or_default();
        let identity = match stored {
            Some(stored) => StoreIdent::parse(&stored)?,
            None if tail.position > 0 || !wal.groups().is_empty() => {
                let what = "the store is empty, but was not empty before".to_owned();
                return Err(Error::Lost { what });
            }
            None => {
                let identity = StoreIdent {
                    node,
                    partitions,
                    disk: DiskId(fastrand::u32(1..)),
                    number: 1,
                };
                // Synced before any other node learns the disk id.
                engine.commit([identity.change()], identity.tail())?;
                identity
            }
        };
        if identity.node != node {
            return Err(Error::OtherNode(identity.node));
        }
        if identity.partitions != partitions {
            let what = "it was written with another number of partitions";
            return Err(Error::Foreign { what });
        }
        // After an earlier store was moved back, the file `tail` still names the disk of its replacement.
        if identity.tail().source == tail.source && identity.number < tail.position {
            let what = format!("{} batches are missing", tail.position - identity.number);
            return Err(Error::Lost { what });
        }
        Ok(Self {
            snapshot: engine.snapshot(),
            engine,
            wal,
            segments: ArchiveFiles::new(data).list()?,
            identity,
            lost: BTreeSet::new(),
        })
    }

    /// The id of the disk. A new or replaced store has a new one.
    pub fn disk(&self) -> DiskId {
        self.identity.disk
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
