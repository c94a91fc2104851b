//! Limits and intervals that the topology file can set.

use crate::Duration;

/// A status that a region sends at some time covers all commands that were evaluated this long before, in microseconds.
///
/// A command that was evaluated just before a key expired may give it more time. So other regions, also those of earlier releases,
/// delete an expired key only when they have a status that is this much later than its deadline.
///
/// Time limits cannot ensure this. A slow script and a slow writer together exceed it, and an entry may wait for a majority for hours.
/// So a leader sends no status while a command may be older and is not applied (`Rounds::is_overdue`).
pub const COMMAND_MICROS_MAX: u64 = 40_000_000;

/// Limits and intervals, from `[limits]` in the topology file.
#[derive(Clone, PartialEq, Debug)]
pub struct Limits {
    /// The longest key that a write may add data to, in bytes. See [`Limits::KEY_BYTES_MAX`] for reads and deletions.
    pub key_bytes_max: usize,
    /// The longest value, in bytes. A node holds each value in memory several times. The default of a topology is [`Limits::VALUE_BYTES_MAX`].
    pub value_bytes_max: usize,
    /// The most siblings of a key. Beyond that, writes without their context are refused. Merges are not.
    pub siblings_max: usize,
    /// The most members or fields that one write may change.
    pub parts_max: usize,
    /// How long a write with an idempotency key can be retried.
    pub operation_window: Duration,
    /// The most requests in flight on a node, forwarded ones included.
    pub requests_max: usize,
    /// The most bytes of one page, sent to another region or returned to a client.
    pub batch_bytes_max: usize,
    /// The most bytes of a partition's change log that are kept for regions that are behind. Regions that miss deleted changes
    /// catch up by a scan.
    pub log_bytes_max: u64,
    /// The greatest backlog of a partition that is staged until it is whole. `None` for [`Limits::STAGED_BYTES_MAX`].
    pub staged_bytes_max: Option<u64>,
    /// At cluster version 11: how long clients wait while such a backlog is merged. `None` for [`Limits::REVEAL_WAIT`].
    pub reveal_wait: Option<Duration>,
    /// Whether nodes compress what they send to other zones of their region, if the topology file says so. By default they do.
    pub compress_between_zones: Option<bool>,
    /// How long changes are kept for readers of the change feed. `None` for [`Limits::CHANGES_KEPT`].
    pub changes_kept: Option<Duration>,
    /// The most bytes that the scrub reads per second.
    pub scrub_bytes_per_second: u64,
    /// The pause between two scrubs.
    pub scrub_every: Duration,
    /// With less free disk space, in bytes, a node refuses writes of clients, except those that free space.
    pub disk_low_bytes: u64,
    /// With less free disk space, in bytes, a node also refuses data from other nodes, except for the cluster's metadata.
    pub disk_full_bytes: u64,
    /// How fast a node copies replicas from others, in bytes per second.
    pub copy_bytes_per_second: u64,
    /// The most bytes of Raft logs that a node keeps for replicas that are behind. With `None`, only its free disk space limits them.
    pub raft_archive_bytes_max: Option<u64>,
    /// How far a timestamp may be ahead of this node's clock.
    pub max_offset: Duration,
    /// How long a partition's digest must differ from that of another region before anti-entropy begins.
    pub reconcile_every: Duration,
}

impl Limits {
    /// The maximum of [`Limits::key_bytes_max`]. Keys of up to this length can always be read and deleted, because they may have been
    /// stored before the limit was lowered.
    pub const KEY_BYTES_MAX: usize = 8 << 10;
    /// The maximum of [`Limits::requests_max`].
    pub const REQUESTS_MAX: usize = 1 << 20;
    /// The default of [`Limits::staged_bytes_max`]. In practice, the free space of the disk is the limit.
    pub const STAGED_BYTES_MAX: u64 = 1 << 40;
    /// The default of [`Limits::reveal_wait`]. It is below the default timeout of each protocol.
    pub const REVEAL_WAIT: Duration = Duration::from_millis(1_500);
    /// The default of [`Limits::changes_kept`].
    pub const CHANGES_KEPT: Duration = Duration::from_mins(10);
    /// The maximum of [`Limits::value_bytes_max`].
    pub const VALUE_BYTES_MAX: usize = 8 << 20;
    /// The longest value of the first releases. Text of up to this length is always a string in JSON.
    pub const EARLIER_VALUE_BYTES_MAX: usize = 4 << 20;
    /// The most bytes that one write or command batch changes in a strong keyspace. On a link of 100 Mbit/s, a larger log entry would hold
    /// up the heartbeats until another leader is elected.
    pub const STRONG_WRITE_BYTES_MAX: usize = 2 << 20;
    /// The siblings that a restore may give a key: what four regions can write. The time of a merge grows with their square.
    pub const RESTORED_SIBLINGS_MAX: usize = 4 * 4096;
    /// Their bytes: what two regions can write. A record must fit into a message between nodes.
    pub const RESTORED_SIBLINGS_BYTES_MAX: usize = 48 << 20;

    /// The free space below which unfinished copies are deleted: halfway between the two limits of the disk.
    pub fn disk_scarce_bytes(&self) -> u64 {
        self.disk_full_bytes.midpoint(self.disk_low_bytes)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            key_bytes_max: Self::KEY_BYTES_MAX,
            value_bytes_max: 1 << 20,
            siblings_max: 64,
            parts_max: 1024,
            operation_window: Duration::from_mins(10),
            requests_max: 4096,
            batch_bytes_max: 256 << 10,
            log_bytes_max: 256 << 20,
            staged_bytes_max: None,
            reveal_wait: None,
            compress_between_zones: None,
            changes_kept: None,
            scrub_bytes_per_second: 16 << 20,
            scrub_every: Duration::from_hours(20),
            disk_low_bytes: 1 << 30,
            disk_full_bytes: 256 << 20,
            copy_bytes_per_second: 64 << 20,
            raft_archive_bytes_max: None,
            max_offset: Duration::from_millis(500),
            reconcile_every: Duration::from_secs(10),
        }
    }
}
