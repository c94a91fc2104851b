//! The commands in a partition's Raft log, and their results.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::state::growth::Page;
use crate::state::{Denied, Write, Written};
use crate::{
    Coverage, Origin, Record, RecordKey, RegionId, Span, Timestamp, VersionVector, Wall, Watermark,
};

use super::erase::Remnant;
use super::{Inbound, StagingLimits};

/// A command of one log entry.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Starts an incarnation of the region: from now on its changes have this origin.
    StartIncarnation {
        /// The region and its new incarnation.
        origin: Origin,
    },
    /// Client writes, in order. Without writes, it only raises the closed timestamp.
    Write {
        /// The leader's clock.
        clock: Timestamp,
        /// The keyspace's rules.
        rules: Rules,
        /// The writes.
        writes: Vec<Write>,
    },
    /// Changes from another region, up to cluster version 8. It is only replayed.
    Merge {
        /// The changes.
        page: ReplicationBatch,
        /// The keyspace's rules.
        rules: Rules,
    },
    /// Records that differ from another region's, found by anti-entropy.
    Repair {
        /// The other region's records. `None` if it has none.
        records: Vec<(RecordKey, Option<Record>)>,
        /// The changes that the other region has.
        sender: Coverage,
        /// The keyspace's rules.
        rules: Rules,
    },
    /// A comparison is complete: this region now has all changes that the other one had at its beginning. Up to cluster version 8.
    /// It is only replayed.
    Adopt(Coverage),
    /// Every region has these changes and everything written before them, so their tombstones can be collected.
    Collect {
        /// The changes.
        collected: VersionVector,
        /// When this became known.
        at: Timestamp,
    },
    /// Deletes some garbage.
    Sweep,
    /// Truncates a change log.
    TruncateLog {
        /// The origin of the changes.
        origin: Origin,
        /// The last change to remove.
        upto: u64,
    },
    /// New incarnations of regions.
    Incarnations(BTreeMap<RegionId, u32>),
    /// From now on, the rules of this cluster version apply.
    Raise {
        /// The new cluster version.
        cluster_version: u16,
    },
    /// Another region has given up this copy of a cache. It starts a new incarnation, and sweeps empty it.
    Empty {
        /// The region and its new incarnation.
        origin: Origin,
        /// What the other region knows.
        sender: Coverage,
    },
    /// Starts, truncates or ends the journal of a partition that grows.
    Journal {
        /// A command with a lower epoch than the last one is ignored.
        epoch: u64,
        /// The entries after this one are needed, and all future ones. `None` ends the journal.
        after: Option<u64>,
    },
    /// Rows of this partition's parent.
    Import(Box<Page>),
    /// Changes or records from another region. They are staged, so that only whole states show.
    Receive {
        /// What has arrived from another region, or what to do with earlier batches.
        inbound: Inbound,
        /// The keyspace's rules.
        rules: Rules,
        /// The limits of staging.
        limits: StagingLimits,
    },
    /// The changes of another region are here up to its watermark.
    Reach(Watermark),
    /// The leader's clock, from which the streams of tables count how long they keep a record.
    NoteTime(Wall),
    /// Deletes the entries in this part of the index of garbage whose records are gone.
    DropStaleEntries(Span),
    /// Removes what a keyspace has kept of erased data.
    Erase(Vec<Remnant>),
}

impl Command {
    /// Whether the command is housekeeping, and changes nothing that clients see.
    pub fn is_cleanup(&self) -> bool {
        matches!(
            self,
            Self::Collect { .. }
                | Self::Sweep
                | Self::TruncateLog { .. }
                | Self::Journal { .. }
                | Self::Reach(_)
                | Self::NoteTime(_)
                | Self::DropStaleEntries(_)
        )
    }

    /// Whether the command merges records.
    pub(crate) fn is_merge(&self) -> bool {
        matches!(
            self,
            Self::Merge { .. } | Self::Receive { .. } | Self::Repair { .. }
        )
    }

    /// How many changes of another region's log it brings.
    pub(crate) fn merged_changes(&self) -> u64 {
        let Self::Receive {
            inbound: Inbound::Changes(page, _),
            ..
        } = self
        else {
            return 0;
        };
        page.upto.saturating_sub(page.after)
    }

    /// Whether it is an [`Inbound::Step`].
    pub(crate) fn is_step(&self) -> bool {
        matches!(
            self,
            Self::Receive {
                inbound: Inbound::Step(..),
                ..
            }
        )
    }

    /// Whether it adds records to the store, rather than only changing the state.
    pub(crate) fn brings_records(&self) -> bool {
        self.data_bytes() > 0
    }

    /// The approximate encoded size, in bytes.
    pub(crate) fn size_hint(&self) -> usize {
        64 + self.data_bytes()
    }

    fn data_bytes(&self) -> usize {
        match self {
            Self::Write { writes, .. } => {
                let writes = writes.iter();
                writes
                    .map(|write| 64 + write.key.len() + write.op.size())
                    .sum()
            }
            Self::Merge { page, .. } => page.size(),
            Self::Receive { inbound, .. } => inbound.size(),
            Self::Repair { records, .. } => size_of_records(records),
            Self::Import(page) => size_of_records(&page.records),
            Self::StartIncarnation { .. }
            | Self::Journal { .. }
            | Self::Adopt(_)
            | Self::Collect { .. }
            | Self::Sweep
            | Self::TruncateLog { .. }
            | Self::Incarnations(_)
            | Self::Raise { .. }
            | Self::Reach(_)
            | Self::NoteTime(_)
            | Self::DropStaleEntries(_)
            | Self::Erase(_)
            | Self::Empty { .. } => 0,
        }
    }
}

/// The approximate size of records in memory, in bytes.
pub(crate) fn size_of_records(records: &[(RecordKey, Option<Record>)]) -> usize {
    let records = records.iter();
    let sizes =
        records.map(|(key, record)| 64 + key.size() + record.as_ref().map_or(0, Record::size));
    sizes.sum()
}

/// The options of a keyspace that affect how commands are applied. Commands carry them, so that replicas with different
/// configurations apply them in the same way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Rules {
    /// Whether concurrent values are kept as siblings.
    pub has_siblings: bool,
    /// The most siblings of a key after a write.
    pub siblings_max: u32,
    /// The most bytes in all siblings of a key after a write.
    pub siblings_bytes_max: u32,
    /// How long to keep versions that lost to concurrent ones, in seconds. With 0 they are only counted.
    pub conflicts_kept_s: u32,
}

/// One page of a change log: a range of changes, with the current state of each record that they changed. A record is included once,
/// however often it changed.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReplicationBatch {
    /// The origin of the changes.
    pub origin: Origin,
    /// The change before the first one.
    pub after: u64,
    /// The last change.
    pub upto: u64,
    /// The records. `None` if the sender has none.
    pub records: Vec<(RecordKey, Option<Record>)>,
    /// The changes that the sender has. The sender need not be the origin.
    pub sender: Coverage,
    /// Set if the origin itself sends its last change in this batch: all its later changes get greater timestamps.
    pub complete_until: Option<Timestamp>,
    /// The clears of other changes that may have removed what these have written.
    #[serde(skip)]
    pub clears: Vec<(RecordKey, Option<Record>)>,
}

/// Encodes a batch together with its clears, which [`Command::Merge`] lacks.
pub(crate) mod with_clears {
    use serde::{Deserialize, Deserializer, Serialize as _, Serializer};

    use super::ReplicationBatch;

    pub(crate) fn serialize<S: Serializer>(
        batch: &ReplicationBatch,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        (batch, &batch.clears).serialize(to)
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(
        from: D,
    ) -> Result<ReplicationBatch, D::Error> {
        let (batch, clears): (ReplicationBatch, _) = Deserialize::deserialize(from)?;
        Ok(ReplicationBatch { clears, ..batch })
    }
}

impl ReplicationBatch {
    /// Its approximate size, in bytes.
    pub(crate) fn size(&self) -> usize {
        size_of_records(&self.records) + size_of_records(&self.clears)
    }

    /// Whether one of its records has no trace of its changes. A clear or a dropped table removes versions like that.
    pub(super) fn left_no_trace(&self, record: Option<&Record>) -> bool {
        let Some(siblings @ Record::Siblings(_)) = record else {
            return record.is_none();
        };

        let mut has_trace = false;
        siblings.for_each_change(|dot| {
            has_trace |= dot.origin == self.origin && dot.number > self.after;
        });
        !has_trace
    }
}

/// The result of a command.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// The result of each write, in order.
    Written(Vec<Result<Written, Denied>>),
    /// Batches were merged or staged, or had been merged before.
    Merged {
        /// Versions of this region that lost to concurrent ones, by the winning region.
        lost: BTreeMap<RegionId, u64>,
        /// These losses, and other collisions with concurrent writes.
        collisions: Vec<super::Collision>,
        /// The merged records, in a Redis keyspace.
        changed: Vec<RecordKey>,
    },
    /// A batch would leave a gap, leaves out what this region lacks, or its sender does not know the current incarnations. It was ignored.
    Ignored,
    /// A [`Command::Repair`] was applied.
    Repaired {
        /// How many records differed although both regions had their changes.
        records: usize,
        /// The records whose change clients may see, in a Redis keyspace.
        changed: Vec<RecordKey>,
    },
    /// An [`Inbound::Scan`] was applied.
    Scanned {
        /// The changed records, in a Redis keyspace.
        changed: Vec<RecordKey>,
        /// Whether the scan goes on at the end of the batch. If not, the batches that follow do not fit.
        is_whole: bool,
    },
    /// Any key may have changed: after a [`Command::Empty`], or an adoption that has closed [`Gaps`](super::Gaps). The command has
    /// also merged these records.
    AllKeysChanged(Vec<RecordKey>),
    /// The command was applied.
    Done,
}
