//! Internal to the Sterna server, without a stable interface: everything that a node decides, without I/O.
//!
//! [`merge`] merges the copies of a record from different regions. [`StateMachine`] is the replicated state of one partition in one
//! region, and `sterna_consensus` keeps its replicas equal. [`replicate`] carries its changes to other regions, and [`node`] runs all
//! that for many partitions. `ARCHITECTURE.md` has the table of these layers.

pub mod growth;
mod model;
pub mod node;
pub mod replicate;
mod request;
pub mod state;
#[cfg(test)]
mod tests;

pub use model::addition::{Added, Addition, Extra};
pub use model::archive::{ArchiveOp, SegmentId};
pub use model::bit_mask::BitMask;
pub use model::capacity::{CacheOptions, Capacity, Eviction};
pub use model::causality::{Coverage, Dot, Origin, VersionVector};
pub use model::clear::{Clear, Observed, Trim, TrimRange};
pub use model::cluster_version::{
    CLUSTER_VERSION, CLUSTER_VERSION_MIN, FIRST_CLUSTER_VERSION, Feature, NO_CLUSTER_VERSION,
};
pub use model::digest::{DIGEST_FANOUT, DIGEST_LEAVES, DIGEST_LEVELS, DigestNode, Tree};
pub use model::element::{Collection, Element, RecordKey};
pub use model::ids::{KeyspaceId, KeyspaceKind, NodeId, PartitionId, RegionId, Token};
pub use model::limits::{COMMAND_MICROS_MAX, Limits};
pub use model::provenance::Provenance;
pub use model::record::{
    Conflict, Expired, Record, Reset, Siblings, Sum, Version, WriteKind, counter_value, merge,
};
pub use model::score_condition::{Direction, ScoreCondition};
pub use model::selection::{EntryRun, Filter, ScoreBound, Selection};
pub use model::session::{Dependency, Observation, Session};
pub use model::slots::{SLOTS, Slot};
pub use model::store::{
    ColumnFamily, Disk, KeyShape, Memory, Order, Pinned, Read, Span, Store, StoreError, Visit,
    overlay,
};
pub use model::time::{Duration, Time, Timestamp, Wall};
pub use model::traffic::{Priority, TrafficPolicy};
pub use model::watermarks::Watermark;
pub use model::{codec, databases, deletion_log, glob, tables};
pub use request::{
    Consistency, Data, Operation, Outcome, ReadWhat, Refusal, Request, Unavailable, WhenBehind,
    evaluation,
};
pub use state::{
    ChangeLog, Command, Condition, CursorQuery, Deletion, Denied, Etag, FeedAnswer, FeedCursor,
    FeedExpiry, FeedPage, FeedPosition, FeedQuery, FieldValue, IdempotencyKey, KeyChange, KeyPage,
    KeyQuery, ListItem, ListPage, ListQuery, Listed, LiveValue, MembersPage, PageQuery,
    ReplicationBatch, Reply, Rules, State, StateMachine, Value, VisibleValue, Write, WriteOp,
    Written,
};
