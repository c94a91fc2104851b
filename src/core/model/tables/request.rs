//! What nodes ask a partition of a keyspace for tables, and its answers. Items are encoded.
//!
//! A request for items names the version of each table that its sender knows. A partition with another version does nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::{KeyspaceId, Order, Origin, RecordKey, Span, Wall};

use super::{
    Definition, FillTask, IndexKey, ItemKey, ItemWrite, RedoQuery, RedoTail, StreamData,
    StreamRead, TableRef,
};

/// A read from one snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TableRead {
    /// Gets [`TableData::Items`].
    Items {
        /// The keys.
        keys: Vec<(TableRef, ItemKey)>,
        /// The answer ends after this many bytes.
        bytes_max: usize,
    },
    /// Gets [`TableData::Page`].
    Range(RangeQuery),
    /// Gets [`TableData::Counts`].
    Counts(TableRef),
    /// Gets the [`TableData::Definition`] of a name.
    Definition(String),
    /// Gets [`TableData::Tables`].
    Tables {
        /// The names.
        span: Span,
        /// The most tables to return.
        limit: usize,
    },
    /// Gets [`TableData::Versions`].
    Versions(Vec<RecordKey>),
    /// Gets [`TableData::Redo`], which has no entries without a query.
    Redo(Option<RedoQuery>),
    /// Gets [`TableData::Rows`]. Unlike [`TableRead::Range`], it counts DynamoDB's sizes.
    Rows(RangeQuery, RowFormat),
    /// Gets [`TableData::Stream`].
    Stream(StreamRead),
}

/// Asks for items in the order of an index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeQuery {
    /// The table.
    pub table: TableRef,
    /// The index.
    pub index: IndexKey,
    /// The [positions](super::position).
    pub span: Span,
    /// The direction.
    pub order: Order,
    /// The page is full with this many items, at least 1.
    pub limit: usize,
    /// The page is also full after this many bytes of items.
    pub bytes_max: usize,
}

/// What a partition sends of the items in a range.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RowFormat {
    /// The attributes. `None` for all.
    pub attributes: Option<Vec<String>>,
    /// The answer ends before a larger item, because the client's page may not need it.
    pub item_bytes_max: usize,
}

/// Items in the order of an index.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Rows {
    /// Their positions, and the items.
    pub rows: Vec<(Bytes, Bytes)>,
    /// What follows them.
    pub rest: Rest,
    /// The stored size of the whole items.
    pub read_bytes: usize,
}

/// What follows some [`Rows`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Rest {
    /// The range has no more.
    #[default]
    Nothing,
    /// A limit has ended the answer.
    Unknown,
    /// The position and the size of an item above [`RowFormat::item_bytes_max`].
    Withheld(Bytes, usize),
}

/// The answer to a [`TableRead`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TableData {
    /// The items of the first keys.
    Items(Vec<Option<Bytes>>),
    /// Items in order.
    Page {
        /// Their positions, and the items.
        rows: Vec<(Bytes, Bytes)>,
        /// Whether more may follow.
        is_full: bool,
    },
    /// The index is being built.
    Backfilling,
    /// The sizes of the indexes that are complete, by [`IndexKey::id`].
    Counts(BTreeMap<u64, Count>),
    /// The partition's definition. It also answers any read that names another version.
    Definition(Definition),
    /// Tables that exist, and a digest of the names and versions of all that do.
    Tables(Vec<TableRef>, u64),
    /// For each item, a number that changes with each write. `None` if it has an intent.
    Versions(Vec<Option<u64>>),
    /// The end of the redo log. `None` if the log does not reach back to the position, or the answer would be too large.
    Redo(Option<RedoTail>),
    /// The partition lacks items of a restored table so far.
    Incomplete,
    /// Items in order.
    Rows(Rows),
    /// Streams, shards or their records.
    Stream(StreamData),
}

/// The size of an index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Count {
    /// The number of its items.
    pub items: u64,
    /// Their encoded size.
    pub bytes: u64,
}

/// A task for the evaluator.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TableTask {
    /// Does all actions, or none. They concern different items.
    Write(Vec<Action>, Option<Idempotency>),
    /// Makes this the next definition, if the present one has the version that it names.
    Define(Definition),
    /// Takes this definition, unless the partition has a later one.
    Adopt(Definition),
    /// Drops the table, if its present definition has the version that this one names.
    Drop(Definition),
    /// Gives the partition the mandate to define and drop, if this is its ticket. Gets [`TableOutcome::Done`] if it has the mandate.
    TakeMandate(Option<Ticket>),
    /// Ends the partition's mandate, and voids its ticket.
    Resign,
    /// Evaluates the partition's share of a transaction, and keeps the new items as intents. It must not arrive twice.
    Prepare(Transaction, Vec<Action>),
    /// Like [`TableTask::Prepare`], but keeps nothing.
    DryRun(Vec<Action>),
    /// At the primary: commits if all these results are done, and its intents are still there. Otherwise aborts.
    Decide(Transaction, Vec<ActionResult>),
    /// Applies the intents of a transaction that its primary has committed.
    Commit(TransactionId),
    /// Removes the intents of a transaction. A primary that has committed it answers [`TableOutcome::Committed`].
    Abort(TransactionId),
    /// Deletes the primary's decision, which all other partitions have applied.
    Forget(TransactionId),
    /// Gets [`TableOutcome::Overdue`].
    FindOverdue,
    /// Decides about a fill.
    Fill(FillTask),
    /// Reserves a token for one request. Gets [`TableOutcome::TokenReused`] if another has it.
    ClaimToken(TokenClaim),
    /// Takes back the claim of an attempt that has written nothing.
    ReleaseToken(TokenClaim),
}

/// An attempt's claim to a token that the application has chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenClaim {
    /// The hash of the token.
    pub token: u128,
    /// The hash of the request.
    pub request: u64,
    /// Identifies the attempt.
    pub attempt: u128,
}

impl TokenClaim {
    /// Which of `count` partitions has the claims to the token.
    pub fn partition(self, count: u16) -> u16 {
        super::partition_of(&self.token.to_be_bytes(), count)
    }
}

/// Identifies one attempt of a transaction over several partitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct TransactionId(pub u128);

/// What each partition of a transaction knows about it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transaction {
    /// The attempt.
    pub id: TransactionId,
    /// The client's call.
    pub idempotency: Idempotency,
    /// The partition that decides: that of the first item.
    pub primary: u16,
    /// The other partitions.
    pub secondaries: Vec<u16>,
}

/// A fencing token for the mandate. It becomes invalid when the partition resigns or loses data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ticket {
    /// The incarnation of the partition.
    pub origin: Option<Origin>,
    /// How often it has resigned.
    pub resignations: u64,
}

impl TableTask {
    /// Its approximate size, in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Write(actions, _) | Self::Prepare(_, actions) | Self::DryRun(actions) => {
                actions.iter().map(Action::size).sum()
            }
            Self::Define(definition)
            | Self::Adopt(definition)
            | Self::Drop(definition)
            | Self::Fill(FillTask::Begin(definition)) => definition.description.len(),
            Self::Decide(_, results) => results.iter().map(ActionResult::size).sum(),
            Self::TakeMandate(_)
            | Self::Fill(_)
            | Self::ClaimToken(_)
            | Self::ReleaseToken(_)
            | Self::Resign
            | Self::Commit(_)
            | Self::Abort(_)
            | Self::Forget(_)
            | Self::FindOverdue => 0,
        }
    }

    /// Whether a partition that takes no new writes must still run the task, so that its open transactions end.
    pub(crate) fn ends_transaction(&self, has_open: bool) -> bool {
        matches!(self, Self::Commit(_) | Self::Abort(_) | Self::Forget(_))
            || has_open && matches!(self, Self::Decide(..) | Self::FindOverdue)
    }
}

/// A write of one item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Action {
    /// The table.
    pub table: TableRef,
    /// The item.
    pub key: ItemKey,
    /// What to do.
    pub kind: ActionKind,
    /// The condition and the update in the client's JSON. Empty if there is neither.
    pub expressions: Bytes,
    /// Which items [`ActionResult::Done`] has.
    pub returns: Returns,
    /// What else the result has.
    pub extras: Extras,
}

/// What the result of an [`Action`] has beside [`Action::returns`]. The first two are encoded like the flag of cluster version 8.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Extras {
    /// Nothing.
    None,
    /// [`ActionResult::ConditionFailed`] has the item.
    ItemOnFailure,
    /// A success is [`ActionResult::Metered`].
    Capacity,
    /// Both.
    Both,
}

impl Action {
    /// Its approximate size, in bytes.
    pub fn size(&self) -> usize {
        let item = match &self.kind {
            ActionKind::Put(item) | ActionKind::Update(item) => item.len(),
            ActionKind::Delete | ActionKind::Check => 0,
        };
        item + self.key.partition.len() + self.key.sort.len() + self.expressions.len()
    }
}

/// What an [`Action`] does if its condition holds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ActionKind {
    /// Replaces the item by this valid one.
    Put(Bytes),
    /// Updates the item. If there is none, it begins with this one, which has only the key.
    Update(Bytes),
    /// Deletes the item.
    Delete,
    /// Nothing.
    Check,
}

/// What an [`Action`] returns of its item.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Returns {
    /// Nothing.
    Nothing,
    /// The item before.
    AllOld,
    /// The item afterwards.
    AllNew,
    /// The updated attributes before.
    UpdatedOld,
    /// The updated attributes afterwards.
    UpdatedNew,
}

/// Lets a partition recognize the attempts of one write, and give them all the same results.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Idempotency {
    /// Identifies the call, with all its automatic retries.
    pub request: u128,
    /// Whether an earlier attempt may still be on its way. Then a failure is remembered, too, so that it is final.
    pub is_retry: bool,
    /// The hashes of a token that the application has chosen, and of its request. Unlike a call, it may succeed after it has failed.
    pub token: Option<(u128, u64)>,
    /// The [place](crate::KeyspaceKind::place) of the first item. The response follows it when the keyspace grows.
    pub place: u16,
}

impl Idempotency {
    /// Of all attempts with this key, at most one succeeds.
    pub fn key(self) -> u128 {
        self.token.map_or(self.request, |(token, _)| token)
    }
}

/// The outcome of a [`TableTask`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TableOutcome {
    /// The result of each action. Nothing was written unless all are [`ActionResult::Done`].
    Written(Vec<ActionResult>),
    /// The partition's definition after the task. It also answers a write that names another version.
    Definition(Definition),
    /// Another request had the same token.
    TokenReused,
    /// The items would have more than this many bytes together.
    TooLarge(usize),
    /// The keyspace has too many tables.
    TooManyTables,
    /// The leader's disk is nearly full.
    DiskFull,
    /// The partition may lack definitions that were decided before, so it decides none.
    NoMandate(Ticket),
    /// The task is done, and has no result.
    Done,
    /// The result of each action of a share. The partition has its intents if all are [`ActionResult::Done`].
    Prepared(Vec<ActionResult>),
    /// The primary has committed this attempt, with these results. Other partitions may not have applied it yet.
    Committed(TransactionId, Vec<ActionResult>),
    /// Another attempt of the same call has intents, and may still commit.
    InProgress,
    /// Transactions that have been open for so long that their coordinator may have failed.
    Overdue(Vec<Transaction>),
    /// The partition lacks items of a restored table so far.
    Incomplete,
    /// The restore has no open fill of the table.
    FillEnded,
    /// A fill cannot replace the table, which is protected against deletion.
    Protected,
    /// The result of an earlier attempt without the large item that it has returned, and the hash of that.
    Abridged(ActionResult, u128),
}

/// The result of an [`Action`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ActionResult {
    /// The action is possible.
    Done {
        /// What [`Action::returns`] asks for.
        attributes: Option<Bytes>,
        /// The size of the largest item that it has read or written.
        bytes: usize,
    },
    /// The condition does not hold.
    ConditionFailed(Option<Bytes>),
    /// The update is impossible, for this reason.
    Invalid(String),
    /// A transaction has an intent on the item.
    Conflict,
    /// Like [`ActionResult::Done`], with all that counts as capacity.
    Metered {
        /// What [`Action::returns`] asks for.
        attributes: Option<Bytes>,
        /// The size of the item before or afterwards, whichever is larger.
        bytes: usize,
        /// For each row that it writes or deletes in a secondary index: the name of that, and the size.
        index_rows: Vec<(String, usize)>,
    },
}

impl ActionResult {
    /// Whether the action is possible.
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done { .. } | Self::Metered { .. })
    }

    /// The item in it.
    pub fn item_mut(&mut self) -> Option<&mut Bytes> {
        match self {
            Self::Done {
                attributes: item, ..
            }
            | Self::Metered {
                attributes: item, ..
            }
            | Self::ConditionFailed(item) => item.as_mut(),
            Self::Invalid(_) | Self::Conflict => None,
        }
    }

    /// The size of the item in it, in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Done {
                attributes: item, ..
            }
            | Self::Metered {
                attributes: item, ..
            }
            | Self::ConditionFailed(item) => item.as_ref().map_or(0, Bytes::len),
            Self::Invalid(_) | Self::Conflict => 0,
        }
    }
}

/// A change in the log. Those of one [`Write`](crate::Write) share their timestamp, so that concurrent transactions never end mixed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Effect {
    /// Replaces or deletes an item.
    Item(RecordKey, Option<Bytes>),
    /// Removes the present version of an item, and no later one that another region may have.
    Expire(RecordKey),
    /// Replaces a definition by a later one.
    Define(Definition),
    /// Keeps a response under an idempotency key for ten minutes, in this region. The number is [`Idempotency::place`].
    Remember(u128, u16, Bytes),
    /// Replaces or deletes a row that no other region sees.
    Local(LocalKey, Option<Bytes>),
    /// Adds the items of this write to the redo log, with this [`RedoEntry::id`](super::RedoEntry::id).
    Redo(Option<TransactionId>),
    /// Like [`Effect::Remember`], but only while the partition has room for such responses.
    RememberLarge(u128, u16, Bytes),
    /// Like [`Effect::Remember`], for a value that changes.
    Renew {
        /// The idempotency key.
        id: u128,
        /// Its [`Idempotency::place`].
        place: u16,
        /// The value.
        value: Bytes,
        /// Until when it is kept.
        until: Wall,
        /// Until when the value was kept that it replaces.
        replaces: Option<Wall>,
    },
}

/// Names a row that the evaluator keeps in its region.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum LocalKey {
    /// Whether the partition may decide about definitions.
    Mandate,
    /// Marks an item that has an intent, by the hash of its key.
    Lock(u128),
    /// The intents of an open transaction, or its decision.
    Transaction(TransactionId),
}

impl LocalKey {
    /// The lock of an item.
    pub fn lock(item: &RecordKey) -> Self {
        Self::Lock(xxh3_128(&item.stored(KeyspaceId(0))))
    }
}

impl Effect {
    /// What an [`Effect::Item`] writes.
    pub fn item_write(&self) -> Option<ItemWrite> {
        let Self::Item(key, item) = self else {
            return None;
        };
        Some((key.clone(), item.clone()))
    }

    /// Its approximate size, in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Item(key, item) => key.size() + item.as_ref().map_or(0, Bytes::len),
            Self::Expire(key) => key.size(),
            Self::Define(definition) => definition.description.len(),
            Self::Remember(_, _, response) | Self::RememberLarge(_, _, response) => response.len(),
            Self::Renew { value, .. } => value.len(),
            Self::Redo(_) => 0,
            Self::Local(_, value) => value.as_ref().map_or(0, Bytes::len),
        }
    }
}
