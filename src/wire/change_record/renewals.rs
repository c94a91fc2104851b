//! Looks ahead in change records for Redis keys whose expiry time changes later.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Change, ChangeRecord, Deletion};

/// An index of the records that only change the expiry of a Redis key. A restore must know them in advance: a record with a past
/// expiry time would delete its key, although a later record may extend the time to live.
#[derive(Debug, Default)]
pub struct Renewals {
    count: u64,
    /// The number of the last expiry change, by database and key.
    last: BTreeMap<(u8, Bytes), u64>,
}

impl Renewals {
    /// Indexes the next record.
    pub fn add(&mut self, record: &ChangeRecord) {
        self.count += 1;
        if let Change::Expire(_) | Change::Delete(Deletion::Expiry) = record.change {
            self.last
                .insert((record.database, record.key.clone()), self.count);
        }
    }

    /// Removes a superseded expiry time from the record with this number, counted from 1. All records must have been added.
    pub fn renewed(&self, number: u64, mut record: ChangeRecord) -> Option<ChangeRecord> {
        let last = self.last.get(&(record.database, record.key.clone()));
        if last.is_some_and(|last| number < *last) {
            match &mut record.change {
                Change::Put { expires, .. } => *expires = None,
                Change::Expire(_) => return None,
                Change::Delete(_) => {}
            }
        }
        Some(record)
    }
}
