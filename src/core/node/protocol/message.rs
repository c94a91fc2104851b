//! The messages between nodes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_consensus::{LeaderClaim, LogIndex, LogStart, Position, Term};

use super::changed_keys::TrackingMessage;
use super::client_status::ClientStatus;
use super::fence::{Fence, Fenced, ProcessId};
use super::parcel::{Parcel, Publication, Topic};
use crate::node::cluster::{DiskDelay, DiskId, DiskPosition, Inventory};
use crate::node::link::LinkMessage;
use crate::node::status::{HandicapReport, RestartCause, WriteTimes};
use crate::node::store::SnapshotItem;
use crate::replicate::RegionMessage;
use crate::request::{Outcome, Request};
use crate::{KeyspaceId, NodeId, PartitionId, RegionId, Timestamp, Wall};

/// A message between two nodes. It may be lost.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Message {
    /// Sent periodically to the nodes of the same region. While the cluster has a strong keyspace, it also goes to all others, and
    /// names only strong partitions there.
    Hello(Hello),
    /// Messages of consensus, for several partitions.
    Consensus(ConsensusMessages),
    /// From the leader of a partition to the leader in another region.
    Region {
        /// The partition.
        partition: PartitionId,
        /// The sender's region.
        from: RegionId,
        /// The message.
        message: Box<RegionMessage>,
    },
    /// A [`Message::Forward`] without a fence. Only a node of 0.6.0 sends it, while it has no cluster version.
    Request {
        /// The sender's number for the request.
        id: u64,
        /// Whether the receiver may forward it to the leader. Set if the sender cannot reach the leader.
        may_forward: bool,
        /// The time until its deadline, in microseconds.
        timeout_micros: u64,
        /// The request.
        request: Box<Request>,
    },
    /// The answer to a request.
    Response {
        /// The receiver's number for the request.
        id: u64,
        /// The answer.
        answer: Box<Answer>,
        /// The keyspace of the request, for [`Layout::screen`](crate::node::Layout::screen). It is not sent.
        #[serde(skip)]
        keyspace: Option<KeyspaceId>,
    },
    /// A [`Message::ProcessEnds`] that names no process. Only a node of 0.6.0 sends it, while it has no cluster version.
    Goodbye {
        /// The last request that the sender has received.
        last: u64,
    },
    /// The sender should no longer have a replica of this partition, or has no room for one. Is it still a member?
    ///
    /// The receiver tells the two apart by its layout. Releases before 0.7.0 only answer.
    IsMember {
        /// The partition.
        partition: PartitionId,
        /// The sender's disk.
        disk: DiskId,
    },
    /// The receiver's replica is no longer a member.
    Removed(PartitionId),
    /// Requests a chunk of a snapshot.
    FetchSnapshot {
        /// The partition.
        partition: PartitionId,
        /// The number of the chunk, from 0.
        chunk: u32,
    },
    /// A chunk of a snapshot.
    Snapshot(SnapshotChunk),
    /// A client has published a message.
    Published(Publication),
    /// The numbers of the sender's subscribers that have changed, or that the receiver does not know yet.
    Subscribers(Vec<(Topic, u32)>),
    /// The cluster version of the sender. `None` if it is new, and asks for that of the receiver.
    ClusterVersion(Option<VersionReport>),
    /// A question to a node, or its answer.
    Inquiry(Box<Inquiry>),
    /// About the keys that clients cache.
    Tracking(Box<TrackingMessage>),
    /// The Redis partitions that the sender leads, and those that should move away from it, with its terms.
    Leading(Vec<(PartitionId, Term)>),
    /// A forwarded client request.
    Forward(Box<Forward>),
    /// The sender is stopping. It has received no request of the receiver after this number, so the later ones that were meant for this
    /// process can be sent elsewhere.
    ProcessEnds {
        /// The process that stops.
        process: ProcessId,
        /// The last request that it has received.
        last: u64,
    },
    /// Follows each periodic [`Message::Hello`].
    Report(Box<NodeReport>),
    /// The streams between regions, and their flow control.
    Link(LinkMessage),
    /// Which partitions have data, or had some, if their keyspace is not in all regions.
    Inventory(Box<Inventory>),
    /// The partitions of a keyspace shall make watermarks with at least this timestamp.
    CloseTime(KeyspaceId, Timestamp),
    /// Replaces [`Message::Published`] and [`Message::Subscribers`] between regions.
    Parcel(Box<Parcel>),
    /// The nodes to which the sender can relay parcels.
    Connections(BTreeSet<NodeId>),
    /// How far some replicas of the sender are.
    LogPositions(Vec<(PartitionId, LogPosition)>),
    /// The sender cannot answer [`Message::FetchSnapshot`].
    SnapshotGone {
        /// The partition.
        partition: PartitionId,
        /// The chunk that was requested.
        chunk: u32,
        /// Why.
        cause: RestartCause,
    },
    /// Follows each periodic [`Message::Hello`] unless the sender's disk is quick.
    DiskDelay(DiskDelay),
    /// A [`Message::Forward`] that can be traced, with the clock of the client's node.
    Traceable(Box<Forward>, Timestamp),
    /// The sender has long heard nothing from the receiver. It repeats this at each tick.
    Unheard,
    /// Precedes each periodic [`Message::Hello`] within a region, unless all is well.
    Handicaps(HandicapReport),
    /// Follows each periodic [`Message::Hello`] while the sender wants the leaders of its region.
    Colocate,
    /// What the sender knows of the clients of its forwarded requests, by their numbers.
    ClientStatuses(BTreeMap<u64, ClientStatus>),
    /// Replaces [`Message::Hello`]. Since cluster version 12.
    Greeting(Hello, Box<Recollection>),
}

/// What a node tells its neighbours about itself.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's disk.
    pub disk: DiskId,
    /// The number of the layout that the sender uses.
    pub epoch: u64,
    /// Partitions of which the sender's disk has nothing yet.
    pub uninitialized: BTreeSet<PartitionId>,
    /// For each partition that is uninitialized on the receiver: whether the sender has it. Missing if the sender had it,
    /// and has lost it.
    pub initialized: BTreeMap<PartitionId, bool>,
    /// Partitions for which the sender knows no leader that can serve clients.
    pub leaderless: BTreeSet<PartitionId>,
    /// Whether the sender may be given leaderships.
    pub may_lead: bool,
    /// The sender's wall clock.
    pub wall: Wall,
}

/// What a node tells a neighbour so that neither relies on an old copy of a disk.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Recollection {
    /// How far the sender's disk is.
    pub position: Option<DiskPosition>,
    /// How far the disks of the receiver were.
    pub of_receiver: Vec<(DiskId, DiskPosition)>,
    /// The partitions of which the sender does not know yet that their next change numbers are unused.
    pub numbering_in_doubt: BTreeSet<PartitionId>,
    /// Whether the sender's disk was an old copy, and only a node of another region has known that.
    pub is_refuted_from_afar: bool,
}

/// A part of the snapshot of a partition.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SnapshotChunk {
    /// The partition.
    pub partition: PartitionId,
    /// The number of this chunk, from 0.
    pub chunk: u32,
    /// The last log entry that the snapshot contains. It identifies the snapshot: chunks of two must not be mixed.
    pub applied: u64,
    /// Stored values.
    pub items: Vec<SnapshotItem>,
    /// With the last chunk: where the log continues.
    pub end: Option<LogStart>,
}

impl Message {
    /// Whether it steers or describes the streams between regions, and so must not wait behind them.
    pub fn is_feedback(&self) -> bool {
        if let Self::Region { message, .. } = self {
            return matches!(
                **message,
                RegionMessage::StreamStatus(..)
                    | RegionMessage::Pinned { .. }
                    | RegionMessage::Watermark(_)
                    | RegionMessage::WantWatermarks { .. }
            );
        }
        matches!(
            self,
            Self::Link(
                LinkMessage::Receipt(_)
                    | LinkMessage::Usage(..)
                    | LinkMessage::Ping(_)
                    | LinkMessage::Pong(_)
            )
        )
    }
}

/// A forwarded client request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Forward {
    /// The sender's number for the request.
    pub id: u64,
    /// The process that the sender believes to reach. Any other one refuses it.
    pub process: Option<ProcessId>,
    /// `None` for a request that changes nothing, or is for another region.
    pub fence: Option<Fence>,
    /// Whether the receiver may forward it to the leader. Set if the sender cannot reach the leader.
    pub may_forward: bool,
    /// The time until its deadline, in microseconds.
    pub timeout_micros: u64,
    /// The request.
    pub request: Request,
}

/// What a node reports after each periodic [`Message::Hello`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    /// The sender's process.
    pub process: ProcessId,
    /// The number of the layout that it uses.
    pub epoch: u64,
    /// The ends of its logs, for the partitions that have long been without a leader.
    pub log_ends: BTreeMap<PartitionId, Position>,
    /// The strong partitions of which it should have a replica, and has no complete one.
    pub incomplete: BTreeSet<PartitionId>,
    /// The partitions for which its [stranded](crate::node::Layout::stranded) replicas may have writes.
    pub stranded_for: BTreeSet<PartitionId>,
}

/// What a replica tells the others of its group, so that they keep the log entries which it lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LogPosition {
    /// It needs the entries after this one: its commit index, or the end of the snapshot that it fetches. 0 if it has neither.
    pub index: LogIndex,
    /// It fetches a snapshot, or the entries that were written meanwhile.
    pub is_copying: bool,
    /// It is seconds behind with applying the log.
    pub is_behind: bool,
    /// While it sends a snapshot: the estimated size of that.
    pub snapshot_bytes: Option<u64>,
}

/// A question that one node asks another for its console, or the answer. A third node may relay both.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Inquiry {
    /// The asking node's number for the question.
    pub id: u64,
    /// The node that asks.
    pub asker: NodeId,
    /// The node that answers.
    pub target: NodeId,
    /// The question or the answer.
    pub body: InquiryBody,
    /// The keyspace of which a question has names, for [`Layout::screen`](crate::node::Layout::screen). It is not sent.
    #[serde(skip)]
    pub keyspace: Option<KeyspaceId>,
}

/// What an [`Inquiry`] carries. Questions and answers are JSON, so that releases can add fields.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum InquiryBody {
    /// The question.
    Question(Bytes),
    /// The answer, or why the target has none.
    Answer(Result<Bytes, String>),
    /// The relay cannot reach the target.
    NoRoute,
    /// A question to the endpoint for Redis clients. It is never relayed.
    RedisQuestion(Bytes),
}

/// The cluster version with which a node runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VersionReport {
    /// The epoch of the node's topology.
    pub epoch: u64,
    /// The cluster version.
    pub cluster_version: u16,
    /// The cluster version that the options in the node's topology need.
    pub topology_version: u16,
}

/// Messages of consensus, for several partitions.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct ConsensusMessages {
    /// The sender's hybrid logical clock. A majority receives it before a read is confirmed, and votes carry it to the
    /// next leader. So a value that has expired for one reader does not come back for the next.
    pub clock: Timestamp,
    /// The messages.
    pub messages: Vec<(PartitionId, sterna_consensus::Message)>,
}

/// The answer to a forwarded request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The outcome.
    Done(Outcome),
    /// The node that got the request does not lead. Contains the leader, if it is known. The request had no effect, so
    /// it can be retried.
    NotLeader(Option<NodeId>),
    /// The outcome of a write, and how long its stages took.
    Timed(Outcome, WriteTimes),
    /// The leader has refused the request's fence. The request had no effect, so it can be retried.
    Fenced(Fenced),
    /// The request is blocked, and will have no effect. Another answer follows when it is woken.
    Waiting,
    /// The outcome of a request that had no effect. It is valid only if the receiver confirms the claim.
    Unconfirmed(Outcome, ReadClaim),
    /// The clock of a [`Message::Traceable`] is too far ahead. The request had no effect, and can be sent without it.
    ClockAhead,
}

/// Takes the place of a heartbeat in the answer to a forwarded read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReadClaim {
    pub(crate) leadership: LeaderClaim,
    /// No earlier than the time of the read; see [`ConsensusMessages::clock`].
    pub(crate) clock: Timestamp,
}
