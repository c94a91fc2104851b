//! Verifies what a replica stores: all at once, or in steps that each read another snapshot.
//!
//! A step covers whole leaves of the digest, so it notices a missing or outdated record. The sums over a whole partition, which are its
//! census, its size and the rows of its indexes, can be compared only by a step that reads all of it.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::digest::{DIGEST_LEAVES, Tree};
use crate::model::store::{ColumnFamily, Span, StoreError, has_valid_checksum};
use crate::{PartitionId, Read, RecordKey, Token};

use super::heads::{Records, Recount};
use super::key_index::IndexAudit;
use super::live::{LiveSize, stored_live_bytes};
use super::merge::leaves_span;
use super::tables::RowAudit;
use super::{State, hash, load_digest, names, spans};

/// Where a step of an audit begins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AuditCursor {
    /// At the records of this leaf of the digest.
    Leaf(u16),
    /// Behind the records: at this name, in the span with this number.
    Row(usize, Vec<u8>),
}

impl AuditCursor {
    /// The beginning of a partition.
    pub const START: Self = Self::Leaf(0);

    fn leaf(&self) -> u16 {
        match self {
            Self::Leaf(leaf) => *leaf,
            Self::Row(..) => DIGEST_LEAVES,
        }
    }
}

/// Verifies the checksums, the digest, the counts and the derived rows of a partition, of `partitions` in its keyspace. Of one that is being
/// copied or deleted, it verifies only the checksums. Calls `on_bytes` with the number of bytes read; it may stop the audit.
pub fn audit(
    partition: PartitionId,
    partitions: u16,
    rows: &impl Read,
    on_bytes: &mut dyn FnMut(usize) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    audit_step(
        partition,
        partitions,
        &AuditCursor::START,
        u64::MAX,
        rows,
        on_bytes,
    )
    .map(drop)
}

/// Does the part of an [`audit`] that reads about `bytes_max`. Returns where the next step begins, if there is one.
pub fn audit_step(
    partition: PartitionId,
    partitions: u16,
    from: &AuditCursor,
    bytes_max: u64,
    rows: &impl Read,
    on_bytes: &mut dyn FnMut(usize) -> ControlFlow<()>,
) -> Result<Option<AuditCursor>, StoreError> {
    let store = &Records::open(partition, rows)?;
    let mut tally = Tally::new(partition, partitions, store)?;
    let mut bytes = 0;
    let mut last_leaf = None;
    let mut next = None;

    let mut spans = spans(partition, partitions);
    let local = [names::summary(partition, &[]), names::key_index(partition)];
    spans.extend(local.map(|prefix| (ColumnFamily::Meta, Span::prefix(&prefix))));

    for (number, (space, span)) in spans.into_iter().enumerate() {
        let span = match from {
            AuditCursor::Leaf(leaf) if space == ColumnFamily::Records => {
                leaves_span(partition, partitions, (*leaf, DIGEST_LEAVES - 1))
            }
            AuditCursor::Row(first, _) if number < *first => continue,
            AuditCursor::Row(first, name) if number == *first => span.starting_at(name),
            AuditCursor::Leaf(_) | AuditCursor::Row(..) => span,
        };

        let mut early_result = None;
        store.range(space, &span, &mut |name, stored| {
            if !has_valid_checksum(space, name, stored) {
                let name = name.to_vec();
                early_result = Some(Err(StoreError::Damaged { space, name }));
                return ControlFlow::Break(());
            }

            let record = tally.record_of(space, name);
            let leaf = record.as_ref().map(|(_, leaf)| *leaf);
            if bytes >= bytes_max {
                next = match space {
                    ColumnFamily::Records => {
                        leaf.filter(|_| leaf > last_leaf).map(AuditCursor::Leaf)
                    }
                    ColumnFamily::Logs | ColumnFamily::Meta => {
                        Some(AuditCursor::Row(number, name.to_vec()))
                    }
                };
            }
            if next.is_some() {
                return ControlFlow::Break(());
            }

            tally.add(space, name, stored, record);
            last_leaf = last_leaf.max(leaf);
            bytes += (name.len() + stored.len()) as u64;

            let flow = on_bytes(name.len() + stored.len());
            if flow.is_break() {
                early_result = Some(Ok(Some(from.clone())));
            }
            flow
        })?;

        if let Some(result) = early_result {
            return result;
        }
        if next.is_some() {
            break;
        }
    }

    let leaves = from.leaf()..next.as_ref().map_or(DIGEST_LEAVES, AuditCursor::leaf);
    let is_whole = *from == AuditCursor::START && next.is_none();
    tally.compare(leaves, is_whole)?;
    Ok(next)
}

/// What the rows of a step add up to.
struct Tally<'a> {
    partition: PartitionId,
    partitions: u16,
    store: &'a Records<'a>,
    digest: Tree,
    live: LiveSize,
    recount: Recount,
    derived: RowAudit,
    index: IndexAudit,
    /// The first contradiction. It counts only if the partition is complete.
    counted: Result<(), StoreError>,
}

impl<'a> Tally<'a> {
    fn new(
        partition: PartitionId,
        partitions: u16,
        store: &'a Records<'a>,
    ) -> Result<Self, StoreError> {
        Ok(Self {
            partition,
            partitions,
            store,
            digest: Tree::new(),
            live: LiveSize::default(),
            recount: Recount::default(),
            derived: RowAudit::default(),
            index: IndexAudit::new(partition, store)?,
            counted: Ok(()),
        })
    }

    /// The key and the leaf of a row, if it is a record.
    fn record_of(&self, space: ColumnFamily, name: &[u8]) -> Option<(RecordKey, u16)> {
        if space != ColumnFamily::Records {
            return None;
        }

        let key = RecordKey::of_stored(name)?;
        let (_, count) = self.partition.range(self.partitions);
        let leaf = Token::of(&key.key).leaf_index(count, DIGEST_LEAVES);
        Some((key, leaf))
    }

    fn add(
        &mut self,
        space: ColumnFamily,
        name: &[u8],
        stored: &Bytes,
        record: Option<(RecordKey, u16)>,
    ) {
        if let Some((key, leaf)) = record {
            self.digest.add(leaf, hash(name, stored));
            if self.counted.is_ok() {
                self.counted = self.recount.add(name, stored, self.store);
            }
            if self.counted.is_ok() {
                self.counted = self.index.add((name, stored), self.store);
            }
            if LiveSize::is_kept(self.partition) {
                self.live.replace(0, stored_live_bytes(&key, name, stored));
            }
        }

        if self.counted.is_ok() {
            self.counted = self
                .derived
                .add(self.partition, (space, name, stored), self.store);
        }
    }

    /// Compares the sums with the stored ones.
    fn compare(mut self, mut leaves: Range<u16>, is_whole: bool) -> Result<(), StoreError> {
        let state = State::load(self.partition, self.store)?;
        if state.last_applied.index == 0 {
            return Ok(());
        }

        self.counted?;
        self.recount.finish_key()?;

        let digest = load_digest(self.partition, &leaves, self.store)?;
        let mut is_equal = leaves.all(|leaf| self.digest.leaf(leaf) == digest.leaf(leaf));
        is_equal &= self.index.is_equal(is_whole, self.store)?;
        if is_whole {
            self.recount.finish(self.store)?;
            is_equal &= self.live == state.live && self.derived.is_equal();
        }
        if is_equal {
            return Ok(());
        }

        // A record is missing, or is an old version.
        Err(StoreError::Damaged {
            space: ColumnFamily::Records,
            name: names::state(self.partition),
        })
    }
}
