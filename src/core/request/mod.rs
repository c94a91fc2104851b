//! Requests of clients, and their outcomes.

pub(crate) mod attempt;
pub mod evaluation;
mod reach;

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::evaluation::{CommandBatch, KeyRequest, LEADER_GRACE, Task, TaskOutcome};
use crate::model::tables::{TableData, TableRead, TableTask};
use crate::state::erase::{EraseData, EraseStep};
use crate::state::growth::{GrowthData, GrowthRequest};
use crate::state::purge::{PurgeData, PurgeRequest};
use crate::state::{
    CursorQuery, Denied, FeedAnswer, FeedCursor, FeedQuery, FieldValue, Inspection, KeyPage,
    KeyQuery, ListPage, ListQuery, LiveValue, MembersPage, Value, Write, Written,
};
use crate::{
    Collection, Conflict, Duration, Element, KeyspaceId, Observation, RegionId, Session, Timestamp,
    VersionVector, Wall,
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

impl Request {
    /// A request for this node's region that has no session, and so waits for no other region.
    pub fn new(keyspace: KeyspaceId, operation: Operation, consistency: Consistency) -> Self {
        Self {
            region: None,
            keyspace,
            operation,
            consistency: Some(consistency),
            session: Session::default(),
            fresh_as_of: None,
            wait: Duration::ZERO,
            when_behind: WhenBehind::Refuse,
        }
    }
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
    /// Lists keys by type and prefix.
    ListKeys {
        /// The partition.
        index: u16,
        /// Which keys.
        query: KeyQuery,
    },
    /// Like [`Operation::Task`] with [`Task::commands`]. Only a new node of the previous release sends it, before it has joined.
    Evaluate(Box<CommandBatch>),
    /// Reads the change feed.
    Feed {
        /// The partition.
        index: u16,
        /// The reader's position, and the limits of the page.
        query: Box<FeedQuery>,
    },
    /// Reads the change feed of a Redis keyspace with [`FeedExpiry::Key`](crate::FeedExpiry::Key).
    FeedWithKeyExpiry(Box<FeedQuery>),
    /// Runs a task on the evaluator of a partition.
    Task(u16, Box<Task>),
    /// Reads all that a key has in a partition, in any kind of keyspace.
    Inspect(u16, Bytes),
    /// Changes a key. What it writes expires this long after the leader has proposed it, whatever the clocks of other regions show.
    WriteWithTtl(Box<Write>, Duration),
    /// [`Operation::FeedWithKeyExpiry`] for any partition.
    SlotFeed(u16, Box<FeedQuery>),
    /// The client that blocked in this partition at this time has left, so its wake-up passes to another.
    StopWaiting(u16, Wall),
    /// [`Operation::Inspect`] that skips this many elements.
    InspectFrom(u16, Bytes, u16),
    /// Reads tables in a partition.
    TableRead(u16, Box<TableRead>),
    /// Copies a partition of a keyspace that grows.
    Growth(u16, Box<GrowthRequest>),
    /// Waits until a partition has these changes in this region, and returns all that it has.
    AwaitChanges(u16, VersionVector),
    /// Reads the change feed of a partition, with changes of any size.
    FeedWithCursor(u16, Box<CursorQuery>),
    /// Ends an attempt in a partition. Returns [`TaskOutcome::SendAgain`] if it has certainly not run, and otherwise [`Outcome::Unknown`].
    Trace(u16, Box<attempt::Attempt>),
    /// A step of a purge in a partition.
    Purge(u16, Box<PurgeRequest>),
    /// A step of an erasure in a partition.
    Erase(u16, Box<EraseStep>),
    /// [`Operation::Trace`] for an attempt of [`Task::LoggedCommands`]. If that has run, this returns its outcome. Since cluster version 12.
    OutcomeQuery(u16, Box<attempt::Attempt>),
}

impl Operation {
    /// Whether it may change data.
    pub fn may_write(&self) -> bool {
        match self.key_request() {
            Some(request) => matches!(request, KeyRequest::Write(_)),
            None => self.is_task() || self.write().is_some(),
        }
    }

    /// Whether it names keys, or asks for names or values. The others only ask how far a partition is.
    pub(crate) fn is_about_data(&self) -> bool {
        match self {
            Self::AwaitReplication { .. }
            | Self::AwaitChanges(..)
            | Self::StopWaiting(..)
            | Self::Trace(..)
            | Self::Purge(..) => false,
            Self::Growth(_, request) => match **request {
                GrowthRequest::Survey | GrowthRequest::Drain(_) => false,
                GrowthRequest::Export(_) | GrowthRequest::Import(_) => true,
            },
            Self::Write(_)
            | Self::Read { .. }
            | Self::List { .. }
            | Self::ListConflicts { .. }
            | Self::ListKeys { .. }
            | Self::Evaluate(_)
            | Self::Feed { .. }
            | Self::FeedWithKeyExpiry(_)
            | Self::Task(..)
            | Self::Inspect(..)
            | Self::WriteWithTtl(..)
            | Self::SlotFeed(..)
            | Self::InspectFrom(..)
            | Self::TableRead(..)
            | Self::FeedWithCursor(..)
            | Self::OutcomeQuery(..)
            | Self::Erase(..) => true,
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
        self.batch().cloned().map(Task::commands)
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
            Task::Commands { batch, .. } | Task::LoggedCommands { batch, .. } => Some(batch),
            Task::Legacy(_) | Task::Key(_) | Task::Table(_) => None,
        }
    }

    /// Whether the operation asks for its reply to be logged.
    pub(crate) fn has_logged_reply(&self) -> bool {
        matches!(self, Self::Task(_, task) if matches!(**task, Task::LoggedCommands { .. }))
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
    /// Linearizable over all regions. Only strong keyspaces allow it. There, `Regional` means the same.
    Strong,
}

impl Consistency {
    const ALL: [Self; 4] = [
        Self::Eventual,
        Self::Regional,
        Self::AllRegions,
        Self::Strong,
    ];
    /// The names that earlier releases have used.
    const OLD_NAMES: [(&str, Self); 5] = [
        ("one", Self::Eventual),
        ("unsafe-one", Self::Eventual),
        ("local_quorum", Self::Regional),
        ("each_quorum", Self::AllRegions),
        ("all", Self::AllRegions),
    ];

    /// The level that had this name in an earlier release. Stored topologies may still have such names.
    pub fn renamed(old_name: &str) -> Option<Self> {
        let mut names = Self::OLD_NAMES.into_iter();
        names.find_map(|(name, level)| (name == old_name).then_some(level))
    }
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
        found.ok_or_else(|| match Self::renamed(text) {
            Some(level) => format!("the consistency level `{text}` is now called `{level}`"),
            None => format!(
                "no consistency level `{text}`: use eventual, regional, all_regions or strong"
            ),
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
    /// The answer to [`Operation::Purge`].
    Purge(Box<PurgeData>),
    /// The answer to [`Operation::Erase`].
    Erase(Box<EraseData>),
}

/// Why a request is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Refusal {
    /// There is no such keyspace.
    NoKeyspace,
    /// The keyspace is not stored in this region, or is confined to others.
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
    /// The keyspace's merge policy does not allow this kind of operation.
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
    /// The keyspace is closed while it switches to more partitions.
    Growing,
}
