//! Deletes expired keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::state::{Keep, KeyType, KeyUpdate, KeyView, Sweepable, Ttl, expired_keys};
use sterna_core::{Feature, KeyChange};

use super::Db;
use crate::error::{Error, Result};
use crate::object::Need;
use crate::value::Value;

/// The most expired keys that one batch deletes.
const KEYS_MAX: usize = 1_000;
/// After it has read so many records, a batch deletes no further keys.
const RECORDS_FULL: usize = 10_000;

impl Db<'_> {
    /// Removes what has expired of some keys, and their expiries. Must be called before any program has changed something.
    pub(crate) fn sweep(&mut self, sweepable: &Sweepable) -> Result<()> {
        let due = expired_keys(self.partition, sweepable, KEYS_MAX, self.source.store)?;
        if due.is_empty() {
            return Ok(());
        }
        // Perhaps these no longer expire.
        let unapplied: BTreeSet<Bytes> = self.cache.unapplied().cloned().collect();
        let mut records = 0;
        for key in due.into_iter().filter(|key| !unapplied.contains(key)) {
            if records + self.cache.records_read() >= RECORDS_FULL {
                break;
            }
            let view = self.source.view(&key)?;
            let key_type = match self.visible_type(&key, &view, &mut records) {
                Err(Error::Deferred) => continue,
                found => found?,
            };
            if view.has_passed() && key_type.is_some() && !Feature::KeyLife.is_in(self.level) {
                // A region with a higher level has written it again, and will sweep it. This one could only delete all of it.
                continue;
            }
            let update = KeyUpdate {
                time: self.source.time,
                keep: key_type.map_or(Keep::Nothing, Keep::Only),
                ttl: Ttl::Swept,
                parts: KeyChange::default(),
            };
            self.cache.forget(&key);
            self.swept.push(update.into_write(key, self.level));
        }
        Ok(())
    }

    /// The type that a stored key shows. Only a large key needs the cache for that. Counts the records that it reads.
    fn visible_type(
        &mut self,
        key: &Bytes,
        view: &KeyView,
        records: &mut usize,
    ) -> Result<Option<KeyType>> {
        let mut budget = self.source.sizes.small;
        let found = view.type_within(&mut budget, self.source.store)?;
        *records += self.source.sizes.small - budget;
        if let Some(key_type) = found {
            return Ok(key_type);
        }
        let object = self.cache.object(key, Need::HEAD, &self.source)?;
        Ok(object.value().map(Value::key_type))
    }
}
