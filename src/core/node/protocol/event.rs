//! The inputs and outputs of a node.

use std::collections::{BTreeMap, BTreeSet};

use sterna_consensus::{LogIndex, LogSegment, Persist, WriteId};

use super::changed_keys::Invalidation;
use super::client_status::ClientStatus;
use super::message::Message;
use super::parcel::Publication;
use crate::evaluation::{EvalRound, RoundOutcome};
use crate::model::codec::CodingError;
use crate::node::cluster::{ClockDifferences, ColocationChange, DiskReading, Layout};
use crate::node::link::TransportReport;
use crate::node::status::{CopyPause, RestartCause, UnpurgedReplicas};
use crate::node::store::{Applied, Query, QueryAnswer, StoreOp, SyncId};
use crate::request::{Outcome, Request};
use crate::{KeyspaceId, NodeId, PartitionId, RegionId, SegmentId, Time, Wall};

/// Identifies a request of a client of this node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(pub u64);

/// The current time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReading {
    /// For timeouts.
    pub time: Time,
    /// For timestamps.
    pub wall: Wall,
}

/// An event that a node reacts to.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time has passed. Expected at multiples of [`TICK`](crate::node::TICK).
    Tick,
    /// A request of a client.
    Request {
        /// Comes back with the answer.
        id: RequestId,
        /// The request.
        request: Box<Request>,
        /// When it reached this node.
        arrived: Time,
        /// When to give up.
        deadline: Time,
    },
    /// The unanswered requests whose clients are watched. It comes with each tick, unless there are none.
    ClientStatuses(BTreeMap<RequestId, ClientStatus>),
    /// The connection to a node is open.
    Connected(NodeId),
    /// The connection to a node is closed.
    Disconnected(NodeId),
    /// A message from a node.
    Message(NodeId, Message),
    /// What the connection to a node of another region has done since its last report.
    Transport(NodeId, TransportReport),
    /// The writer has applied log entries to the store, and readers see the changes.
    Applied(Vec<Applied>),
    /// These writes to Raft logs are synced, and all before them.
    LogSynced(Vec<(PartitionId, WriteId)>),
    /// The writer has done these syncs.
    StoreSynced(Vec<SyncId>),
    /// The store has answered [`Output::Query`].
    Answered(u64, PartitionId, QueryAnswer),
    /// The evaluator has finished [`Output::Evaluate`].
    Evaluated(u64, PartitionId, RoundOutcome),
    /// The store has read the rows of [`Awaited::Prefetch`](crate::evaluation::Awaited::Prefetch). It follows the round that has deferred the task.
    Prefetched(u64, PartitionId),
    /// The store has answered [`Output::ReadSegment`]. `None` if the segment is missing or damaged.
    SegmentRead(SegmentId, Option<LogSegment>),
    /// From now on, the archives of all Raft logs together may have so many bytes.
    ArchiveBudget(u64),
    /// Free disk space has crossed a threshold.
    Disk(DiskSpace),
    /// The free space of the disk. It comes with each tick.
    Room(RoomReading),
    /// The cluster has a new layout.
    Layout(Box<Layout>),
    /// How fast the store works. It comes with each tick.
    DiskReading(DiskReading),
    /// How far the write-ahead log is synced, as a number that rises with each sync. It comes with each tick.
    LogEnd(u64),
    /// How much of its time the process has lately used, in percent. A node that never hears this takes no leaders from the others.
    Utilisation(u8),
    /// From now on, clients of this node cache keys of these keyspaces.
    Tracked(BTreeSet<KeyspaceId>),
    /// A purge wants the Raft logs compacted up to these entries. [`Output::LogsPurged`] answers with the same id.
    PurgeLogs(RequestId, BTreeMap<PartitionId, LogIndex>),
    /// A purge goes on without these nodes, so the log entries that are archived only for them must be deleted.
    AbandonArchives(BTreeSet<NodeId>),
    /// The node is about to stop. It transfers its leaderships.
    Stopping,
}

/// The free space of the disk, and the levels above which copies must stay.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoomReading {
    /// What this process can still write.
    pub free_bytes: u64,
    /// Below this, the space is no longer [`DiskSpace::Enough`].
    pub low_bytes: u64,
    /// Below this, it is [`DiskSpace::Scarce`].
    pub scarce_bytes: u64,
}

impl RoomReading {
    /// A disk on which everything fits.
    pub const UNLIMITED: Self = Self {
        free_bytes: u64::MAX,
        low_bytes: 0,
        scarce_bytes: 0,
    };
}

/// How much disk space is free.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum DiskSpace {
    /// Enough for everything.
    #[default]
    Enough,
    /// A growth has taken a part of the reserve. It must give that back, and clients go on writing.
    Borrowed,
    /// Only writes that free space are accepted.
    Low,
    /// The same, but half of the reserve is gone, so unfinished copies are deleted.
    Scarce,
    /// The node takes no part in consensus until there is space again.
    Full,
}

/// Something that the caller has to do.
#[derive(Clone, Debug)]
pub enum Output {
    /// Send a message. It may be lost.
    Send(NodeId, Message),
    /// Write to a partition's Raft log and sync it, in order, then report it with [`Input::LogSynced`].
    WriteLog(PartitionId, Persist),
    /// Pass the operation to the writer, in order. It need not be ordered with writes to Raft logs.
    Store(StoreOp),
    /// Query the store. The number comes back with the answer.
    Query(u64, PartitionId, Query),
    /// Evaluate a round on the applied state. The number comes back with the result.
    Evaluate(u64, PartitionId, Box<EvalRound>),
    /// Read a segment from the archive of a Raft log.
    ReadSegment(SegmentId),
    /// Deliver a message that a command has published to the subscribers of its channel.
    Publish(Publication),
    /// Tell the clients that cache keys of this keyspace, before any later reply.
    Invalidate(KeyspaceId, Invalidation),
    /// Answer a client.
    Reply(RequestId, Outcome),
    /// Answer [`Input::PurgeLogs`].
    LogsPurged(RequestId, UnpurgedReplicas),
    /// Log a report for the operator.
    Report(Report),
}

/// Something that an operator should know.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Report {
    /// A replica's data contradicts its Raft group. It no longer takes part.
    Diverged(PartitionId, String),
    /// This node runs on an old copy of its disk: that node has seen the disk further. It takes no part until it has a new disk id.
    OldCopy(NodeId),
    /// Whether other nodes have bootstrapped a partition separately, so that this node's replica ignores them. Reported when it changes.
    ForeignGroup(bool),
    /// Whether this node's syncs are slow. Reported when it changes.
    SlowSyncs(bool),
    /// The node has begun or ceased to refuse requests because of overload.
    Shedding(bool),
    /// This node's store has become clearly slower than another's, so it hands its leaderships over.
    Outpaced,
    /// This node has begun or ceased to take the leaders of its neighbours.
    Colocation(ColocationChange),
    /// A node has sent an impossible Raft message, which was ignored.
    InvalidMessage(PartitionId, NodeId, String),
    /// A node of another region has sent changes that cannot be decoded. It will send them again.
    Undecodable(PartitionId, NodeId, CodingError),
    /// Clocks differ in another way than before, or agree again.
    WrongClocks(ClockDifferences),
    /// This replica fetches a snapshot from that node, because the log no longer reaches back far enough.
    FetchingSnapshot(PartitionId, NodeId),
    /// This replica gives up its snapshot, and fetches another.
    SnapshotRestarted(PartitionId, RestartCause),
    /// This replica's copy waits for disk space, or no longer does. Reported when that changes, and when the copy is deleted.
    CopyPaused(PartitionId, Option<CopyPause>),
    /// The disk of a node in this region was replaced. Its new replica is being filled.
    Replaced(PartitionId, NodeId),
    /// The partition had lost its quorum and was recovered from this replica alone.
    Recovered(PartitionId),
    /// A cache has given up a region that was away: another one, or this one, whose copy is emptied now.
    GivenUp(PartitionId, RegionId),
    /// These partitions had data in this region, and now no node of the region has it. Reported once a minute, and once when there
    /// are none left.
    Missing(Vec<PartitionId>),
    /// No node had the state of this partition, and the operator has decided to begin without it.
    Emptied(PartitionId),
    /// This many partitions of this node have lost their quorum for good. Reported once a minute, and once when there are none left.
    WithoutQuorum(usize),
}
