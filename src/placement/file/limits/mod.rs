//! Declares each limit of the topology file once: its range, when a new value acts, and what harm that can do.
//!
//! The checks of a file and the plan of a change follow from [`LIMITS`]. Tests compare it with the manual, and set each limit to its
//! extremes on a running cluster.

mod change;
#[cfg(test)]
mod tests;

use sterna_core::{Duration, Limits};
use toml::Spanned;

use crate::file::raw::RawLimits;
use crate::file::topology::Topology;

const DAY_MS: u64 = 86_400_000;
const TIB: u64 = 1 << 40;
const PIB: u64 = 1 << 50;

/// An option of `[limits]`.
#[derive(Debug)]
pub struct Limit {
    /// Its name in the file.
    pub name: &'static str,
    /// When a new value takes effect.
    pub acts: Acts,
    /// What a lower value costs.
    pub(crate) if_lower: &'static str,
    /// What a higher value costs.
    pub(crate) if_higher: &'static str,
    pub(crate) range: Range,
    pub(crate) get: fn(&Topology) -> Value,
    pub(crate) set: fn(&mut Limits, u64),
}

/// When a new value of a limit takes effect on a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acts {
    /// As soon as the node has the topology.
    AtOnce,
    /// At once, except for this work of the node, which keeps the value with which the node has started.
    Partly(&'static str),
    /// When the node starts the next time.
    AtRestart,
}

/// The values that a limit may have, and where a file has it.
#[derive(Debug)]
pub(crate) enum Range {
    /// A minimum and a maximum. The maximum is what a node can handle.
    Number(u64, u64, fn(&RawLimits) -> Option<&Spanned<i64>>),
    /// `false` and `true`, which count as 0 and 1.
    Switch(fn(&RawLimits) -> Option<bool>),
}

/// The value of a limit in a topology, in the unit of its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Value {
    Set(u64),
    /// The file leaves it out, and so it has this default.
    Default(u64),
}

/// All limits, in the order of the manual.
///
/// `raft_archive_bytes_max` has a high minimum, because without an archive no copy would end while clients write.
pub static LIMITS: [Limit; 20] = [
    Limit {
        name: "key_bytes_max",
        acts: Acts::AtOnce,
        if_lower: "writes that add data to a longer key, member or field are refused. Stored ones can still be read and deleted",
        if_higher: "longer keys make indexes and caches larger",
        range: Range::Number(1, Limits::KEY_BYTES_MAX as u64, |raw| {
            raw.key_bytes_max.as_ref()
        }),
        get: |it| Value::Set(it.limits.key_bytes_max as u64),
        set: |limits, value| limits.key_bytes_max = size(value),
    },
    Limit {
        name: "value_bytes_max",
        acts: Acts::AtOnce,
        if_lower: "writes of longer values are refused, also in a restore. Stored ones can still be read",
        if_higher: "each request may take more memory",
        range: Range::Number(1, Limits::VALUE_BYTES_MAX as u64, |raw| {
            raw.value_bytes_max.as_ref()
        }),
        get: |it| Value::Set(it.limits.value_bytes_max as u64),
        set: |limits, value| limits.value_bytes_max = size(value),
    },
    Limit {
        name: "siblings_max",
        acts: Acts::AtOnce,
        if_lower: "writes without their context are refused for keys with that many siblings",
        if_higher: "merges of keys with many siblings take longer",
        range: Range::Number(1, 4_096, |raw| raw.siblings_max.as_ref()),
        get: |it| Value::Set(it.limits.siblings_max as u64),
        set: |limits, value| limits.siblings_max = size(value),
    },
    Limit {
        name: "parts_max",
        acts: Acts::AtOnce,
        if_lower: "requests that change more members or fields are refused",
        if_higher: "one request may hold up the others for longer",
        range: Range::Number(1, 16_384, |raw| raw.parts_max.as_ref()),
        get: |it| Value::Set(it.limits.parts_max as u64),
        set: |limits, value| limits.parts_max = size(value),
    },
    Limit {
        name: "operation_window_ms",
        acts: Acts::AtOnce,
        if_lower: "a later retry with the same `Idempotency-Key` counts twice",
        if_higher: "the keys take disk space for longer, and a lower limit does not shorten that afterwards",
        range: Range::Number(1, 30 * DAY_MS, |raw| raw.operation_window_ms.as_ref()),
        get: |it| Value::Set(millis(it.limits.operation_window)),
        set: |limits, value| limits.operation_window = Duration::from_millis(value),
    },
    Limit {
        name: "requests_max",
        acts: Acts::AtOnce,
        if_lower: "further requests are refused as overload, and a node at the limit is not ready",
        if_higher: "waiting requests may take more memory",
        range: Range::Number(1, Limits::REQUESTS_MAX as u64, |raw| {
            raw.requests_max.as_ref()
        }),
        get: |it| Value::Set(it.limits.requests_max as u64),
        set: |limits, value| limits.requests_max = size(value),
    },
    Limit {
        name: "batch_bytes_max",
        acts: Acts::Partly("replication"),
        if_lower: "pages and replication need more round trips",
        if_higher: "each page takes more memory, so fewer are read at once",
        range: Range::Number(1, 16 << 20, |raw| raw.batch_bytes_max.as_ref()),
        get: |it| Value::Set(it.limits.batch_bytes_max as u64),
        set: |limits, value| limits.batch_bytes_max = size(value),
    },
    Limit {
        name: "log_bytes_max",
        acts: Acts::AtRestart,
        if_lower: "a region that was away needs a scan sooner, and readers of the change feed and backups start over sooner",
        if_higher: "the change log may take more disk space",
        range: Range::Number(1, TIB, |raw| raw.log_bytes_max.as_ref()),
        get: |it| Value::Set(it.limits.log_bytes_max),
        set: |limits, value| limits.log_bytes_max = value,
    },
    Limit {
        name: "reconcile_every_ms",
        acts: Acts::AtRestart,
        if_lower: "comparisons take more processor time and traffic",
        if_higher: "regions that differ are repaired later",
        range: Range::Number(1, DAY_MS, |raw| raw.reconcile_every_ms.as_ref()),
        get: |it| Value::Set(millis(it.limits.reconcile_every)),
        set: |limits, value| limits.reconcile_every = Duration::from_millis(value),
    },
    Limit {
        name: "staged_bytes_max",
        acts: Acts::AtRestart,
        if_lower: "clients may see parts of transactions when a larger backlog arrives",
        if_higher: "a backlog may take more disk space, and stay hidden for longer",
        range: Range::Number(0, TIB, |raw| raw.staged_bytes_max.as_ref()),
        get: |it| Value::or_default(it.limits.staged_bytes_max, Limits::STAGED_BYTES_MAX),
        set: |limits, value| limits.staged_bytes_max = Some(value),
    },
    Limit {
        name: "reveal_wait_ms",
        acts: Acts::AtRestart,
        if_lower: "until `sterna upgrade finish`, clients may see parts of transactions when a backlog takes longer to merge",
        if_higher: "until `sterna upgrade finish`, requests may time out while a backlog is merged",
        range: Range::Number(0, DAY_MS, |raw| raw.reveal_wait_ms.as_ref()),
        get: |it| {
            Value::or_default(
                it.limits.reveal_wait.map(millis),
                millis(Limits::REVEAL_WAIT),
            )
        },
        set: |limits, value| limits.reveal_wait = Some(Duration::from_millis(value)),
    },
    Limit {
        name: "compress_between_zones",
        acts: Acts::AtOnce,
        if_lower: "nodes send more bytes between zones",
        if_higher: "compression takes processor time",
        range: Range::Switch(|raw| raw.compress_between_zones),
        get: |it| Value::or_default(it.limits.compress_between_zones.map(u64::from), 1),
        set: |limits, value| limits.compress_between_zones = Some(value == 1),
    },
    Limit {
        name: "changes_kept_ms",
        acts: Acts::AtRestart,
        if_lower: "readers of the change feed and backups start over after a longer pause",
        if_higher: "the change log may take more disk space",
        range: Range::Number(1, 30 * DAY_MS, |raw| raw.changes_kept_ms.as_ref()),
        get: |it| {
            Value::or_default(
                it.limits.changes_kept.map(millis),
                millis(Limits::CHANGES_KEPT),
            )
        },
        set: |limits, value| limits.changes_kept = Some(Duration::from_millis(value)),
    },
    Limit {
        name: "scrub_bytes_per_second",
        acts: Acts::AtRestart,
        if_lower: "damaged data is found later",
        if_higher: "the scrub leaves less of the disk to clients",
        range: Range::Number(1, TIB, |raw| raw.scrub_bytes_per_second.as_ref()),
        get: |it| Value::Set(it.limits.scrub_bytes_per_second),
        set: |limits, value| limits.scrub_bytes_per_second = value,
    },
    Limit {
        name: "scrub_every_ms",
        acts: Acts::AtRestart,
        if_lower: "scrubs load the disk more often",
        if_higher: "damaged data is found later",
        range: Range::Number(1, 366 * DAY_MS, |raw| raw.scrub_every_ms.as_ref()),
        get: |it| Value::Set(millis(it.limits.scrub_every)),
        set: |limits, value| limits.scrub_every = Duration::from_millis(value),
    },
    Limit {
        name: "copy_bytes_per_second",
        acts: Acts::AtOnce,
        if_lower: "a partition that is copied has one replica less for longer",
        if_higher: "copies leave less of the disk and the network to clients",
        range: Range::Number(1, TIB, |raw| raw.copy_bytes_per_second.as_ref()),
        get: |it| Value::Set(it.limits.copy_bytes_per_second),
        set: |limits, value| limits.copy_bytes_per_second = value,
    },
    Limit {
        name: "raft_archive_bytes_max",
        acts: Acts::AtOnce,
        if_lower: "a node that was away needs a full copy sooner, and a copy may start over while clients write",
        if_higher: "the writes for nodes that are away may take more disk space",
        range: Range::Number(16 << 20, PIB, |raw| raw.raft_archive_bytes_max.as_ref()),
        get: |it| Value::or_default(it.limits.raft_archive_bytes_max, u64::MAX),
        set: |limits, value| limits.raft_archive_bytes_max = Some(value),
    },
    Limit {
        name: "disk_low_bytes",
        acts: Acts::Partly("compactions"),
        if_lower: "less space is left for compactions and deletions",
        if_higher: "a node with less free space is not ready, and accepts only deletions",
        range: Range::Number(1, PIB, |raw| raw.disk_low_bytes.as_ref()),
        get: |it| Value::Set(it.limits.disk_low_bytes),
        set: |limits, value| limits.disk_low_bytes = value,
    },
    Limit {
        name: "disk_full_bytes",
        acts: Acts::AtOnce,
        if_lower: "a disk may fill up completely, which stops its node",
        if_higher: "a node with less free space takes no part in consensus, so its partitions may stop",
        range: Range::Number(1, PIB, |raw| raw.disk_full_bytes.as_ref()),
        get: |it| Value::Set(it.limits.disk_full_bytes),
        set: |limits, value| limits.disk_full_bytes = value,
    },
    Limit {
        name: "max_offset_ms",
        acts: Acts::Partly("replication"),
        if_lower: "if clocks differ by more, sessions are refused, replication lags, and strong keyspaces may stop",
        if_higher: "a wrong clock may end times to live that much too early, and win against later writes",
        range: Range::Number(1, 60_000, |raw| raw.max_offset_ms.as_ref()),
        get: |it| Value::Set(millis(it.limits.max_offset)),
        set: |limits, value| limits.max_offset = Duration::from_millis(value),
    },
];

impl Limit {
    /// Its lowest and its highest value, as a file has them.
    pub fn extremes(&self) -> [String; 2] {
        let (min, max) = match self.range {
            Range::Number(min, max, _) => (min, max),
            Range::Switch(_) => (0, 1),
        };
        [self.text_of(min), self.text_of(max)]
    }

    /// A value as a file has it.
    pub(crate) fn text_of(&self, number: u64) -> String {
        match self.range {
            Range::Number(..) => number.to_string(),
            Range::Switch(_) => (number == 1).to_string(),
        }
    }
}

impl std::fmt::Display for Acts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AtOnce => f.write_str("at once"),
            Self::Partly(work) => write!(f, "at once, or for {work} when a node restarts"),
            Self::AtRestart => f.write_str("when a node restarts"),
        }
    }
}

impl Value {
    fn or_default(set: Option<u64>, default: u64) -> Self {
        set.map_or(Self::Default(default), Self::Set)
    }

    pub(crate) fn number(self) -> u64 {
        match self {
            Self::Set(number) | Self::Default(number) => number,
        }
    }
}

fn size(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
