//! Requests of clients, and their outcomes.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::evaluation::{CommandBatch, KeyRequest, LEADER_GRACE, Task, TaskOutcome};
use crate::growth::{GrowthData, GrowthRequest};
use crate::state::{
    CursorQuery, Edit, FeedAnswer, FeedCursor, FeedQuery, FieldValue, Inspection, KeyChange,
    KeyPage, KeyQuery, KeyUpdate, Life, ListPage, ListQuery, LiveValue, MembersPage, Value,
};
use crate::tables::{Effect, TableData, TableRead, TableTask};
use crate::{
    Collection, Conflict, Dot, Duration, Element, KeyspaceId, Observation, RegionId, Session,
    Timestamp, TrimRange, VersionVector, Wall,
};

/// A request of a client.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The region that must carry it out. `None` is the region of the node that gets the request.
    pub region: Option<RegionId>,
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// What to do.
    pub operation: Operation,
    /// The consistency level. `None` for the keyspace's default.
    pub consistency: Option<Consistency>,
    /// Wait until this region has everything that the client has seen.
    pub session: Session,
    /// Wait until this region has everything that any region acknowledged before this time.
    pub fresh_as_of: Option<Wall>,
    /// The longest wait for `session` and `fresh_as_of`.
    pub wait: Duration,
    /// What to do when `wait` has elapsed.
    pub when_behind: WhenBehind,
}

/// An operation. It names a partition by [`PartitionId::number`](crate::PartitionId::number).
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Operation {
    /// Changes a key.
    Write(Box<Write>),
    /// Reads a key.
    Read {
        /// The key.
        key: Bytes,
        /// The element of the key to read.
        what: ReadWhat,
    },
    /// Lists keys with their values, one partition at a time.
    List {
        /// The partition.
        index: u16,
        /// Which keys.
        query: ListQuery,
    },
    /// Lists versions that lost to concurrent ones.
    ListConflicts {
        /// The partition.
        index: u16,
        /// Which keys.
        query: ListQuery,
    },
    /// Waits until other regions have all changes that this region has now. Returns the version vector of these changes.
    AwaitReplication {
        /// The partition.
        index: u16,
        /// First ensures that all later changes of this region get greater timestamps than this.
        after: Timestamp,
        /// The other regions.
        regions: Vec<RegionId>,
    },
    /// Lists keys by type and prefix. Since cluster version 3.
    ListKeys {
        /// The partition.
        index: u16,
        /// Which keys.
        query: KeyQuery,
    },
    /// Evaluates commands as [`Task::Legacy`]. Since cluster version 4.
    Evaluate(Box<CommandBatch>),
    /// Reads the change feed. Since cluster version 5.
    Feed {
        /// The partition.
        index: u16,
        /// The reader's position, and the limits of the page.
        query: Box<FeedQuery>,
    },
    /// Reads the change feed of a Redis keyspace with [`FeedExpiry::Key`](crate::FeedExpiry::Key). Since cluster version 6.
    FeedWithKeyExpiry(Box<FeedQuery>),
    /// Runs a task on the evaluator of a partition. Since cluster version 7.
    Task(u16, Box<Task>),
    /// Reads all that a key has in a partition, in any kind of keyspace. Since cluster version 7.
    Inspect(u16, Bytes),
    /// Changes a key. What it writes expires this long after the leader has proposed it, whatever the clocks of other regions show. Since
    /// cluster version 7.
    WriteWithTtl(Box<Write>, Duration),
    /// [`Operation::FeedWithKeyExpiry`] for any partition. Since cluster version 7.
    SlotFeed(u16, Box<FeedQuery>),
    /// The client that blocked in this partition at this time has left, so its wake-up passes to another. Since cluster version 8.
    StopWaiting(u16, Wall),
    /// [`Operation::Inspect`] that skips this many elements. Since cluster version 8.
    InspectFrom(u16, Bytes, u16),
    /// Reads tables in a partition. Since cluster version 8.
    TableRead(u16, Box<TableRead>),
    /// Copies a partition of a keyspace that grows. Since cluster version 8.
    Growth(u16, Box<GrowthRequest>),
    /// Waits until a partition has these changes in this region, and returns all that it has. Since cluster version 9.
    AwaitChanges(u16, VersionVector),
    /// Reads the change feed of a partition, with changes of any size. Since cluster version 9.
    FeedWithCursor(u16, Box<CursorQuery>),
}

impl Operation {
    /// Whether it may change data.
    pub fn may_write(&self) -> bool {
        match self.key_request() {
            Some(request) => matches!(request, KeyRequest::Write(_)),
            None => self.is_task() || self.write().is_some(),
        }
    }

    /// The operation's write, if it goes into the log without evaluation.
    pub fn write(&self) -> Option<&Write> {
        let (Self::Write(write) | Self::WriteWithTtl(write, _)) = self else {
            return None;
        };
        Some(write)
    }

    /// Whether the operation is for the evaluator.
    pub(crate) fn is_task(&self) -> bool {
        matches!(self, Self::Evaluate(_) | Self::Task(..))
    }

    /// The operation as a task for the evaluator.
    pub(crate) fn task(&self) -> Option<Task> {
        if let Self::Task(_, task) = self {
            return Some(Task::clone(task));
        }
        self.batch().cloned().map(Task::Legacy)
    }

    /// Its commands, if it has any.
    pub fn batch(&self) -> Option<&CommandBatch> {
        if let Self::Evaluate(batch) = self {
            return Some(batch);
        }
        let Self::Task(_, task) = self else {
            return None;
        };
        match &**task {
            Task::Commands { batch, .. } | Task::Legacy(batch) => Some(batch),
            Task::Key(_) | Task::Table(_) => None,
        }
    }

    /// What the operation asks an evaluator about keys.
    pub fn key_request(&self) -> Option<&KeyRequest> {
        let Self::Task(_, task) = self else {
            return None;
        };
        let Task::Key(request) = &**task else {
            return None;
        };
        Some(request)
    }

    pub(crate) fn table_task(&self) -> Option<&TableTask> {
        let Self::Task(_, task) = self else {
            return None;
        };
        let Task::Table(task) = &**task else {
            return None;
        };
        Some(task)
    }

    /// Whether the operation is a command batch that may block.
    pub fn may_wait(&self) -> bool {
        self.batch().is_some_and(|batch| batch.may_wait)
    }

    /// How long a leader may work on the operation after its deadline.
    pub fn grace(&self) -> Duration {
        // The clients of other requests choose their timeouts.
        let has_fixed_timeout =
            self.batch().is_some() || matches!(self.key_request(), Some(KeyRequest::Count(_)));
        let has_grace = matches!(self, Self::Task(..)) && has_fixed_timeout;
        if has_grace {
            LEADER_GRACE
        } else {
            Duration::ZERO
        }
    }
}

/// The element of a key to read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReadWhat {
    /// Its value.
    Value,
    /// Its counter.
    Counter,
    /// A page of the members of its set.
    Members {
        /// Begin after this member.
        after: Option<Element>,
        /// The most members to return, at least 1.
        limit: usize,
    },
    /// A page of the fields of its map.
    Fields {
        /// Begin after this field.
        after: Option<Element>,
        /// The most fields to return, at least 1.
        limit: usize,
        /// End the page after this many bytes of values.
        bytes_max: usize,
    },
    /// One member of its set.
    Member(Bytes),
    /// One field of its map.
    Field(Bytes),
    /// The number of members or fields.
    Size(Collection),
}

/// The consistency level of an operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Consistency {
    /// Any replica may answer a read, even if it is behind. Writes are `Regional`.
    Eventual,
    /// Linearizable inside the region that handles the request.
    Regional,
    /// A write returns when every region has it. A read first fetches the latest changes of every region. Not linearizable
    /// between regions.
    AllRegions,
    /// Linearizable over all regions. Only strong keyspaces allow it. There, `Regional` means the same. Since cluster version 7.
    Strong,
}

impl Consistency {
    const ALL: [Self; 4] = [
        Self::Eventual,
        Self::Regional,
        Self::AllRegions,
        Self::Strong,
    ];
    /// Names of an earlier release, which applications and topology files may still use.
    const OLD_NAMES: [(&str, Self); 5] = [
        ("one", Self::Eventual),
        ("unsafe-one", Self::Eventual),
        ("local_quorum", Self::Regional),
        ("each_quorum", Self::AllRegions),
        ("all", Self::AllRegions),
    ];
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Eventual => "eventual",
            Self::Regional => "regional",
            Self::AllRegions => "all_regions",
            Self::Strong => "strong",
        })
    }
}

impl FromStr for Consistency {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|one| one.to_string() == text);
        let old = || Self::OLD_NAMES.iter().find(|(name, _)| *name == text);
        found.or_else(|| Some(old()?.1)).ok_or_else(|| {
            format!("no consistency level `{text}`: use eventual, regional, all_regions or strong")
        })
    }
}

/// What to do if a region does not receive in time what a request must see.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WhenBehind {
    /// Forward the request to a region that has it.
    Forward,
    /// Return [`Outcome::NotYet`].
    Refuse,
}

/// The outcome of a request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The write succeeded.
    Written(Written),
    /// The data, and which changes it may contain.
    Read(Data, Observation),
    /// The result of [`Operation::AwaitReplication`] and [`Operation::AwaitChanges`].
    Replicated(VersionVector),
    /// The stored data does not allow the write.
    Denied(Denied),
    /// The request is invalid. Do not retry it.
    Refused(Refusal),
    /// The region did not receive in time what the request must see. The request had no effect.
    NotYet,
    /// FAILED: the request had no effect, and never will. Retry it.
    Unavailable(Unavailable),
    /// UNKNOWN: the write may have taken effect, or may still do so, as a whole or not at all.
    Unknown,
    /// The outcome of a command batch.
    Evaluated(TaskOutcome),
}

/// The result of a read.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Data {
    /// The value of a key.
    Value(Value),
    /// The value of a counter.
    Counter(i128),
    /// Members of a set.
    Members(MembersPage<Bytes>),
    /// Fields of a map.
    Fields(MembersPage<(Bytes, FieldValue)>),
    /// A member of a set. `None` if the set does not contain it.
    Member(Option<LiveValue>),
    /// A field of a map: its value and its counter.
    Field(Option<LiveValue>, Option<i128>),
    /// The number of members or fields.
    Size(u64),
    /// Keys with their values.
    List(ListPage<Value>),
    /// Versions that lost to concurrent ones.
    Conflicts(ListPage<Conflict>),
    /// The answer to [`Operation::ListKeys`].
    Keys(KeyPage),
    /// The answer to [`Operation::Feed`].
    Feed(FeedAnswer),
    /// The answer to [`Operation::Inspect`].
    Inspection(Box<Inspection>),
    /// The answer to [`Operation::TableRead`].
    Table(Box<TableData>),
    /// The answer to [`Operation::Growth`].
    Growth(Box<GrowthData>),
    /// The answer to [`Operation::FeedWithCursor`].
    FeedWithCursor(FeedAnswer, Box<FeedCursor>),
}

/// Why a request is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Refusal {
    /// There is no such keyspace.
    NoKeyspace,
    /// The keyspace is not stored in this region.
    KeyspaceElsewhere,
    /// The key, or the name of a member or field, is empty or too long.
    KeySize,
    /// A value is too long.
    ValueSize,
    /// The write changes too many members or fields.
    TooManyParts,
    /// The consistency level does not allow a condition: only one region would check it.
    Consistency,
    /// The session has a timestamp too far in the future.
    SessionAhead,
    /// The keyspace's merge policy does not allow this kind of operation. Since cluster version 4.
    MergePolicy,
}

/// Why a request failed without effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Unavailable {
    /// No leader replied in time. Perhaps a majority of the replicas is down.
    NoLeader,
    /// Another region is unreachable.
    Region,
    /// There are too many requests in flight.
    Overloaded,
    /// The node is stopping.
    Stopping,
    /// The disk is nearly full.
    DiskFull,
    /// The stored data is damaged.
    Damaged,
    /// The keyspace is closed while it switches to more partitions. Since cluster version 8.
    Growing,
}

/// An atomic write of one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Write {
    /// The key.
    pub key: Bytes,
    /// What to do.
    pub op: WriteOp,
    /// The latest timestamp that the client's session has seen. The write gets a later one.
    pub after: Timestamp,
    /// When the written data expires.
    pub expires: Option<Wall>,
    /// The write has no effect unless this holds.
    pub condition: Option<Condition>,
    /// Retries with the same idempotency key have no further effect.
    pub idempotency: Option<IdempotencyKey>,
}

impl Write {
    /// A write without options.
    pub fn new(key: Bytes, op: WriteOp) -> Self {
        Self {
            key,
            op,
            after: Timestamp::ZERO,
            expires: None,
            condition: None,
            idempotency: None,
        }
    }
}

/// A change of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WriteOp {
    /// Sets the value. In a `siblings` keyspace, this replaces the versions in the context. Without a context, it
    /// replaces none, or all if the write has a condition.
    Put {
        /// The value.
        value: Bytes,
        /// The causal context of the client's last read.
        context: Option<VersionVector>,
    },
    /// Deletes the value. In a `siblings` keyspace, this deletes the versions in the context. Without a context, it deletes all.
    Delete {
        /// The causal context of the client's last read.
        context: Option<VersionVector>,
    },
    /// Adds to the counter.
    Add(i64),
    /// Sets the counter to zero.
    ResetCounter,
    /// Changes the set. Members in both lists are added.
    ChangeSet {
        /// Members to add.
        add: Vec<Bytes>,
        /// Members to remove.
        remove: Vec<Bytes>,
    },
    /// Changes the map.
    ChangeMap {
        /// Value fields to set.
        put: Vec<(Bytes, Bytes)>,
        /// Counter fields to add to.
        add: Vec<(Bytes, i64)>,
        /// Fields to remove, both the value and the counter of that name.
        remove: Vec<Bytes>,
    },
    /// Removes all members or fields.
    Clear(Collection),
    /// Changes elements of a key. Since cluster version 4. Up to cluster version 6, it is the effect of command batches.
    Change(Box<KeyChange>),
    /// The effect of command batches at cluster version 7.
    Update(Box<KeyUpdate>),
    /// The effect of command batches at cluster version 8.
    LifecycleUpdate(Box<KeyUpdate>, Life, Vec<TrimRange>),
    /// Flushes one database of a cache, or all: older keys are deleted when they arrive from other regions. Since cluster version 8.
    Flush(Option<u8>),
    /// A compare-and-set of any element. Since cluster version 8.
    Edit(Box<Edit>),
    /// Changes tables. The effects name their own keys. Since cluster version 8.
    Tables(Vec<Effect>),
    /// Resets the counter or a counter field, and gives it a [base](crate::Sum::is_base). Since cluster version 9.
    SetCounter(Element, i64),
    /// Like a [`WriteOp::Put`] of each value in a `siblings` keyspace, with the higher limits of a restore. Since cluster version 9.
    PutSiblings {
        /// The values, the latest last.
        values: Vec<Bytes>,
        /// The versions that they replace.
        context: VersionVector,
    },
    /// The effect of command batches. Since cluster version 9.
    CausalUpdate(
        #[serde(with = "crate::state::whole_update")] Box<KeyUpdate>,
        Life,
    ),
}

impl WriteOp {
    /// The size of its names and values, in bytes.
    pub fn size(&self) -> usize {
        let all = |names: &[Bytes]| names.iter().map(Bytes::len).sum::<usize>();
        match self {
            Self::Put { value, .. } => value.len(),
            Self::ChangeSet { add, remove } => all(add) + all(remove),
            Self::ChangeMap { put, add, remove } => {
                let pairs = put.iter().map(|(name, value)| name.len() + value.len());
                let counters = add.iter().map(|(name, _)| name.len());
                pairs.chain(counters).sum::<usize>() + all(remove)
            }
            Self::Change(change) => change.size(),
            Self::PutSiblings { values, .. } => all(values),
            Self::SetCounter(counter, _) => counter.name().len(),
            Self::Edit(edit) => edit.size(),
            Self::Tables(effects) => effects.iter().map(Effect::size).sum(),
            Self::Update(update)
            | Self::LifecycleUpdate(update, ..)
            | Self::CausalUpdate(update, _) => update.elements.size(),
            Self::Delete { .. }
            | Self::Add(_)
            | Self::ResetCounter
            | Self::Clear(_)
            | Self::Flush(_) => 0,
        }
    }

    /// The number of members or fields that it changes.
    pub fn elements(&self) -> usize {
        match self {
            Self::ChangeSet { add, remove } => add.len() + remove.len(),
            Self::ChangeMap { put, add, remove } => put.len() + add.len() + remove.len(),
            Self::Change(change) => change.elements(),
            Self::Tables(effects) => effects.len(),
            Self::Update(update)
            | Self::LifecycleUpdate(update, ..)
            | Self::CausalUpdate(update, _) => update.elements.elements(),
            Self::Put { .. }
            | Self::Delete { .. }
            | Self::Add(_)
            | Self::ResetCounter
            | Self::Clear(_)
            | Self::Edit(_)
            | Self::SetCounter(..)
            | Self::PutSiblings { .. }
            | Self::Flush(_) => 1,
        }
    }

    /// Whether it only removes data. Such a write is allowed when the disk is nearly full.
    pub fn frees_space(&self) -> bool {
        match self {
            Self::Delete { .. } | Self::ResetCounter | Self::Clear(_) | Self::Flush(_) => true,
            Self::ChangeSet { add, .. } => add.is_empty(),
            Self::ChangeMap { put, add, .. } => put.is_empty() && add.is_empty(),
            Self::Change(change) => change.put.is_empty() && change.add.is_empty(),
            Self::Update(update)
            | Self::LifecycleUpdate(update, ..)
            | Self::CausalUpdate(update, _) => {
                update.elements.put.is_empty() && update.elements.add.is_empty()
            }
            Self::Edit(edit) => !matches!(**edit, Edit::Element { new: Some(_), .. }),
            Self::Put { .. }
            | Self::Add(_)
            | Self::SetCounter(..)
            | Self::PutSiblings { .. }
            | Self::Tables(_) => false,
        }
    }
}

/// A condition on a key's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Condition {
    /// There is no value.
    Absent,
    /// The value has this ETag.
    Matches(Etag),
}

/// Identifies a state of a key's value: reads with equal ETags have seen the same versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Etag(pub u64);

/// An idempotency key, with which a client can safely retry a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdempotencyKey {
    /// The hash of the written key and the client's idempotency key.
    pub id: u128,
    /// Retries after this time may take effect again.
    pub expires: Wall,
}

/// The result of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Written {
    /// Its timestamp. Later writes of the same partition and region have greater ones.
    pub timestamp: Timestamp,
    /// Identifies the change. `None` if the write changed nothing.
    pub dot: Option<Dot>,
    /// The new ETag of the value.
    pub etag: Option<Etag>,
    /// The new value of the counter, for [`WriteOp::Add`] and [`WriteOp::ResetCounter`].
    pub counter: Option<i128>,
}

/// Why the stored data does not allow a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Denied {
    /// The condition does not hold. Contains the ETag of the value, if there is one.
    Condition(Option<Etag>),
    /// The key would have too many siblings, or too large ones. Read it, then write with the causal context.
    Siblings,
    /// The region's share of the counter would overflow 64 bits.
    CounterRange,
    /// Another write had the same idempotency key. Since cluster version 3.
    OtherWrite,
}
