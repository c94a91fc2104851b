//! Reports the type that appears when the last field of a hash expires.
//!
//! Regions may create a key as a hash and as a later type, which the hash then hides. The expiry of a field writes nothing, so no change
//! log tells when that ends. Instead, the cursor remembers when such fields expire, and the index of deadlines finds their keys.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::model::store::{ColumnFamily, StoreError};
use crate::state::index::names_in;
use crate::state::{Deadline, names};
use crate::{Read, RecordKey, Wall};

use super::Page;

/// The most entries of the index that one page checks.
const ENTRIES_MAX: usize = 1_000;
/// The most keys in [`WatchedDeadlines::sent`], which keeps positions short.
const SENT_MAX: usize = 16;

/// A span of the index of deadlines. It covers each of the reader's fields that hides another type.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct WatchedDeadlines {
    from: Wall,
    until: Wall,
    /// The last entry that was checked. Its name is the same in all regions.
    after: Bytes,
    /// The hashes of the last keys that were sent. Each of their other fields would send them again.
    sent: Vec<u128>,
}

impl WatchedDeadlines {
    /// The same span, in which the entries of the first deadline are checked again.
    pub(super) fn without_keys(&self) -> Self {
        Self {
            after: Bytes::new(),
            sent: Vec::new(),
            ..*self
        }
    }
}

impl<S: Read> Page<'_, S> {
    /// Notes that the reader gets a field which hides another type until this time.
    pub(super) fn watch(&mut self, deadline: Wall) {
        let watched = self.cursor.watched.get_or_insert(WatchedDeadlines {
            from: deadline,
            until: deadline,
            after: Bytes::new(),
            sent: Vec::new(),
        });

        watched.sent.clear();
        watched.until = watched.until.max(deadline);
        if deadline <= watched.from {
            watched.from = deadline;
            watched.after.clear();
        }
    }

    /// Adds the keys whose watched fields have expired, and have left another type. Returns whether the page had room for all.
    pub(super) fn add_uncovered(
        &mut self,
        limit: usize,
        bytes_max: usize,
    ) -> Result<bool, StoreError> {
        let now = self.time.now;
        let Some(mut watched) = self.cursor.watched.take_if(|it| it.from <= now) else {
            return Ok(true);
        };

        let due = names::deadlines(self.partition, watched.from, watched.until.min(now));
        let due = due.after(&watched.after);
        let entries = names_in(ColumnFamily::Meta, &due, ENTRIES_MAX, self.store)?;
        let mut has_all = entries.len() < ENTRIES_MAX;

        for entry in entries {
            let Deadline { at, key, field } = Deadline::of_entry(self.partition, &entry);
            let hash = xxh3_128(&key);
            let whole = RecordKey::whole(key);
            let is_sent = watched.sent.contains(&hash) || self.is_covered(&whole);

            if field.is_some() && self.is_wanted(&whole) && !is_sent {
                if self.items.len() >= limit || self.bytes >= bytes_max {
                    has_all = false;
                    break;
                }
                if self.shows_type_after_hash(&whole.key)? {
                    self.add_change(whole)?;
                    watched.sent.insert(0, hash);
                    watched.sent.truncate(SENT_MAX);
                }
            }

            watched.from = at;
            watched.after = entry.into();
        }

        self.cursor.watched = Some(watched).filter(|it| !has_all || now < it.until);
        Ok(has_all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FeedCursor;

    #[test]
    fn a_cursor_without_keys_still_watches_its_deadlines() {
        let watching = |after: &'static str, sent| WatchedDeadlines {
            from: Wall(1),
            until: Wall(2),
            after: after.into(),
            sent,
        };
        let mut cursor = FeedCursor::default();
        cursor.expired = Some("ann".into());
        cursor.watched = Some(watching("ann", vec![7]));

        let found = cursor.without_keys().unwrap();
        assert_eq!(found.expired, None);
        assert_eq!(found.watched, Some(watching("", Vec::new())));

        cursor.defer(RecordKey::whole("ann".into()));
        assert_eq!(cursor.without_keys(), None);
    }
}
