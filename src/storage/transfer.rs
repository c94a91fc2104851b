//! Reads snapshots for other replicas, chunk by chunk.

use std::sync::Arc;
use std::time::Duration;

use sterna_core::node::{Input, SnapshotCursor, snapshot_chunk};
use sterna_core::{NodeId, PartitionId, State, StoreError};
use tokio::time::Instant;

use super::lock::lock;
use super::snapshot::Snapshot;
use super::store::StoreState;

/// A snapshot transfer ends after this time without a request.
const SNAPSHOT_IDLE: Duration = Duration::from_secs(60);

/// A snapshot that another replica is fetching.
pub(super) struct SnapshotTransfer {
    snapshot: Arc<Snapshot>,
    applied: u64,
    /// The number of the next chunk.
    chunk: u32,
    cursor: SnapshotCursor,
    used_at: Instant,
}

impl StoreState {
    /// Ends the transfers of replicas that ask for no more chunks.
    pub(super) fn end_idle_transfers(&self) {
        let mut transfers = lock(&self.transfers);
        transfers.retain(|_, transfer| transfer.used_at.elapsed() < SNAPSHOT_IDLE);
    }

    /// Reads a chunk of a snapshot. Chunk 0 starts a new transfer. `None` if the chunk is not the next one of the transfer.
    pub(super) fn next_chunk(
        &self,
        partition: PartitionId,
        to: NodeId,
        chunk: u32,
        bytes: usize,
    ) -> Result<Option<Input>, StoreError> {
        self.end_idle_transfers();
        let mut transfers = lock(&self.transfers);
        let transfer = if chunk == 0 {
            let snapshot = self.snapshots.load();
            let applied = State::load(partition, &*snapshot)?.last_applied.index;
            Some(SnapshotTransfer {
                snapshot,
                applied,
                chunk: 0,
                cursor: SnapshotCursor::default(),
                used_at: Instant::now(),
            })
        } else {
            transfers.remove(&(partition, to))
        };
        let Some(mut transfer) = transfer.filter(|transfer| transfer.chunk == chunk) else {
            return Ok(None);
        };
        drop(transfers);
        let (items, next) = snapshot_chunk(
            partition,
            self.partitions,
            std::mem::take(&mut transfer.cursor),
            bytes,
            &*transfer.snapshot,
        )?;
        let (applied, is_last) = (transfer.applied, next.is_none());
        if let Some(cursor) = next {
            (transfer.cursor, transfer.chunk) = (cursor, chunk + 1);
            transfer.used_at = Instant::now();
            lock(&self.transfers).insert((partition, to), transfer);
        }
        Ok(Some(Input::SnapshotRead {
            partition,
            to,
            chunk,
            items,
            applied,
            is_last,
        }))
    }
}
