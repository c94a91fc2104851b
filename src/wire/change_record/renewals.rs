//! Looks ahead for keys of Redis clients that get more time to live.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Change, ChangeRecord, Deletion};

/// The lines that only say when a key of Redis clients expires. Whoever writes old lines must know of them in advance: a line whose
/// time has passed deletes its key, although a later line may give the key more time.
#[derive(Debug, Default)]
pub struct Renewals {
    lines: u64,
    /// For each key with its database, the number of the last such line.
    last: BTreeMap<(u8, Bytes), u64>,
}

impl Renewals {
    /// Takes the next line.
    pub fn add(&mut self, line: &ChangeRecord) {
        self.lines += 1;
        if let Change::Expire(_) | Change::Delete(Deletion::Expiry) = line.change {
            self.last
                .insert((line.database, line.key.clone()), self.lines);
        }
    }

    /// What to write of the line with this number, after all were added. Numbers begin with 1.
    pub fn renewed(&self, number: u64, mut line: ChangeRecord) -> Option<ChangeRecord> {
        let last = self.last.get(&(line.database, line.key.clone()));
        if last.is_some_and(|last| number < *last) {
            match &mut line.change {
                Change::Put { expires, .. } => *expires = None,
                Change::Expire(_) => return None,
                Change::Delete(_) => {}
            }
        }
        Some(line)
    }
}
