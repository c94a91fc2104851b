//! Finds all rows of a replica, step by step, so that they can be deleted.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use crate::model::store::{ColumnFamily, Span, Store, StoreError, continue_if, save};
use crate::{PartitionId, Read};

use super::{names, spans};

/// A step ends after this many rows, because other writes wait while they are deleted.
const STEP_ROWS: usize = 2_048;
/// It also ends when it has read this many bytes.
const STEP_BYTES: usize = 8 << 20;
/// What the deletion of a row costs beside reading it, in bytes.
const ROW_BYTES: u64 = 200;

/// What is left to delete of a replica. Nothing else may write to its partition meanwhile.
#[derive(Debug)]
pub struct ReplicaWipe {
    /// The partition.
    pub partition: PartitionId,
    left: VecDeque<(ColumnFamily, Span)>,
    /// The last name that was found in the first of those spans.
    after: Option<Vec<u8>>,
    /// The size of the rows up to that name.
    span_bytes: u64,
}

impl ReplicaWipe {
    pub(crate) fn new(partition: PartitionId, partitions: u16) -> Self {
        let mut left = VecDeque::from(spans(partition, partitions));

        // The state goes first, so that what is left counts as incomplete. The layout of the records must outlast them.
        left.rotate_right(1);
        left.push_back((ColumnFamily::Meta, Span::prefix(&names::heads(partition))));

        Self {
            partition,
            left,
            after: None,
            span_bytes: 0,
        }
    }

    /// Call it with each chunk of a snapshot. The metadata comes last, so nothing else would show that half a copy has rows.
    pub(crate) fn note_copy(partition: PartitionId, store: &mut impl Store) {
        save(store, ColumnFamily::Meta, names::was_copied(partition), &());
    }

    /// Whether a replica has metadata left. That is deleted after the records, so it shows an unfinished wipe.
    pub(crate) fn is_needed(partition: PartitionId, store: &impl Read) -> Result<bool, StoreError> {
        let local = Span::prefix(&names::heads(partition));
        let mut has_row = false;

        for span in names::all_meta(partition).chain([local]) {
            store.range(ColumnFamily::Meta, &span, &mut |_, _| {
                has_row = true;
                ControlFlow::Break(())
            })?;

            if has_row {
                break;
            }
        }
        Ok(has_row)
    }

    /// Whether all rows were found.
    pub fn is_done(&self) -> bool {
        self.left.is_empty()
    }

    /// The span that the last step has left unfinished, if the steps have found at least so many bytes in it.
    pub fn large_span(&self, bytes_min: u64) -> Option<&(ColumnFamily, Span)> {
        let is_large = self.after.is_some() && self.span_bytes >= bytes_min;
        self.left.front().filter(|_| is_large)
    }

    /// Goes on with the next span. The caller has deleted all rows of this one.
    pub fn end_span(&mut self) {
        self.left.pop_front();
        self.after = None;
        self.span_bytes = 0;
    }

    /// The names of the next rows.
    pub fn next_rows(
        &mut self,
        store: &impl Read,
    ) -> Result<Vec<(ColumnFamily, Vec<u8>)>, StoreError> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut is_full = false;

        while !is_full && let Some((space, span)) = self.left.front().cloned() {
            let rest = match &self.after {
                Some(last) => span.after(last),
                None => span,
            };

            store.range(space, &rest, &mut |name, value| {
                let size = name.len() + value.len();
                rows.push((space, name.to_vec()));
                bytes += size;
                self.span_bytes += size as u64 + ROW_BYTES;

                is_full = rows.len() >= STEP_ROWS || bytes >= STEP_BYTES;
                continue_if(!is_full)
            })?;

            if is_full {
                self.after = rows.last().map(|(_, name)| name.clone());
            } else {
                self.end_span();
            }
        }
        Ok(rows)
    }
}
