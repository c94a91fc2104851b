//! The entries of fields in the index of deadlines, which they share with keys.

use std::collections::BTreeSet;

use bytes::{Buf as _, BufMut as _, Bytes};

use crate::model::databases::FIELD_ENTRY;
use crate::model::record::Record;
use crate::model::store::Store;
use crate::state::partition::PartitionData;
use crate::state::{Deadline, names};
use crate::{KeyspaceKind, PartitionId, Wall};

use super::FieldDeadline;

impl Deadline {
    /// Parses an entry of the index.
    pub(in crate::state) fn of_entry(partition: PartitionId, entry: &[u8]) -> Self {
        let subject = names::key_of_deadline(entry);
        let split = split_field(subject).filter(|_| partition.kind() == KeyspaceKind::Redis);
        let (key, field) = split.unzip();

        Self {
            at: names::time_of(entry),
            key: Bytes::copy_from_slice(key.unwrap_or(subject)),
            field: field.map(Bytes::copy_from_slice),
        }
    }

    /// Its entry in the index.
    pub(in crate::state) fn entry(&self, partition: PartitionId) -> Vec<u8> {
        let Some(field) = &self.field else {
            return names::deadline(partition, self.at, &self.key);
        };

        let mut entry = names::deadline(partition, self.at, FIELD_ENTRY);
        entry.put_u32(u32::try_from(self.key.len()).unwrap_or(u32::MAX));
        entry.put_slice(&self.key);
        entry.put_slice(field);
        entry
    }
}

/// The key and the field, if an entry has both.
fn split_field(subject: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = subject.strip_prefix(FIELD_ENTRY)?;
    let length = usize::try_from(rest.try_get_u32().ok()?).ok()?;
    rest.split_at_checked(length)
}

/// Updates the index when the first record with the deadlines of a field is replaced by the second.
pub(in crate::state) fn index_field_deadlines(
    data: &mut PartitionData,
    key: &Bytes,
    field: &Bytes,
    records: [Option<&Record>; 2],
    store: &mut impl Store,
) {
    let [before, after]: [BTreeSet<Wall>; 2] = records.map(|record| {
        // Damage is left for the next reader to find.
        let deadlines = FieldDeadline::all_of(record).unwrap_or_default();
        deadlines.iter().map(FieldDeadline::due_at).collect()
    });
    let partition = data.id();
    let entry = |&at: &Wall| {
        let deadline = Deadline {
            at,
            key: key.clone(),
            field: Some(field.clone()),
        };
        deadline.entry(partition)
    };

    for removed in before.difference(&after).map(entry) {
        data.garbage_mut().remove_deadline(removed, store);
    }
    for added in after.difference(&before).map(entry) {
        data.garbage_mut().add_deadline(added, store);
    }
}
