//! A node's view of its partitions and of other regions, for status pages and metrics.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::contention::ContentionView;
use super::group::GroupView;
use super::handicaps::Handicap;
use super::pause::CopyPause;
use super::stages::Stages;
use crate::node::cluster::{DiskHistory, DiskId, SettledReport, WitnessRecord};
use crate::replicate::Stall;
use crate::{Duration, KeyspaceId, NodeId, PartitionId, RegionId, Wall};

/// What a node knows about its partitions and other regions.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct View {
    /// Partitions that this node holds.
    pub partitions: usize,
    /// Partitions that have a leader and a complete replica here.
    pub with_leader: usize,
    /// Strong partitions that lack a leader or a complete replica here, and depend on other regions.
    pub strong_unavailable: usize,
    /// The other partitions that have a leader, but are unavailable here because their replicas are catching up.
    pub catching_up_unavailable: usize,
    /// The other partitions that are unavailable here because their keyspace is new, and has not begun yet; or because this node is the
    /// substitute for one that is out, and has nobody to copy from.
    pub beginning_unavailable: usize,
    /// The keyspaces in whose Raft groups this node may have voted. If no majority has, a keyspace has no data.
    pub begun: BTreeSet<KeyspaceId>,
    /// The last known disk of each node, also of this one.
    pub disks: BTreeMap<NodeId, DiskId>,
    /// Nodes that should greet this one, and do not: of its region, and of all regions if the cluster has a strong keyspace.
    pub silent: BTreeSet<NodeId>,
    /// Whether this node has heard no majority of its region for a second.
    pub is_isolated: bool,
    /// The nodes, this one among them, that should have replicas of strong partitions, and are silent or have not copied them yet.
    pub strong_incomplete: BTreeSet<NodeId>,
    /// The strong keyspaces with a partition that has no leader, and whose nodes that are up make a majority only with empty replicas.
    /// These cannot vote. The set is empty if the operator has allowed this node to recover without a quorum.
    pub strong_without_quorum: BTreeSet<KeyspaceId>,
    /// Those of its `partitions` that have no leader, or wait for lost data.
    pub out_of_service: BTreeSet<PartitionId>,
    /// Those of them for which another replica knows a leader, and passes requests on.
    pub relayed: BTreeSet<PartitionId>,
    /// The partitions, here or elsewhere, of which no member knows a leader while a node is out and silent. They may need its replica.
    pub awaiting_out: BTreeSet<PartitionId>,
    /// The strong partitions that are known to have begun while they had no replica here. They belong in
    /// [`NodeConfig::lost`](crate::node::NodeConfig::lost) at the next start.
    pub strong_elsewhere: BTreeSet<PartitionId>,
    /// The partitions that wait for an operator, because other regions know that their keyspace had data which this region has lost.
    pub without_data: BTreeSet<PartitionId>,
    /// How many of them have a replica here that `with_leader` does not count.
    pub without_data_unavailable: usize,
    /// It belongs in [`Node::restore_witness_record`](crate::node::Node::restore_witness_record) at the next start.
    pub witness_record: WitnessRecord,
    /// See [`Node::disk_history`](crate::node::Node::disk_history).
    pub disk_history: DiskHistory,
    /// The lowest cluster version that a partition here has applied, except strong ones. `None` without partitions.
    pub lowest_version: Option<u16>,
    /// How many of its `partitions` this node leads.
    pub leading: usize,
    /// Partitions led here whose replicas are not yet where the layout wants them.
    pub moving: usize,
    /// The Raft groups that this node leads, also that of the topology.
    pub groups: BTreeMap<PartitionId, GroupView>,
    /// The partitions in which this node takes itself for a voter, and whether that voter has a leader and all data.
    pub votes: BTreeMap<PartitionId, bool>,
    /// What this node reports about the last change of the layout.
    pub settled: SettledReport,
    /// The leaders of this region's partitions and of strong ones, as far as they are known.
    pub leaders: BTreeMap<PartitionId, NodeId>,
    /// The Redis partitions that other nodes of the region have led for a while, with these nodes.
    pub steady_leaders: BTreeMap<PartitionId, NodeId>,
    /// The last log entry that was applied to the cluster's metadata. `None` if no complete replica of it is here.
    pub metadata_version: Option<u64>,
    /// Requests that wait for another node or for a leader.
    pub requests: usize,
    /// The requests that leaders here have refused since the start, because they waited too long before the log.
    pub shed_requests: u64,
    /// What the leaders of this region say against serving a keyspace here.
    pub handicaps: BTreeMap<KeyspaceId, Handicap>,
    /// Other regions, as seen by the partitions that this node leads.
    pub regions: BTreeMap<RegionId, RegionView>,
    /// Versions of this region that lost to concurrent ones, by the winning region.
    pub lost: BTreeMap<RegionId, u64>,
    /// Collisions with the writes of other regions, in the partitions that this node has led.
    pub contention: BTreeMap<KeyspaceId, ContentionView>,
    /// For each keyspace, a table whose stream has lately lost records that were less than an hour old.
    pub short_streams: BTreeMap<KeyspaceId, String>,
    /// The bytes of live data in the complete replicas here, if their keyspace is for Redis clients and has `partitions`.
    pub live_bytes: BTreeMap<PartitionId, u64>,
    /// How full each keyspace's fullest partition is, among those that are led here and cannot evict. From 100 on, it refuses writes.
    pub fill_percent: BTreeMap<KeyspaceId, u64>,
    /// The keys that this node has evicted since its start.
    pub evicted: BTreeMap<KeyspaceId, u64>,
    /// The size of the batches of other regions that the replicas here have staged.
    pub staged_bytes: u64,
    /// The keyspaces in which a replica here merges a large backlog. It sends nothing to other regions meanwhile.
    pub revealing: BTreeSet<KeyspaceId>,
    /// The replicas here that are behind their leaders, or copying.
    pub catching_up: BTreeMap<PartitionId, CatchUpView>,
    /// The size of the log entries that this node keeps on disk for other replicas.
    pub archive_bytes: u64,
    /// For each keyspace, the estimated size of a copy of its largest partition here.
    pub largest_partitions: BTreeMap<KeyspaceId, u64>,
    /// Where the time of writes has gone.
    pub stages: Stages,
}

/// The replicas of a node that hold up a purge.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnpurgedReplicas {
    /// The epoch of the node's layout.
    pub epoch: u64,
    /// Those that have yet to catch up, or to compact their logs.
    pub behind: usize,
    /// Those that have left the node, or whose keyspace is gone, and that are not deleted yet.
    pub leaving: usize,
}

impl View {
    /// Whether all partitions here have a leader and a complete replica, except strong ones: a region works while it is cut off.
    /// A keyspace that waits for its lost data does not take the others out of service, either.
    pub fn is_available(&self) -> bool {
        self.unavailable() == 0
    }

    /// Like [`Self::is_available`], but a replica that cannot begin does not count either: all nodes of the region would become
    /// unready together. A node on which nothing works has no such excuse, since it may have lost its disk.
    pub fn is_ready(&self) -> bool {
        self.is_available()
            || self.with_leader > 0 && self.unavailable() <= self.beginning_unavailable
    }

    fn unavailable(&self) -> usize {
        let excused = self.strong_unavailable + self.without_data_unavailable;
        self.partitions.saturating_sub(self.with_leader + excused)
    }
}

/// How far a replica is that is behind its leader, or copying.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CatchUpView {
    /// What it is doing.
    pub stage: CatchUpStage,
    /// While it copies: the bytes that have arrived.
    pub copied_bytes: u64,
    /// While it copies: the sender's estimate of all bytes, unless more have arrived.
    pub total_bytes: Option<u64>,
    /// While it replays: the log entries that it lacks.
    pub entries_behind: u64,
    /// The time until the end of the stage. `None` if that is unknown, or the replica does not gain.
    pub seconds_left: Option<u64>,
    /// How often its copy has begun again.
    pub restarts: u32,
    /// Why it last did.
    pub restart_cause: Option<RestartCause>,
    /// Set if it has kept its Raft log and lacks only the state. Then it counts towards the majority.
    pub missing_state: Option<MissingState>,
    /// Set while it waits for disk space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause: Option<CopyPause>,
    /// Whether it will not finish unless something changes.
    pub is_stuck: bool,
}

/// Whether a replica that has lost its state can copy one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingState {
    /// Another member has a state.
    HasSource,
    /// No member that is up has one.
    LacksSource,
}

/// The stages of catching up, in their order. After a short absence, there is only the last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatchUpStage {
    /// The replica deletes its old data.
    #[default]
    #[serde(rename = "erasing")]
    Wiping,
    /// It fetches a snapshot.
    Copying,
    /// It fetches and applies log entries.
    Replaying,
}

/// Why the copy of a replica began again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestartCause {
    /// The sender did not answer for long.
    SenderSilent,
    /// The sender no longer has the snapshot: it has restarted, its disk has become nearly full, or the break was too long.
    SnapshotDropped,
    /// The log entries after the snapshot were not kept.
    LogTooShort,
}

impl std::fmt::Display for RestartCause {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::SenderSilent => "its sender did not answer",
            Self::SnapshotDropped => {
                "its sender has restarted, run short of disk space, or waited for over ten minutes"
            }
            Self::LogTooShort => "the other nodes could not keep all that was written meanwhile",
        })
    }
}

/// The replication between this region and another.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RegionView {
    /// How far the most delayed partition is behind that region; see
    /// [`Replicator::lag`](crate::replicate::Replicator::lag).
    pub lag: Option<Duration>,
    /// Changes of this region that the other has not acknowledged.
    pub backlog: u64,
    /// Records that anti-entropy has repaired since the start.
    pub repaired: u64,
    /// Whether any partition that this node leads can reach the region.
    pub is_reachable: bool,
    /// For each partition that cannot reach the region: all writes that it acknowledged before this time are here.
    pub complete_until: BTreeMap<PartitionId, Wall>,
    /// The partitions led here that show later changes of the region without earlier ones.
    pub torn: BTreeSet<PartitionId>,
    /// The partitions led here in which the changes from the region make no progress, although it is reachable.
    pub stalls: BTreeMap<PartitionId, Stall>,
    /// The replication of each keyspace.
    pub keyspaces: BTreeMap<KeyspaceId, FlowView>,
}

/// The replication of one keyspace between this node and another region. Bytes are counted before compression.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FlowView {
    /// How far the most delayed partition that is led here is behind that region.
    pub lag: Option<Duration>,
    /// Changes of this region that the other has not acknowledged.
    pub backlog: u64,
    /// An estimate of the bytes that the region has yet to get from this node: of the backlog, or of a scan.
    pub backlog_bytes: u64,
    /// Bytes of records that this node has sent to the region since the start.
    pub sent_bytes: u64,
    /// Bytes of records that this node has received from the region since the start.
    pub received_bytes: u64,
    /// Partitions led here that are behind the change log, and that the region fills by a scan.
    pub scans: usize,
}
