//! Receives the batches of a [scan](crate::state::scan), and merges or stages them.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::model::element::HASH_END;
use crate::model::record::Record;
use crate::model::store::{ColumnFamily, Store, StoreError};
use crate::state::merge::{adopt, partition_span};
use crate::state::record_merge::Arrival;
use crate::state::{Reply, ScanBatch, ScanCursor, ScanProgress};
use crate::{Coverage, Read, RecordKey, VersionVector};

use super::Receiver;
use super::incarnations::discard_staged;
use super::queues::{Frontier, Queue};
use super::rows::Body;

/// The most records of this region, beside those of a batch, that one command examines.
const UNLISTED_MAX: usize = 4_096;

impl Receiver<'_> {
    /// Applies [`Inbound::Scan`](super::Inbound::Scan).
    pub(super) fn receive_scan(
        &mut self,
        batch: &ScanBatch,
        store: &mut impl Store,
    ) -> Result<Reply, StoreError> {
        // A repetition is no refusal: that would make the source repeat the batches behind it, too.
        if batch.to <= self.data.state().scan_cursor() {
            return Ok(Reply::Done);
        }

        let sender = &batch.sender;
        let applied = &self.data.state().coverage.applied;
        if !batch.continues(&self.data.state().scan_cursor())
            || !applied.includes(&batch.skipped)
            || !self.data.state().scanned.includes(applied, &batch.scanned)
            || self.data.is_outdated(sender)
        {
            return Ok(Reply::Ignored);
        }

        // A region that has missed a collection is new or has lost data, so it has no whole state to keep.
        let has_missed_collection = !applied.includes(&sender.collected);
        if has_missed_collection && self.staging().has_scan() {
            discard_staged(self.data, store);
            return Ok(Reply::Ignored);
        }

        let may_begin = self.data.state().scan.is_none()
            && self.limits.mode.may_stage
            && !has_missed_collection;
        let mut cursor = batch.to.clone();
        let mut changed = Vec::new();
        if may_begin || self.staging().has_scan() {
            self.stage_scan(batch, store);
        } else {
            let mut records = batch.records.clone();
            if has_missed_collection {
                cursor = self.add_unlisted(batch, &mut records, store)?;
            }

            self.data.show_early(sender.applied.iter());
            (_, changed) = self
                .merger()
                .merge_records(&records, sender, Arrival::Scan, store)?;
        }

        let in_slice = self.pass_slices(&cursor, &sender.applied, store);
        let mut target = sender.clone();
        if let Some(scan) = &self.data.state().scan {
            target.applied = target.applied.meet(&scan.target.applied);
        }

        // The rest of an old scan, or of one whose sources have little in common, may bring no change. Then a new one must begin.
        let is_useful = !self.data.state().has_received(&target.applied);
        let is_whole = is_useful && cursor == batch.to;
        let progress = ScanProgress {
            target,
            cursor,
            in_slice,
        };
        self.data.set_scan(Some(progress), store);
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
        let first = self
            .data
            .state()
            .scan_cursor()
            .slice(self.data.partitions());
        let last = to.slice(self.data.partitions());
        let in_first = match &self.data.state().scan {
            Some(scan) => scan.in_slice.meet(changes),
            None => changes.clone(),
        };
        if last <= first {
            return in_first;
        }

        self.data.add_to_slices(first..first + 1, &in_first, store);
        self.data.add_to_slices(first + 1..last, changes, store);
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
        let mut span = partition_span(self.partition, self.data.partitions());
        if let ScanCursor::At(from) = self.data.state().scan_cursor() {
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

    /// Applies [`Inbound::EndScan`](super::Inbound::EndScan).
    pub(super) fn end_scan(&mut self, store: &mut impl Store) -> Result<Reply, StoreError> {
        let Some(ScanProgress { target, cursor, .. }) = self.data.state().scan.clone() else {
            return Ok(Reply::Done);
        };
        let is_useful = !self.data.state().has_received(&target.applied);
        if is_useful && cursor != ScanCursor::End {
            return Ok(Reply::Done);
        }

        // If an incarnation has begun since the last batch, the source must confirm the target by one more, which is empty.
        if is_useful && self.data.is_outdated(&target) {
            let unconfirmed = ScanProgress {
                in_slice: target.applied.clone(),
                cursor: ScanCursor::At(Bytes::from_static(&[u8::MAX; HASH_END])),
                target,
            };
            self.data.set_scan(Some(unconfirmed), store);
            return Ok(Reply::Done);
        }

        self.data.set_scan(None, store);
        let mut reply = Reply::Done;
        if self.staging().has_scan() {
            self.stage_scan_end(is_useful.then_some(target), store);
        } else if is_useful {
            reply = adopt(self.data, &target, store)?;
        }

        self.data.staging_mut().request_step();
        Ok(reply)
    }

    /// Stages a batch of a scan. Its range may lack records because of any change of the sender, and it needs the rest of the scan.
    fn stage_scan(&mut self, batch: &ScanBatch, store: &mut impl Store) {
        let number = self.staging().scan_batches + 1;
        let mut needs = Frontier::of(&batch.sender.applied);
        needs.add(Queue::Scan, number + 1);

        let body = Body::Scanned(batch.records.clone(), batch.sender.clone());
        let position = (Queue::Scan, number);
        self.push_staged(position, &needs, &body, store);
    }

    /// Ends a staged scan. If it has brought the changes of a target, the logs go on after them.
    fn stage_scan_end(&mut self, target: Option<Coverage>, store: &mut impl Store) {
        let number = self.staging().scan_batches + 1;
        let mut needs = Frontier::default();
        needs.add(Queue::Scan, number);

        for dot in target.iter().flat_map(|it| it.applied.iter()) {
            if dot.number > self.data.state().received(dot.origin) {
                let position = (Queue::Log(dot.origin), dot.number);
                self.push_staged(position, &needs, &Body::Marker, store);
            }
        }

        let body = target.map_or(Body::Marker, Body::Adoption);
        self.push_staged((Queue::Scan, number), &needs, &body, store);
    }
}
