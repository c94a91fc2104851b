//! The scan that fills a region which is behind the change log.
//!
//! The source reads its records in stored order, and leaves out those that the region has. Each batch says: "in this range, you now have
//! all changes of my version vector". The receiver stores how far the ranges reach, and which changes all of them include. So neither
//! side needs a snapshot, and any leader can go on with any source.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::element::split_stored;
use crate::model::store::{ColumnFamily, StoreError, decode_value, load};
use crate::{Collection, Coverage, Element, PartitionId, Read, Record, RecordKey, VersionVector};

use super::outgoing::Outgoing;
use super::read::load_record;
use super::slices::{SLICES, ScannedSlices};
use super::walk::{Next, token_of, walk};
use super::{State, names};

/// A batch ends after this [`read_cost`], even if it has found nothing to send. That takes a reader thread about 10 ms.
const READ_COST_MAX: usize = 16_384;

/// How far a scan has got.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ScanCursor {
    /// All records before this stored key are done.
    At(Bytes),
    /// All records are done.
    End,
}

impl ScanCursor {
    /// No record is done.
    pub const START: Self = Self::At(Bytes::new());

    /// The share of the records that are done, in one of `partitions` equal ranges of tokens. All of them are `u32::MAX`.
    pub(crate) fn share(&self, partitions: u16) -> u32 {
        let Self::At(name) = self else {
            return u32::MAX;
        };
        let within_partition = token_of(name).0.wrapping_mul(partitions.into());
        u32::try_from(within_partition >> 32).unwrap_or(u32::MAX)
    }

    /// How many slices of such a range are done.
    pub(super) fn slice(&self, partitions: u16) -> u16 {
        match self {
            Self::At(name) => token_of(name).leaf_index(partitions, SLICES),
            Self::End => SLICES,
        }
    }
}

/// The stored state of a scan, in the region that it fills.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScanProgress {
    /// The records before the cursor have these changes. The region adopts them at the end.
    pub target: Coverage,
    /// Where the scan goes on.
    pub cursor: ScanCursor,
    /// In the [slice](ScannedSlices) of the cursor, the records before it have these changes.
    pub in_slice: VersionVector,
}

impl ScanProgress {
    pub(super) fn load(
        partition: PartitionId,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Self>, StoreError> {
        load(store, ColumnFamily::Meta, &names::scan(partition))
    }
}

/// A request for the next batch of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanQuery {
    /// The stored key at which the batch begins.
    pub from: Bytes,
    /// The changes that the other region has.
    pub has: VersionVector,
    /// What earlier scans have brought it beyond those.
    pub scanned: ScannedSlices,
    /// The batch ends with the key that reaches this size.
    pub bytes_max: usize,
}

/// The records in a range of stored keys.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ScanBatch {
    /// The beginning of the range.
    pub from: ScanCursor,
    /// Its end.
    pub to: ScanCursor,
    /// Records that have only these changes are left out.
    pub skipped: VersionVector,
    /// So are those whose further changes are in their slice.
    pub scanned: ScannedSlices,
    /// The other records.
    pub records: Vec<(RecordKey, Option<Record>)>,
    /// The changes that the sender has.
    pub sender: Coverage,
}

impl ScanBatch {
    /// Whether it takes a scan beyond this cursor, without a gap.
    pub(crate) fn continues(&self, cursor: &ScanCursor) -> bool {
        self.from <= *cursor && *cursor < self.to
    }
}

/// The work of reading a record, in small records.
pub(super) fn read_cost(name: &[u8], stored: &[u8]) -> usize {
    1 + (name.len() + stored.len()) / 1_024
}

/// Adds the floor and the clears of the key within which a batch begins. They may have removed the rest of the key since the scan passed
/// them. Without them, the region would take the part that it has for the whole.
fn repeat_tombstones(
    partition: PartitionId,
    from: &[u8],
    outgoing: &mut Outgoing,
    store: &impl Read,
) -> Result<(), StoreError> {
    let Some(first) = RecordKey::of_stored(from) else {
        return Ok(());
    };

    for element in [
        Element::Floor,
        Element::Clear(Collection::Set),
        Element::Clear(Collection::Map),
    ] {
        let key = RecordKey::new(first.key.clone(), element);
        if key < first && load_record(partition.records(), &key, store)?.is_some() {
            outgoing.read(key, store)?;
        }
    }

    // If they counted, they could fill every batch.
    outgoing.bytes = 0;
    Ok(())
}

impl State {
    /// Reads a batch of a scan, in a partition of `partitions`.
    pub fn scan_batch(
        &self,
        partition: PartitionId,
        partitions: u16,
        query: ScanQuery,
        store: &impl Read,
    ) -> Result<ScanBatch, StoreError> {
        // A region that has missed a collection can recognise a deleted record only by its absence, so it needs all others.
        let (skipped, scanned) = if query.has.includes(&self.coverage.collected) {
            (query.has, query.scanned)
        } else {
            Default::default()
        };

        let mut outgoing = Outgoing::of(partition);
        repeat_tombstones(partition, &query.from, &mut outgoing, store)?;

        let mut to = ScanCursor::End;
        let mut cost = 0;
        let mut last_key = Vec::new();
        walk(
            partition,
            partitions,
            &query.from,
            store,
            |name, stored, _| {
                // A small key stays in one batch, so that clients see it whole.
                let key = split_stored(name).map_or(name, |(key, _)| key);
                let slack = if key == last_key { 2 } else { 1 };
                if outgoing.bytes > query.bytes_max * slack || cost >= READ_COST_MAX * slack {
                    to = ScanCursor::At(Bytes::copy_from_slice(name));
                    return Ok(Next::Stop);
                }
                key.clone_into(&mut last_key);
                cost += read_cost(name, stored);

                let record: Record = decode_value(ColumnFamily::Records, name, stored)?;
                if !scanned.has(&skipped, token_of(name), &record) {
                    outgoing.push_stored(name, record, store)?;
                }
                Ok(Next::Record)
            },
        )?;

        Ok(ScanBatch {
            from: ScanCursor::At(query.from),
            to,
            skipped,
            scanned,
            records: outgoing.records,
            sender: self.coverage.clone(),
        })
    }

    /// Where the next batch of a scan must begin.
    pub(crate) fn scan_cursor(&self) -> ScanCursor {
        let scan = self.scan.as_ref();
        scan.map_or(ScanCursor::START, |scan| scan.cursor.clone())
    }
}
