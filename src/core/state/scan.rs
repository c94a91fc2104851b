//! The scan that fills a region which is behind the change log. Since cluster version 9.
//!
//! The source reads its records in stored order, and leaves out those that the region has. Each batch says: "in this range, you now have
//! all changes of my version vector". The receiver stores how far the ranges reach, and which changes all of them include. So neither
//! side needs a snapshot, and any leader can go on with any source.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::element::{HASH_END, split_stored};
use crate::model::store::{ColumnFamily, Store, StoreError, decode_value, load, save};
use crate::{Collection, Coverage, Element, PartitionId, Read, Record, RecordKey, VersionVector};

use super::merge::{Arrival, partition_span};
use super::outgoing::Outgoing;
use super::read::load_record;
use super::slices::{SLICES, ScannedSlices};
use super::walk::{Next, token_of, walk};
use super::{Reply, Rules, StagingLimits, State, StateMachine, names};

/// A batch ends after this [`read_cost`], even if it has found nothing to send. That takes a reader thread about 10 ms.
const READ_COST_MAX: usize = 16_384;
/// The most records of this region, beside those of a batch, that one command examines.
const UNLISTED_MAX: usize = 4_096;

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
    fn slice(&self, partitions: u16) -> u16 {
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

        let mut outgoing = Outgoing::new(partition, self.cluster_version);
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

impl StateMachine {
    /// Applies [`Inbound::Scan`](super::Inbound::Scan).
    pub(super) fn receive_scan(
        &mut self,
        batch: &ScanBatch,
        rules: &Rules,
        limits: StagingLimits,
        store: &mut impl Store,
    ) -> Result<Reply, StoreError> {
        // A repetition is no refusal: that would make the source repeat the batches behind it, too.
        if batch.to <= self.state.scan_cursor() {
            return Ok(Reply::Done);
        }

        let sender = &batch.sender;
        let applied = &self.state.coverage.applied;
        if !batch.continues(&self.state.scan_cursor())
            || !applied.includes(&batch.skipped)
            || !self.state.scanned.includes(applied, &batch.scanned)
            || self.is_outdated(sender)
        {
            return Ok(Reply::Ignored);
        }

        // A region that has missed a collection is new or has lost data, so it has no whole state to keep.
        let has_missed_collection = !applied.includes(&sender.collected);
        if has_missed_collection && self.state.staging.has_scan() {
            self.discard_staged(store);
            return Ok(Reply::Ignored);
        }

        let may_begin =
            self.state.scan.is_none() && limits.mode.may_stage && !has_missed_collection;
        let mut cursor = batch.to.clone();
        let mut changed = Vec::new();
        if may_begin || self.state.staging.has_scan() {
            self.stage_scan(batch, limits, store);
        } else {
            let mut records = batch.records.clone();
            if has_missed_collection {
                cursor = self.add_unlisted(batch, &mut records, store)?;
            }

            self.show_early(&sender.applied);
            (_, changed) = self.merge_records(&records, sender, rules, Arrival::Scan, store)?;
        }

        let in_slice = self.pass_slices(&cursor, &sender.applied, store);
        let mut target = sender.clone();
        if let Some(scan) = &self.state.scan {
            target.applied = target.applied.meet(&scan.target.applied);
        }

        // The rest of an old scan, or of one whose sources have little in common, may bring no change. Then a new one must begin.
        let is_useful = !self.state.has_received(&target.applied);
        let is_whole = is_useful && cursor == batch.to;
        let progress = ScanProgress {
            target,
            cursor,
            in_slice,
        };
        self.set_scan(Some(progress), store);
        if !is_useful {
            self.end_scan(store)?;
        }

        Ok(Reply::Scanned { changed, is_whole })
    }

    /// Notes the slices that a batch with these changes completes. Returns the next [`ScanProgress::in_slice`].
    fn pass_slices(
        &mut self,
        to: &ScanCursor,
        changes: &VersionVector,
        store: &mut impl Store,
    ) -> VersionVector {
        let first = self.state.scan_cursor().slice(self.partitions);
        let last = to.slice(self.partitions);
        let in_first = match &self.state.scan {
            Some(scan) => scan.in_slice.meet(changes),
            None => changes.clone(),
        };
        if last <= first {
            return in_first;
        }

        self.add_to_slices(first..first + 1, &in_first, store);
        self.add_to_slices(first + 1..last, changes, store);
        changes.clone()
    }

    /// Adds the records that only this region has in the range of a batch, so that the merge decides whether the sender has deleted them.
    /// Returns how far it got.
    fn add_unlisted(
        &self,
        batch: &ScanBatch,
        records: &mut Vec<(RecordKey, Option<Record>)>,
        store: &impl Read,
    ) -> Result<ScanCursor, StoreError> {
        let mut span = partition_span(self.partition, self.partitions);
        if let ScanCursor::At(from) = self.state.scan_cursor() {
            span = span.starting_at(&from);
        }
        if let ScanCursor::At(to) = &batch.to {
            span = span.before(to);
        }

        let listed: BTreeSet<&RecordKey> = batch.records.iter().map(|(key, _)| key).collect();
        let mut reached = batch.to.clone();
        store.range(ColumnFamily::Records, &span, &mut |name, _| {
            if records.len() >= batch.records.len() + UNLISTED_MAX {
                reached = ScanCursor::At(Bytes::copy_from_slice(name));
                return ControlFlow::Break(());
            }

            let unlisted = RecordKey::of_stored(name).filter(|key| !listed.contains(key));
            records.extend(unlisted.map(|key| (key, None)));
            ControlFlow::Continue(())
        })?;
        Ok(reached)
    }

    /// What this region knows about a record. Behind the cursor, a version of the target that is absent was deleted, and must not come
    /// back from a region that has missed that.
    pub(super) fn coverage_of(&self, key: &RecordKey) -> Cow<'_, Coverage> {
        let mut coverage = Cow::Borrowed(&self.state.coverage);
        if let Some(scan) = &self.state.scan
            && !self.state.staging.has_scan()
            && ScanCursor::At(key.stored(self.partition.records()).into()) < scan.cursor
        {
            coverage.to_mut().applied.join(&scan.target.applied);
        }
        coverage
    }

    /// Applies [`Inbound::EndScan`](super::Inbound::EndScan).
    pub(super) fn end_scan(&mut self, store: &mut impl Store) -> Result<Reply, StoreError> {
        let Some(ScanProgress { target, cursor, .. }) = self.state.scan.clone() else {
            return Ok(Reply::Done);
        };
        let is_useful = !self.state.has_received(&target.applied);
        if is_useful && cursor != ScanCursor::End {
            return Ok(Reply::Done);
        }

        // If an incarnation has begun since the last batch, the source must confirm the target by one more, which is empty.
        if is_useful && self.is_outdated(&target) {
            let unconfirmed = ScanProgress {
                in_slice: target.applied.clone(),
                cursor: ScanCursor::At(Bytes::from_static(&[u8::MAX; HASH_END])),
                target,
            };
            self.set_scan(Some(unconfirmed), store);
            return Ok(Reply::Done);
        }

        self.set_scan(None, store);
        let mut reply = Reply::Done;
        if self.state.staging.has_scan() {
            self.stage_scan_end(is_useful.then_some(target), store);
        } else if is_useful {
            reply = self.adopt(&target, store)?;
        }

        self.request_step();
        Ok(reply)
    }

    /// Stores the state of the scan, or ends it.
    pub(super) fn set_scan(&mut self, scan: Option<ScanProgress>, store: &mut impl Store) {
        let name = names::scan(self.partition);
        match &scan {
            Some(scan) => save(store, ColumnFamily::Meta, name, scan),
            None if self.state.scan.is_some() => store.set(ColumnFamily::Meta, name, None),
            None => {}
        }
        self.state.scan = scan;
    }
}
