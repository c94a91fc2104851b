//! Verifies the index against the records.

use crate::model::store::{ColumnFamily, Span, StoreError, continue_if};
use crate::state::heads::{Converted, Records};
use crate::state::names;
use crate::{PartitionId, Read as _};

use super::build::Entries;
use super::{Counts, progress};

/// The entries that the records of some whole keys need.
pub(in crate::state) struct IndexAudit {
    partition: PartitionId,
    /// `None` while the index is incomplete.
    expected: Option<Entries>,
}

impl IndexAudit {
    pub(in crate::state) fn new(
        partition: PartitionId,
        records: &Records<'_>,
    ) -> Result<Self, StoreError> {
        let is_complete = progress(partition, records)? == Converted::All;
        Ok(Self {
            partition,
            expected: is_complete.then(Entries::default),
        })
    }

    pub(in crate::state) fn add(
        &mut self,
        record: (&[u8], &[u8]),
        records: &Records<'_>,
    ) -> Result<(), StoreError> {
        match &mut self.expected {
            Some(expected) => expected.add(self.partition, record, records),
            None => Ok(()),
        }
    }

    /// Whether the index has these entries. If the records were all of the partition, it must have no others.
    pub(in crate::state) fn is_equal(
        &self,
        is_whole: bool,
        records: &Records<'_>,
    ) -> Result<bool, StoreError> {
        let Some(Entries(expected)) = &self.expected else {
            return Ok(true);
        };

        for (entry, counts) in expected {
            if Counts::load(entry, records)? != *counts {
                return Ok(false);
            }
        }

        let mut has_no_other = true;
        if is_whole {
            let prefix = names::key_index(self.partition);
            let entries = Span::prefix(&prefix).after(&prefix);
            records.range(ColumnFamily::Meta, &entries, &mut |entry, _| {
                has_no_other = expected.contains_key(entry);
                continue_if(has_no_other)
            })?;
        }
        Ok(has_no_other)
    }
}
