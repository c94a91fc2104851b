//! Sends each version of a record once, however many changes of a backlog name the record.
//!
//! A batch has the current state of its records, which may come from a later change. The batches up to that change need only
//! [outlines](Record::outline). The receiver checks that it has these versions, so a mistake here costs only a repetition.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use crate::state::ReplicationBatch;
use crate::{Record, RecordKey, codec};

/// The most records that a stream remembers. They take about 30 bytes each.
const REMEMBERED_MAX: usize = 16_384;

/// The records that were sent before their last change had its turn: the number of that change, and a hash of the outline.
#[derive(Debug, Default)]
pub(super) struct SentEarly(BTreeSet<(u64, u64)>);

impl SentEarly {
    /// Takes the records that were sent before out of a batch, and returns their outlines. Small ones are not worth it.
    pub(super) fn abridge(
        &mut self,
        page: &mut ReplicationBatch,
        bytes_min: usize,
    ) -> Vec<(RecordKey, Record)> {
        // Without a backlog, no record is early.
        let log_end = page.sender.applied.get(page.origin);
        if self.0.is_empty() && page.upto >= log_end {
            return Vec::new();
        }

        let mut outlines = Vec::new();
        page.records.retain(|(key, record)| {
            let large = record
                .as_ref()
                .filter(|it| it.size() >= bytes_min && !key.element.is_about_life());
            let Some(outline) = large.and_then(Record::outline) else {
                return true;
            };

            // If another region has overwritten the record, any change of the backlog may name it again.
            let mut last_change = None;
            outline.for_each_version(|_, dot| {
                if dot.origin == page.origin {
                    last_change = last_change.max(Some(dot.number));
                }
            });
            let last_change = last_change.unwrap_or(u64::MAX);

            let encoded = codec::encode(0, &(key, &outline)).unwrap_or_default();
            let entry = (last_change, xxh3_64(&encoded));
            if self.0.contains(&entry) {
                outlines.push((key.clone(), outline));
                return false;
            }

            if last_change > page.upto && self.0.len() < REMEMBERED_MAX {
                self.0.insert(entry);
            }
            true
        });

        if page.upto >= log_end {
            self.0.clear();
        } else {
            self.0 = self.0.split_off(&(page.upto + 1, 0));
        }
        outlines
    }
}
