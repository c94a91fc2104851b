//! The writer's side of the snapshots that this node receives.
//!
//! A snapshot is sorted, so it need not take the path of random writes. Only its first chunks do, which is all of a small one. The
//! writer gathers the following ones into *pieces*, and the [ingester](super::ingester) writes each as a table while the next is gathered.
//! The last chunk has the state, and makes the replica complete. It waits for all pieces, and then goes through the write buffer.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::node::{SnapshotItem, StoreOp};
use sterna_core::state::is_state_row;
use sterna_core::{ColumnFamily, PartitionId};

use crate::CacheSize;
use crate::threads::Queue;

/// The memory that a gathered row takes beside its name and its value.
const ROW_BYTES: usize = 128;

/// Work for the ingester.
pub(super) enum IngestRequest {
    /// Write these rows, and tell the writer.
    Piece(PartitionId, Vec<SnapshotItem>),
    /// Show readers all pieces of this partition, and let the writer resume it.
    End(PartitionId),
}

/// What the writer does with an operation.
pub(super) enum Route {
    /// It goes through the write buffer.
    Buffer(StoreOp),
    /// It is a chunk of this size, and has been gathered.
    Gathered(u64),
    /// It must wait until the ingester has finished with its partition.
    Wait(StoreOp),
}

pub(super) struct Copies {
    pub(super) ingester: Queue<IngestRequest>,
    cache: CacheSize,
    /// The size of the chunks that have gone through the write buffer, for each copy that is not large yet.
    small: BTreeMap<PartitionId, u64>,
    /// The next piece of each large copy.
    large: BTreeMap<PartitionId, Piece>,
    /// The pieces that the ingester has yet to write.
    unwritten_pieces: usize,
    /// The partitions that have not been told of their last gathered chunk.
    unconfirmed: BTreeSet<PartitionId>,
}

#[derive(Default)]
struct Piece {
    items: Vec<SnapshotItem>,
    bytes: u64,
}

impl Copies {
    pub(super) fn new(cache: CacheSize) -> Self {
        Self {
            ingester: Queue::default(),
            cache,
            small: BTreeMap::new(),
            large: BTreeMap::new(),
            unwritten_pieces: 0,
            unconfirmed: BTreeSet::new(),
        }
    }

    pub(super) fn route(&mut self, mut op: StoreOp) -> Route {
        let partition = op.partition();

        if let StoreOp::Install(_, items) = &mut op
            && !has_state(partition, items)
        {
            return self.route_chunk(partition, std::mem::take(items));
        }

        // Anything else ends the copy, whether that is complete or not.
        self.small.remove(&partition);
        let Some(piece) = self.large.remove(&partition) else {
            return Route::Buffer(op);
        };

        if !matches!(op, StoreOp::Clear(_)) {
            self.send(partition, piece);
        }
        self.unconfirmed.remove(&partition);
        self.ingester.send(IngestRequest::End(partition));
        Route::Wait(op)
    }

    fn route_chunk(&mut self, partition: PartitionId, items: Vec<SnapshotItem>) -> Route {
        let size = |(_, name, value): &SnapshotItem| name.len() + value.len() + ROW_BYTES;
        let bytes = items.iter().map(size).sum::<usize>() as u64;

        if let Some(piece) = self.large.get_mut(&partition) {
            piece.items.extend(items);
            piece.bytes += bytes;
            self.unconfirmed.insert(partition);
            return Route::Gathered(bytes);
        }

        let buffered = self.small.entry(partition).or_default();
        *buffered += bytes;
        if *buffered >= self.cache.bulk_bytes_min() {
            self.small.remove(&partition);
            self.large.insert(partition, Piece::default());
        }
        Route::Buffer(StoreOp::Install(partition, items))
    }

    pub(super) fn on_ingested(&mut self) {
        self.unwritten_pieces = self.unwritten_pieces.saturating_sub(1);
    }

    /// Passes on a piece if that is due. Returns the partitions that may fetch their next chunks.
    ///
    /// All pieces that are being gathered take as much memory as one write buffer. When that is full while the ingester still writes the
    /// last piece, no partition may go on.
    pub(super) fn advance(&mut self) -> BTreeSet<PartitionId> {
        if self.is_full() && self.unwritten_pieces == 0 {
            let largest = self.large.iter_mut().max_by_key(|(_, piece)| piece.bytes);
            if let Some((&partition, piece)) = largest {
                let piece = std::mem::take(piece);
                self.send(partition, piece);
            }
        }

        if self.is_full() {
            return BTreeSet::new();
        }
        std::mem::take(&mut self.unconfirmed)
    }

    fn is_full(&self) -> bool {
        let gathered: u64 = self.large.values().map(|piece| piece.bytes).sum();
        gathered >= self.cache.buffer_bytes()
    }

    fn send(&mut self, partition: PartitionId, piece: Piece) {
        if !piece.items.is_empty() {
            self.unwritten_pieces += 1;
            self.ingester
                .send(IngestRequest::Piece(partition, piece.items));
        }
    }
}

fn has_state(partition: PartitionId, items: &[SnapshotItem]) -> bool {
    items.last().is_some_and(|(space, name, _)| {
        ColumnFamily::of(*space).is_some_and(|space| is_state_row(partition, space, name))
    })
}
