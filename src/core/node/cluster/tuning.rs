//! The times and sizes that depend on how far apart the members of a Raft group are.

use super::layout::Layout;
use crate::evaluation::EFFECTS_BYTES_MAX;
use crate::node::timing::FAR_ELECTION_FACTOR;
use crate::{Duration, Limits, PartitionId};

#[derive(Debug)]
pub(crate) struct GroupTuning {
    /// The election timeout, as a multiple of the configured one.
    pub(crate) election_factor: u64,
    /// A log entry or a Raft message of this size gets no further writes or entries.
    pub(crate) entry_bytes_full: usize,
    /// The Raft messages for one node travel together until they have this size. A heartbeat counts only when all of them have
    /// arrived, and the network refuses what is longer than 20 MiB.
    pub(crate) frame_bytes_full: usize,
    /// The limit of the bytes in flight to a follower is divided among the partitions of a keyspace, but among at most this many.
    pub(crate) sharing_max: u16,
    /// The most bytes that a command batch may change.
    pub(crate) effects_bytes_max: usize,
    /// An evaluation round with this many statements gets no further command batches.
    pub(crate) round_statements_full: usize,
    /// The most unanswered evaluation rounds.
    pub(crate) running_max: usize,
    /// If a chunk of a snapshot does not arrive for this long, the replica requests it again.
    pub(crate) chunk_timeout: Duration,
}

impl GroupTuning {
    /// For a group in one region. Rounds are small, so that one can be evaluated while the last is written.
    const NEAR: Self = Self {
        election_factor: 1,
        entry_bytes_full: 1 << 20,
        frame_bytes_full: 4 << 20,
        sharing_max: 1,
        effects_bytes_max: EFFECTS_BYTES_MAX,
        round_statements_full: 256,
        running_max: 64,
        chunk_timeout: Duration::from_secs(2),
    };

    /// For a strong keyspace: links of 100 Mbit/s or more, with round trips below 400 ms. The times are not measured, because the
    /// replicas would measure different ones.
    const FAR: Self = Self {
        election_factor: FAR_ELECTION_FACTOR,
        entry_bytes_full: 256 << 10,
        frame_bytes_full: 256 << 10,
        sharing_max: 16,
        effects_bytes_max: Limits::STRONG_WRITE_BYTES_MAX,
        round_statements_full: usize::MAX,
        running_max: 512,
        // Two chunks at once take 10 s on 10 Mbit/s, if the backlogs of three nodes share the link with them.
        chunk_timeout: Duration::from_secs(20),
    };

    pub(crate) fn of(layout: &Layout, partition: PartitionId) -> &'static Self {
        if layout.is_strong(partition.keyspace) {
            &Self::FAR
        } else {
            &Self::NEAR
        }
    }
}
