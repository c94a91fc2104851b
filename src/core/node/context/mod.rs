//! What the replicas of a node know about it and about its region. Only the node itself changes it.

mod deleted;
mod stranded;
mod witness;

use std::collections::{BTreeMap, BTreeSet};

use sterna_consensus::{Config, ELECTION_TICKS, ReplicaId};

use crate::evaluation::CommandBatch;
use crate::model::time::micros;
use crate::node::cluster::{
    DiskDelay, DiskHistory, DiskId, DiskMeter, Layout, METADATA, RegionClock, Witnessing, node_of,
    replica_id,
};
use crate::node::protocol::{
    ClockReading, DiskSpace, Hello, NodeReport, ProcessId, Recollection, RoomReading,
};
use crate::node::timing::{FAR_NODE_TIMEOUT, NODE_TIMEOUT, UNHEARD_LIFE};
use crate::replicate::Settings;
use crate::{Duration, Eviction, NodeId, PartitionId, RegionId, Time};

pub(super) use deleted::DeletedReplicas;
pub(super) use witness::{earliest_incarnation, is_younger};

/// The default for [`NodeConfig::log_entries_max`].
pub const LOG_ENTRIES_MAX: u64 = 4_096;
/// The default for [`NodeConfig::log_bytes_max`].
pub const LOG_BYTES_MAX: u64 = 16 << 20;
/// The default for [`NodeConfig::chunk_bytes`].
pub const CHUNK_BYTES: usize = 1 << 20;
/// The default for [`NodeConfig::unapplied_bytes_max`].
pub const UNAPPLIED_BYTES_MAX: u64 = 64 << 20;
/// A failover has four steps of up to two syncs each: the new term, the votes, the first entry, and its copy on the former leader.
const SYNCS_PER_FAILOVER: u32 = 8;
/// The default for [`NodeConfig::window_bytes_min`].
pub const WINDOW_BYTES_MIN: usize = 128 << 10;
/// The default for [`NodeConfig::delete_after`]. The undoing of a drop relies on it.
pub const DELETE_AFTER: Duration = Duration::from_hours(1);
/// A node that has run for this many ticks uses the clocks of its region, even if it has heard from no other region.
const CLOCK_UNKNOWN_TICKS: u64 = 30;

/// All Raft logs of a keyspace with `partitions` together may be as large as this many full logs.
const FULL_LOGS_MAX: u16 = 16;
/// The minimum share of a partition in the limits of Raft logs and change logs, in bytes.
const LOG_SHARE_BYTES_MIN: u64 = 1 << 20;
/// The minimum limit of the tombstones that a cache partition keeps for an absent region. Above it, the limit is its capacity.
const GARBAGE_BYTES_MIN: u64 = 4 << 20;

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The nodes and which partitions they hold.
    pub layout: Layout,
    /// This node's disk.
    pub disk: DiskId,
    /// Identifies this run of the node's process.
    pub process: ProcessId,
    /// Timeouts and limits of Raft.
    pub consensus: Config,
    /// Timeouts and limits of the replication between regions.
    pub regions: Settings,
    /// A Raft log with more entries than this is compacted, unless its keyspace is strong: a distant follower always lacks many.
    pub log_entries_max: u64,
    /// A Raft log with more bytes than this is compacted.
    pub log_bytes_max: u64,
    /// The size of a chunk of a snapshot. Each takes a round trip.
    pub chunk_bytes: usize,
    /// New log entries wait while this many bytes of committed ones are not applied yet. Otherwise a follower that applies them slowly
    /// would keep ever more of them.
    pub unapplied_bytes_max: u64,
    /// Its leaders may have this much in their logs that is not applied, however slow the node is.
    pub window_bytes_min: usize,
    /// From so many log entries a second on one node, it pays to have the leaders of a region there.
    pub colocation_entries_min: u64,
    /// The data of a replica that was removed from its group is deleted after this time. Until then the change can be undone
    /// without copying the data again. A purge does not wait for it.
    pub delete_after: Duration,
    /// Partitions that had data which is not here: this node has lost it, or has seen a strong partition work elsewhere. They may only be
    /// copied from other replicas, never begin empty.
    pub lost: BTreeSet<PartitionId>,
    /// An operator has decided that a strong partition begins empty, although nodes without a replica remember it.
    pub starts_empty: bool,
    /// If a majority of a partition's disks is lost for good, it continues with the others. The last writes may be
    /// lost.
    pub recovers_without_quorum: bool,
    /// Whether Redis commands may have an effect. The others can be repeated.
    pub may_write: fn(&CommandBatch) -> bool,
}

impl NodeConfig {
    /// Multiplies the election timeout, and with it the time after which a silent node is given up. Tests on busy machines need that.
    /// The other times of `timing.rs` stay, so requests are more likely to fail during a failover.
    pub fn set_patience(&mut self, factor: u32) {
        self.consensus.election_ticks *= u64::from(factor);
    }

    /// The part of [`Self::log_bytes_max`] for a partition.
    pub(super) fn log_bytes_of(&self, partition: PartitionId) -> u64 {
        share(self.log_bytes_max, partition, FULL_LOGS_MAX)
    }

    /// [`Self::regions`] for a partition. Those of a keyspace with `partitions` share the limit of the change log.
    pub(super) fn regions_of(&self, partition: PartitionId) -> Settings {
        let capacity = self.layout.cache(partition).capacity;
        let forgets = capacity.filter(|it| it.eviction == Eviction::AllKeys);
        Settings {
            garbage_bytes_max: forgets.map(|it| it.bytes_max.max(GARBAGE_BYTES_MIN)),
            log_bytes_max: share(self.regions.log_bytes_max, partition, 1),
            log_reserve_bytes: share(self.regions.log_reserve_bytes, partition, FULL_LOGS_MAX),
            ..self.regions.clone()
        }
    }
}

/// A partition's share of a limit. Up to `undivided` partitions of a keyspace each get the full limit.
fn share(bytes: u64, partition: PartitionId, undivided: u16) -> u64 {
    let count = partition.own_place().map_or(1, |(_, count)| count);
    let part = bytes / u64::from(count.div_ceil(undivided));
    part.max(LOG_SHARE_BYTES_MIN).min(bytes)
}

/// Another node in the same region, or in any region if the cluster has a strong keyspace.
#[derive(Debug)]
pub(crate) struct Neighbour {
    /// Its last greeting. It may lead if its disk is neither full nor slow, and it is not about to stop.
    pub(super) hello: Hello,
    /// Since when it has been up and fit to lead.
    pub(super) stable_since: Time,
    pub(super) heard_at: Time,
    /// When it last said that it does not hear this node.
    pub(super) deaf_at: Option<Time>,
    /// Its last report. `None` until its first one.
    pub(super) report: Option<Box<NodeReport>>,
    /// What came with its last greeting.
    pub(super) recollection: Recollection,
}

/// The state of a node that its replicas may read.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Context {
    pub(super) config: NodeConfig,
    pub(super) clock: RegionClock,
    pub(super) neighbours: BTreeMap<NodeId, Neighbour>,
    /// The nodes to which a connection is open.
    pub(super) connected: BTreeSet<NodeId>,
    /// The last known disk of each other node, in all regions. It outlasts the connection.
    pub(super) disks: BTreeMap<NodeId, DiskId>,
    pub(super) history: DiskHistory,
    /// See [`Input::LogEnd`](crate::node::Input::LogEnd).
    pub(super) log_end: u64,
    pub(super) deleted: DeletedReplicas,
    pub(super) disk_space: DiskSpace,
    /// See [`Input::Room`](crate::node::Input::Room).
    pub(super) room: RoomReading,
    /// See [`Input::ArchiveBudget`](crate::node::Input::ArchiveBudget).
    pub(super) archive_budget: u64,
    pub(super) disk_meter: DiskMeter,
    /// The delays that neighbours have lately reported, and when. All others have quick disks.
    pub(super) disk_delays: BTreeMap<NodeId, (Time, DiskDelay)>,
    /// Whether a neighbour has a clearly faster store.
    pub(super) is_outpaced: bool,
    pub(super) is_stopping: bool,
    /// See [`Node::set_export_only`](crate::node::Node::set_export_only).
    pub(super) is_export_only: bool,
    /// A cluster version that all nodes of the region are known to have stored.
    pub(super) region_version: u16,
    /// Ticks since the start.
    pub(super) ticks: u64,
    pub(super) witnessing: Witnessing,
    /// The partitions for which a stranded replica of this node may have writes.
    pub(super) stranded_for: BTreeSet<PartitionId>,
}

impl Context {
    pub(super) fn new(clocks: ClockReading, config: NodeConfig) -> Self {
        let mut context = Self {
            clock: RegionClock::new(clocks.time, clocks.wall),
            neighbours: BTreeMap::new(),
            connected: BTreeSet::new(),
            disks: BTreeMap::new(),
            history: DiskHistory::default(),
            log_end: 0,
            deleted: DeletedReplicas::default(),
            disk_space: DiskSpace::Enough,
            room: RoomReading::UNLIMITED,
            archive_budget: u64::MAX,
            disk_meter: DiskMeter::default(),
            disk_delays: BTreeMap::new(),
            is_outpaced: false,
            is_stopping: false,
            is_export_only: false,
            region_version: 0,
            ticks: 0,
            witnessing: Witnessing::default(),
            stranded_for: BTreeSet::new(),
            config,
        };
        context.read_own_clock(clocks);
        context
    }

    pub(super) fn read_own_clock(&mut self, clocks: ClockReading) {
        let layout = &self.config.layout;
        self.clock
            .on_node(clocks.time, layout.me, clocks.wall, layout);
    }

    /// Replaces the wall clock by the time of the region, so that a wrong clock does no harm.
    pub(super) fn with_region_time(&self, clocks: ClockReading) -> ClockReading {
        ClockReading {
            wall: self.clock.region_time(clocks.time),
            ..clocks
        }
    }

    /// Whether this node has just started, and other regions may yet tell it that its clocks are wrong.
    pub(super) fn awaits_time(&self) -> bool {
        let layout = &self.config.layout;
        self.ticks < CLOCK_UNKNOWN_TICKS
            && !self.clock.is_confirmed()
            && layout.nodes.values().any(|region| *region != layout.region)
    }

    pub(super) fn is_alive(&self, node: NodeId, now: Time) -> bool {
        let timeout = if self.config.layout.is_near(node) {
            NODE_TIMEOUT
        } else {
            FAR_NODE_TIMEOUT
        };
        let timeout = micros(timeout) * self.config.consensus.election_ticks / ELECTION_TICKS;

        let neighbour = self.neighbours.get(&node);
        neighbour.is_some_and(|it| micros(now.since(it.heard_at)) < timeout)
    }

    /// Whether a neighbour is heard, but says that it does not hear this node.
    pub(super) fn is_deaf(&self, node: NodeId) -> bool {
        self.neighbours.get(&node).is_some_and(|neighbour| {
            let age = neighbour.deaf_at.map(|at| neighbour.heard_at.since(at));
            age.is_some_and(|age| age < UNHEARD_LIFE)
        })
    }

    /// Whether a request to a neighbour can be answered.
    pub(super) fn is_reachable(&self, node: NodeId, now: Time) -> bool {
        self.is_alive(node, now) && !self.is_deaf(node)
    }

    /// The replica id of this node or of a neighbour, on its current disk.
    pub(super) fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        let own = (node == self.config.layout.me).then_some(self.config.disk);
        let disk = own.or_else(|| Some(self.neighbours.get(&node)?.hello.disk))?;
        Some(replica_id(node, disk))
    }

    /// The last report of a neighbour.
    pub(super) fn report_of(&self, node: NodeId) -> Option<&NodeReport> {
        self.neighbours.get(&node)?.report.as_deref()
    }

    pub(super) fn is_connected(&self, region: RegionId) -> bool {
        let mut connected = self.connected.iter();
        connected.any(|node| self.config.layout.nodes.get(node) == Some(&region))
    }

    /// The delay of this node's disk, or of a neighbour's.
    pub(super) fn disk_delay(&self, node: NodeId) -> DiskDelay {
        if node == self.config.layout.me {
            return self.disk_meter.delay;
        }

        let reported = self.disk_delays.get(&node);
        reported.map(|(_, delay)| *delay).unwrap_or_default()
    }

    /// Whether a neighbour has a clearly faster store than this node.
    pub(super) fn is_outpaced_by(&self, node: NodeId) -> bool {
        let is_near = self.config.layout.is_near(node);
        let own = self.disk_meter.delay;
        own.is_clearly_worse(self.disk_delay(node), is_near)
    }

    /// How long a majority of these voters needs for a sync, or all that are up if they are fewer.
    pub(super) fn sync_time_of(&self, voters: &BTreeSet<ReplicaId>, now: Time) -> Duration {
        if self.disk_delays.is_empty() && self.disk_meter.delay.is_quick() {
            return Duration::ZERO;
        }

        let nodes = voters.iter().copied().map(node_of);
        let up = nodes.filter(|it| *it == self.config.layout.me || self.is_alive(*it, now));
        let mut times: Vec<_> = up.map(|it| self.disk_delay(it).expected()).collect();

        times.sort_unstable();
        times.truncate(voters.len() / 2 + 1);
        times.pop().unwrap_or_default()
    }

    /// How long even a small sync takes on the slowest disk of this region.
    pub(super) fn sync_latency(&self) -> Duration {
        let reported = self.disk_delays.iter();
        let near = reported.filter(|(node, _)| self.config.layout.is_near(**node));
        near.map(|(_, (_, delay))| delay.latency)
            .fold(self.disk_meter.delay.latency, Duration::max)
    }

    /// The time that the syncs of this region add to a failover.
    pub(super) fn failover_delay(&self) -> Duration {
        self.sync_latency().saturating_mul(SYNCS_PER_FAILOVER)
    }

    /// The disk space as it counts for a partition. The disk is never full for the cluster's metadata. That is small, and the disk may be
    /// full only because of a limit in the topology, which could then never be corrected.
    pub(super) fn disk_space_for(&self, partition: PartitionId) -> DiskSpace {
        if partition.keyspace == METADATA {
            self.disk_space.min(DiskSpace::Low)
        } else {
            self.disk_space
        }
    }

    /// Whether the disk is too low for a copy of a partition. It never is for the metadata, for the same reason.
    pub(super) fn lacks_room_for(&self, partition: PartitionId) -> bool {
        self.disk_space > DiskSpace::Enough && partition.keyspace != METADATA
    }

    pub(super) fn may_lead(&self) -> bool {
        !self.must_hand_over() && !self.is_outpaced
    }

    /// Whether any voter that may lead is a better leader than this node. A node that is only outpaced needs a faster one.
    pub(super) fn must_hand_over(&self) -> bool {
        self.disk_space > DiskSpace::Enough || self.is_stopping
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyspaceId, KeyspaceKind};

    #[test]
    fn only_the_partitions_of_a_keyspace_with_its_own_number_share_a_limit() {
        let own = |count| *PartitionId::indexes(KeyspaceKind::Redis, count).end();
        for (index, undivided, bytes, wanted) in [
            (63, 1, 256 << 20, 256 << 20),
            (PartitionId::ONLY, 1, 256 << 20, 256 << 20),
            (own(1), 1, 256 << 20, 256 << 20),
            (own(64), 1, 256 << 20, 4 << 20),
            (own(4096), 1, 256 << 20, 1 << 20),
            (own(64), 1, 600, 600),
            (own(16), FULL_LOGS_MAX, 16 << 20, 16 << 20),
            (own(64), FULL_LOGS_MAX, 16 << 20, 4 << 20),
        ] {
            let keyspace = KeyspaceId(1);
            let found = share(bytes, PartitionId { keyspace, index }, undivided);
            assert_eq!(found, wanted, "{index} {undivided} {bytes}");
        }
    }
}
