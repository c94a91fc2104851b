//! The feed of a keyspace for tables: definitions and items, as their stored values.
//!
//! A page has the definition of each table that it mentions. The purge of a dropped table is not logged, so the definition that drops
//! it stands for all its items. An item of an unknown generation is sent all the same: no later change would bring it again.
//!
//! The items of a [fill](FillId) are the exception, because readers would take them for a new table. Its switch brings them all.

use bytes::Bytes;

use crate::model::deletion_log::DELETED_TABLES;
use crate::model::store::StoreError;
use crate::model::tables::{Definition, FillId, FillRecord, ItemKey};
use crate::state::tables::{definition, fill_revision, keys_after};
use crate::{Element, KeyspaceKind, Read, RecordKey};

use super::{ITEM_BYTES, Oversize, Page};

/// A page has room for this many small tables. Larger ones are resent.
const SMALL_TABLES_MAX: usize = 64;

impl<S: Read> Page<'_, S> {
    /// Adds the definition of an item's table. Returns whether to leave the item out. Of other records, only conflicts and those of fills are.
    pub(super) fn skips_item(&mut self, key: &RecordKey) -> Result<bool, StoreError> {
        // A scan reports a switch that is ahead of its items, so that the node does not pass on a part of the table.
        if let Some(fill) = self.switched_fill(key) {
            return Ok(fill_revision(self.partition, fill, FillRecord::Seal, self.store)? > 0);
        }

        let Some((name, generation, _)) = ItemKey::of_record(key) else {
            return self.skips_definition(key);
        };
        if !name.as_bytes().starts_with(&self.prefix) || self.is_hidden(name, generation)? {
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

    /// Adds the switch to the definition of a restored table, because other partitions may still have the table that it replaces.
    fn skips_definition(&mut self, key: &RecordKey) -> Result<bool, StoreError> {
        if self.partition.kind() != KeyspaceKind::Tables {
            return Ok(false);
        }
        // The node turns this log into a list beside the records of the page.
        if key.key == DELETED_TABLES && key.element == Element::Value {
            return Ok(false);
        }
        if FillRecord::is_reserved(&key.key) || matches!(key.element, Element::Conflict(_)) {
            return Ok(true);
        }

        let name = String::from_utf8_lossy(&key.key);
        let version = definition(self.partition, &name, self.store)?.table.version;
        if let Some(fill) = FillId::of(&name, version.generation).filter(|_| version.is_live()) {
            self.add_value_change(Definition::key(&fill.name(FillRecord::Switch)))?;
        }
        Ok(false)
    }

    /// The fill, if this is the record of its switch.
    pub(super) fn switched_fill<'k>(&self, key: &'k RecordKey) -> Option<FillId<'k>> {
        if self.partition.kind() != KeyspaceKind::Tables {
            return None;
        }
        FillRecord::Switch.parse(str::from_utf8(&key.key).ok()?)
    }

    /// Whether the reader's prefix selects a changed record. A switch goes by the name of its table.
    pub(super) fn is_wanted(&self, changed: &RecordKey) -> bool {
        let table = self.switched_fill(changed).map(|it| it.table.as_bytes());
        table.unwrap_or(&changed.key).starts_with(&self.prefix)
    }

    /// Adds the record of a switch and all items of its table, or leaves these to a resend.
    pub(super) fn add_switch(&mut self, fill: FillId<'_>) -> Result<(), StoreError> {
        let switch = Definition::key(&fill.name(FillRecord::Switch));
        self.add_value_change(switch.clone())?;

        let bytes_max = self.change_bytes_max / SMALL_TABLES_MAX;
        if self.add_items(fill, &[], bytes_max)?.is_some() {
            match self.oversize {
                Oversize::Split => self.cursor.defer(switch),
                Oversize::Lost => self.bytes += self.change_bytes_max,
            }
        }
        Ok(())
    }

    /// Adds about `bytes_max` of the items after a position in the primary index. Returns where to continue.
    pub(super) fn add_items(
        &mut self,
        fill: FillId<'_>,
        after: &[u8],
        bytes_max: usize,
    ) -> Result<Option<Bytes>, StoreError> {
        let mut bytes = 0;
        let has_room = |size| {
            bytes += size + ITEM_BYTES;
            bytes < bytes_max
        };
        let (keys, next) = keys_after(self.partition, fill, after, has_room, self.store)?;

        for key in keys {
            // The table may have been dropped since.
            if self.skips_item(&key)? {
                return Ok(None);
            }
            self.add_value_change(key)?;
        }
        Ok(next)
    }

    /// Whether a generation is a fill that has not become the table. A scan may bring its definition and its switch in any order.
    fn is_hidden(&self, name: &str, generation: u64) -> Result<bool, StoreError> {
        let Some(fill) = FillId::of(name, generation) else {
            return Ok(false);
        };
        let present = match self.tables.get(name) {
            Some(version) => *version,
            None => definition(self.partition, name, self.store)?.table.version,
        };
        Ok(present.generation < generation
            && fill_revision(self.partition, fill, FillRecord::Switch, self.store)? == 0)
    }
}
