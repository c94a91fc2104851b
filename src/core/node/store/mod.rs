//! What the threads of the store do for a node: they apply committed entries, answer queries, and read snapshots.

mod applier;
mod chunks;
mod query;

pub use applier::{
    Applied, Applier, EndedTerm, SnapshotItem, StoreOp, StoredPartition, SyncId, encode,
};
pub use chunks::{ChunkRead, SnapshotCursor, SnapshotRest, snapshot_chunk};
pub use query::{Query, QueryAnswer, answer};

pub(super) use applier::decode;
