//! The feed of a keyspace for tables: definitions and items, as their stored values.
//!
//! A page has the definition of each table that it mentions. The purge of a dropped table is not logged, so the definition that drops
//! it stands for all its items. An item of an unknown generation is sent all the same: no later change would bring it again.

use crate::state::tables::definition;
use crate::store::StoreError;
use crate::tables::{Definition, ItemKey};
use crate::{Read, RecordKey};

use super::Page;

impl<S: Read> Page<'_, S> {
    /// Adds the definition of an item's table. Returns whether to leave the item out. No other record is left out.
    pub(super) fn skips_item(&mut self, key: &RecordKey) -> Result<bool, StoreError> {
        let Some((name, generation, _)) = ItemKey::of_record(key) else {
            return Ok(false);
        };
        if !name.as_bytes().starts_with(&self.prefix) {
            return Ok(true);
        }
        if let Some(version) = self.tables.get(name) {
            return Ok(version.has_dropped(generation));
        }
        let version = definition(self.partition, name, self.store)?.table.version;
        self.tables.insert(name.to_owned(), version);
        if version.revision > 0 {
            self.add_value_change(Definition::key(name))?;
        }
        Ok(version.has_dropped(generation))
    }
}
