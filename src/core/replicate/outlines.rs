//! Sends each version of a record once, however many changes of a backlog name the record.
//!
//! A batch has the current state of its records, which may come from a later change. The batches up to that change need only
//! [outlines](Record::outline). The receiver checks that it has these versions, so a mistake here costs only a repetition.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use crate::model::codec;
use crate::state::data_model;
use crate::state::{ReplicationBatch, ScanBatch, ScannedSlices};
use crate::{Dot, Record, RecordKey, Token, VersionVector};

/// The records that were sent before their last change had its turn.
#[derive(Debug, Default)]
pub(super) struct SentEarly {
    /// The number of that change, and a hash of the outline.
    records: BTreeSet<(u64, u64)>,
}

impl SentEarly {
    /// Takes the records that were sent before out of a batch, and returns their outlines. With this batch, all changes up to
    /// `sent_upto` are sent. While the node's memory for them is full, further records travel with each of their changes.
    pub(super) fn abridge(
        &mut self,
        page: &mut ReplicationBatch,
        sent_upto: u64,
        bytes_min: usize,
        is_memory_full: bool,
    ) -> Vec<(RecordKey, Record)> {
        // Without a backlog, no record is early.
        let log_end = page.sender.applied.get(page.origin);
        if self.records.is_empty() && sent_upto >= log_end {
            return Vec::new();
        }

        let mut outlines = Vec::new();
        let mut early = Vec::new();
        page.records.retain(|(key, record)| {
            let Some(outline) = outline_of(key, record.as_ref(), bytes_min) else {
                return true;
            };

            // If another region has overwritten the record, any change of the backlog may name it again.
            let last_change = outline.last_change(page.origin).unwrap_or(u64::MAX);
            let entry = (last_change, hash(key, &outline));
            if self.records.contains(&entry) {
                outlines.push((key.clone(), outline));
                return false;
            }

            if last_change > sent_upto {
                early.push(entry);
            }
            true
        });

        // A batch may have a record twice, as a dependency and by itself. With an outline of its own record, it would always be refused.
        if !is_memory_full {
            self.records.extend(early);
        }

        if sent_upto >= log_end {
            self.records.clear();
        } else {
            self.forget_upto(sent_upto);
        }
        outlines
    }

    /// Notes the records of a scan that were written after its target. The log will name them when the scan has ended.
    /// The region's [slices](ScannedSlices) tell most of that, but nothing within one large key.
    pub(super) fn on_scan(&mut self, batch: &ScanBatch, target: Dot, bytes_min: usize) {
        for (key, record) in &batch.records {
            if let Some(last_change) = record.as_ref().and_then(|it| it.last_change(target.origin))
                && last_change > target.number
                && let Some(outline) = outline_of(key, record.as_ref(), bytes_min)
            {
                self.records.insert((last_change, hash(key, &outline)));
            }
        }
    }

    /// Forgets the records that no change after this one names.
    pub(super) fn forget_upto(&mut self, number: u64) {
        while self
            .records
            .first()
            .is_some_and(|(last, _)| *last <= number)
        {
            self.records.pop_first();
        }
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }
}

/// Takes the records that scans have brought to a region out of a batch, and returns their outlines.
pub(super) fn abridge_scanned(
    page: &mut ReplicationBatch,
    scanned: &ScannedSlices,
    applied: &VersionVector,
    bytes_min: usize,
) -> Vec<(RecordKey, Record)> {
    if scanned.is_empty() {
        return Vec::new();
    }

    let mut outlines = Vec::new();
    page.records.retain(|(key, record)| {
        if let Some(outline) = outline_of(key, record.as_ref(), bytes_min)
            && scanned.has(applied, Token::of(&key.key), &outline)
        {
            outlines.push((key.clone(), outline));
            return false;
        }
        true
    });
    outlines
}

/// `None` if the record is too small to be worth it, or if its merge does more than store it.
fn outline_of(key: &RecordKey, record: Option<&Record>, bytes_min: usize) -> Option<Record> {
    let record = record?;
    if record.size() < bytes_min || data_model::has_side_effects(key, record) {
        return None;
    }
    record.outline()
}

fn hash(key: &RecordKey, outline: &Record) -> u64 {
    xxh3_64(&codec::encode(0, &(key, outline)))
}
