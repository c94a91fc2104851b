//! Reads snapshots for other replicas, part by part.

use std::sync::Arc;
use std::time::Duration;

use sterna_core::node::{Input, SnapshotCursor, snapshot_part};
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
    /// The number of the next part.
    part: u32,
    cursor: SnapshotCursor,
    used_at: Instant,
}

impl StoreState {
    /// Ends the transfers of replicas that ask for no more parts.
    pub(super) fn end_idle_transfers(&self) {
        let mut transfers = lock(&self.transfers);
        transfers.retain(|_, transfer| transfer.used_at.elapsed() < SNAPSHOT_IDLE);
    }

    /// Reads a part of a snapshot. Part 0 starts a new transfer. `None` if the part is not the next one of the transfer.
    pub(super) fn next_part(
        &self,
        partition: PartitionId,
        to: NodeId,
        part: u32,
        bytes: usize,
    ) -> Result<Option<Input>, StoreError> {
        self.end_idle_transfers();
        let mut transfers = lock(&self.transfers);
        let transfer = if part == 0 {
            let snapshot = self.snapshots.load();
            let applied = State::load(partition, &*snapshot)?.last_applied.index;
            Some(SnapshotTransfer {
                snapshot,
                applied,
                part: 0,
                cursor: SnapshotCursor::default(),
                used_at: Instant::now(),
            })
        } else {
            transfers.remove(&(partition, to))
        };
        let Some(mut transfer) = transfer.filter(|transfer| transfer.part == part) else {
            return Ok(None);
        };
        drop(transfers);
        let (items, next) = snapshot_part(
            partition,
            self.partitions,
            std::mem::take(&mut transfer.cursor),
            bytes,
            &*transfer.snapshot,
        )?;
        let (applied, is_last) = (transfer.applied, next.is_none());
        if let Some(cursor) = next {
            (transfer.cursor, transfer.part) = (cursor, part + 1);
            transfer.used_at = Instant::now();
            lock(&self.transfers).insert((partition, to), transfer);
        }
        Ok(Some(Input::SnapshotRead {
            partition,
            to,
            part,
            items,
            applied,
            is_last,
        }))
    }
}
