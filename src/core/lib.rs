//! Internal to the Sterna server, without a stable interface: everything that a node decides, without I/O.
//!
//! [`StateMachine`] is the replicated state of one partition in one region. `sterna_consensus` keeps its replicas equal.
//! [`merge`] merges the copies of different regions.

mod addition;
mod capacity;
mod causality;
mod clear;
mod cluster_version;
pub mod codec;
pub mod databases;
mod digest;
mod element;
pub mod evaluation;
pub mod expired;
pub mod glob;
pub mod growth;
mod hlc;
mod ids;
mod limits;
pub mod node;
mod record;
pub mod replicate;
mod request;
mod score_condition;
mod selection;
mod session;
mod slots;
pub mod state;
mod store;
pub mod tables;
#[cfg(test)]
mod tests;
mod time;
mod traffic;
mod watermarks;

pub use addition::{Added, Addition, Extra};
pub use capacity::{CacheOptions, Capacity, Eviction};
pub use causality::{Coverage, Dot, Origin, VersionVector};
pub use clear::{Clear, Observed, Trim, TrimRange};
pub use cluster_version::{CLUSTER_VERSION, FIRST_CLUSTER_VERSION, Feature, NO_CLUSTER_VERSION};
pub use digest::{DIGEST_FANOUT, DIGEST_LEAVES, DIGEST_LEVELS, DigestNode, Tree};
pub use element::{Collection, Element, RecordKey};
pub use ids::{KeyspaceId, KeyspaceKind, NodeId, PartitionId, RegionId, Token};
pub use limits::Limits;
pub use record::{
    Conflict, Expired, Record, Reset, Siblings, Sum, Version, WriteKind, counter_value, merge,
};
pub use request::{
    Condition, Consistency, Data, Denied, Etag, IdempotencyKey, Operation, Outcome, ReadWhat,
    Refusal, Request, Unavailable, WhenBehind, Write, WriteOp, Written,
};
pub use score_condition::{Direction, ScoreCondition};
pub use selection::{Filter, ScoreBound, Selection};
pub use session::{Dependency, Observation, Session};
pub use slots::{SLOTS, Slot};
pub use state::{
    ChangeLog, Command, CursorQuery, Deletion, FeedAnswer, FeedCursor, FeedExpiry, FeedPage,
    FeedPosition, FeedQuery, FieldValue, KeyChange, KeyPage, KeyQuery, LeafRecords, ListItem,
    ListPage, ListQuery, Listed, LiveValue, MembersPage, PageQuery, ReplicationBatch, Reply, Rules,
    State, StateMachine, Value, VisibleValue,
};
pub use store::{
    ColumnFamily, Disk, Memory, Order, Pinned, Read, Span, Store, StoreError, Visit, overlay,
};
pub use time::{Duration, Time, Timestamp, Wall};
pub use traffic::{Priority, TrafficPolicy};
pub use watermarks::Watermark;
