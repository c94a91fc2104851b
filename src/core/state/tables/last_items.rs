//! Keeps the [last writes](crate::state::feed::last_writes) to a table that is dropped.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::model::deletion_log::Scope;
use crate::model::store::{Store, StoreError};
use crate::model::tables::{Definition, Effect, FillRecord, ItemKey, TableVersion};
use crate::state::feed::last_writes::{Beginning, LastItem, LastValues, Marks};
use crate::state::feed::recent::{BYTES_MAX, RecentChanges};
use crate::{Feature, Read, Record, RecordKey, Timestamp, Wall};

use super::Tables;

/// Whether a write begins to drop a table.
pub(in crate::state) fn drops_table(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| {
        matches!(effect, Effect::Define(it) if it.table.version.revision >= TableVersion::DROPPING)
    })
}

impl Tables<'_> {
    /// Leaves a mark if a new definition drops the one that was `stored`. Call it while the partition still has the items.
    pub(super) fn keep_last_items(
        &mut self,
        stored: &Bytes,
        next: &Definition,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let name = &next.table.name;
        let state = self.data.state();
        if !Feature::FlushVectors.is_in(state.cluster_version)
            || FillRecord::is_reserved(name.as_bytes())
        {
            return Ok(());
        }

        let last = Definition::decode(stored).map_err(|cause| StoreError::Newer {
            what: "the definition of a table".to_owned(),
            cause,
        })?;
        let generation = last.table.version.generation;
        // A restore that replaces the table begins a new generation.
        let is_dropped =
            next.table.version.generation == generation && !next.table.version.is_live();
        if !last.table.version.is_live() || !is_dropped {
            return Ok(());
        }

        let now = Wall(state.closed_timestamp.micros);
        let scope = Scope::Table(name.clone());
        let mut marks = Marks::load(self.partition, store)?;

        let is_item = |key: &RecordKey| {
            ItemKey::of_record(key).is_some_and(|(table, of, _)| table == name && of == generation)
        };
        let recent = RecentChanges::read(self.data, &marks.floor(&scope), is_item, store)?;
        let needs = recent.needs.clone();

        let mut items = BTreeMap::new();
        let mut bytes = 0;
        let since = recent.keep(self.data, now, store, |keys| {
            let mut added = Vec::new();
            for key in keys.into_iter().filter(|key| !items.contains_key(key)) {
                let item = self.last_item(key, store)?;
                bytes += item.key.size() + item.value.as_ref().map_or(0, Bytes::len);
                if bytes > BYTES_MAX {
                    return Ok(false);
                }
                added.push((item.key.clone(), item));
            }

            items.extend(added);
            Ok(true)
        })?;

        // The table may be so new that no backup has its definition.
        let definition = LastItem {
            timestamp: Timestamp::ZERO,
            key: Definition::key(name),
            value: Some(stored.clone()),
        };
        let values = [definition].into_iter().chain(items.into_values());

        let beginning = Beginning {
            scope,
            began_ms: now.0 / 1000,
            generation: Some(generation),
            needs,
            kept: Some((LastValues::Items(values.collect()), since)),
        };
        marks.add(beginning, self.data, store);
        marks.save(self.partition, store);
        Ok(())
    }

    fn last_item(&self, key: RecordKey, store: &impl Read) -> Result<LastItem, StoreError> {
        let (timestamp, value) = match self.data.load(&key, store)? {
            Some(Record::Latest(version)) => (version.timestamp, version.value),
            Some(Record::Expired(expired)) => (expired.of.0, None),
            Some(_) | None => (Timestamp::ZERO, None),
        };
        Ok(LastItem {
            timestamp,
            key,
            value,
        })
    }
}
