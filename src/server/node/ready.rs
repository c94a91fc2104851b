//! Reasons why a node is not ready.

use std::fmt;

use sterna_core::Limits;
use sterna_core::node::DiskSpace;
use sterna_placement::membership::Hold;

/// A reason why the node may refuse writes of clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NotReady {
    /// The node is stopping.
    Stopping,
    /// Some partitions have no leader, or their replica on this node is incomplete.
    Partitions {
        /// The partitions that this node has replicas of.
        all: usize,
        /// How many of them have a leader and a complete replica here.
        with_leader: usize,
    },
    /// The node is new, and it or its partitions do not have the cluster's version or topology yet.
    Founding,
    /// The node is not sure that it has the data of its cluster.
    Held(Hold),
    /// The disk is almost full.
    Disk(DiskShortage),
    /// The cluster has a topology that this node cannot use.
    Topology,
    /// Too many requests are in flight.
    Overloaded {
        /// The limit `requests_max`.
        requests_max: usize,
    },
}

/// Free space on the disk is below one of its limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskShortage {
    /// Free bytes of the data directory's file system.
    pub free: u64,
    /// The name of the limit in the topology file.
    pub name: &'static str,
    /// Its value in bytes.
    pub limit: u64,
}

impl DiskShortage {
    /// The lowest limit that the free bytes are below. `None` if clients may write; see [`space`].
    pub(super) fn of(limits: &Limits, free: u64, has_copy: bool) -> Option<Self> {
        let (name, limit) = match space(limits, free, has_copy) {
            DiskSpace::Enough | DiskSpace::Borrowed => return None,
            DiskSpace::Low | DiskSpace::Scarce => ("disk_low_bytes", limits.disk_low_bytes),
            DiskSpace::Full => ("disk_full_bytes", limits.disk_full_bytes),
        };
        Some(Self { free, name, limit })
    }
}

impl fmt::Display for DiskShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { free, name, limit } = self;
        write!(
            f,
            "the disk has {free} free bytes, fewer than `{name}` = {limit}: free some space, or lower the limit in the \
             topology file"
        )
    }
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopping => f.write_str("the node is stopping"),
            Self::Partitions { all, with_leader } => write!(
                f,
                "{with_leader} of {all} partitions are available: a majority of the replicas in the region must be up, and a node \
                 that was away or has a new disk gets its data first"
            ),
            Self::Founding => f.write_str(
                "the node is new, and waits for the cluster's version and topology. If this lasts, start all nodes, or add this one \
                 to a running cluster with `sterna topology apply` at another node",
            ),
            Self::Held(hold) => hold.fmt(f),
            Self::Disk(shortage) => write!(f, "clients' writes are refused: {shortage}"),
            Self::Topology => f.write_str(
                "the cluster has a topology that this node cannot use, so it does not know the latest changes and access tokens: \
                 its log says why",
            ),
            Self::Overloaded { requests_max } => write!(
                f,
                "as many requests are in flight as `requests_max` allows: {requests_max}"
            ),
        }
    }
}

/// Compares the free bytes with the limits.
///
/// No estimate can foresee the merges of a growth. So while the disk may have a growth's second copy, which goes away by itself,
/// clients may also use half of the reserve between the two limits.
pub(super) fn space(limits: &Limits, free: u64, has_copy: bool) -> DiskSpace {
    if free < limits.disk_full_bytes {
        DiskSpace::Full
    } else if free >= limits.disk_low_bytes {
        DiskSpace::Enough
    } else if free < limits.disk_scarce_bytes() {
        DiskSpace::Scarce
    } else if has_copy {
        DiskSpace::Borrowed
    } else {
        DiskSpace::Low
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_growth_may_borrow_half_of_the_reserve() {
        use DiskSpace::{Borrowed, Enough, Full, Low, Scarce};

        for (free_mib, expected) in [
            (1_024, [Enough, Enough]),
            (1_023, [Low, Borrowed]),
            (640, [Low, Borrowed]),
            (639, [Scarce, Scarce]),
            (256, [Scarce, Scarce]),
            (255, [Full, Full]),
        ] {
            let found = [false, true].map(|it| space(&Limits::default(), free_mib << 20, it));
            assert_eq!(found, expected, "{free_mib}");
        }
    }
}
