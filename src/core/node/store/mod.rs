//! What the threads of the store do for a node: they apply committed entries, answer queries, and read snapshots.

mod applier;
mod chunks;
mod entry;
mod query;

pub use applier::{Applied, Applier, EndedTerm, SnapshotItem, StoreOp, StoredPartition, SyncId};
pub use chunks::{ChunkRead, SnapshotCursor, SnapshotRest, snapshot_chunk};
pub use entry::encode;
pub use query::{Query, QueryAnswer, answer};

pub(super) use entry::{LoggedReply, decode, decode_with_replies, encode_with_replies};
