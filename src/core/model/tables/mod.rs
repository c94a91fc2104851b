//! What the core knows of tables: definitions, the keys of items, and requests. It knows no expressions.
//!
//! An item is one record, and merges by last writer wins. Each partition also has a record with the [`Definition`] of each table, and
//! [derives rows](crate::state::tables) from both.

mod definition;
mod fill;
mod item;
mod key;
mod redo;
mod request;
mod stream;

pub use definition::{Definition, IndexKey, KeyAttribute, Schema, TableRef, TableVersion};
pub use fill::{FillId, FillRecord, FillTask};
pub use item::{item_size, project};
pub use key::{ItemKey, SortRange, partition_of, position, query_span, segment_span};
pub(crate) use key::{primary_key, queried_value, split_key, table_prefix};
pub use redo::{ItemWrite, RedoEntry, RedoPosition, RedoQuery, RedoTail};
pub use request::{
    Action, ActionKind, ActionResult, Count, Effect, Extras, Idempotency, LocalKey, RangeQuery,
    Rest, Returns, RowFormat, Rows, TableData, TableOutcome, TableRead, TableTask, Ticket,
    TokenClaim, Transaction, TransactionId,
};
pub use stream::{
    Extent, Offset, Shard, ShardId, ShardPage, ShardPosition, StreamData, StreamEvent, StreamId,
    StreamRead, StreamRecord, StreamSpec, StreamView,
};
