//! Which records of a table go to another region together.

use std::collections::BTreeMap;

use crate::model::record::Record;
use crate::model::store::StoreError;
use crate::model::tables::{Definition, FillId, ItemKey};
use crate::state::read::read_record;
use crate::{PartitionId, Read, RecordKey};

/// An item is preceded by the definition of its table if that has a stream, or the receiver's stream could miss it.
#[derive(Debug)]
pub(in crate::state) struct ItemDependencies {
    partition: PartitionId,
    /// For each table so far: its definition and the record of that, if it has a stream and is not added yet.
    definitions: BTreeMap<String, Option<(Definition, Record)>>,
}

impl ItemDependencies {
    pub(in crate::state) fn new(partition: PartitionId) -> Self {
        Self {
            partition,
            definitions: BTreeMap::new(),
        }
    }

    pub(in crate::state) fn of(
        &mut self,
        key: &RecordKey,
        record: Option<&Record>,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<(RecordKey, Record)>, StoreError> {
        let Some((table, generation, _)) = ItemKey::of_record(key) else {
            return Ok(None);
        };
        if !self.definitions.contains_key(table) {
            let name = Definition::key(table);
            let stored = read_record(self.partition.records(), &name, store)?;
            let definition = Definition::with_stream(&name, stored.as_ref());
            self.definitions
                .insert(table.to_owned(), definition.zip(stored));
        }

        // The definition of a restored table would stop the old one while its items are still on their way.
        let is_needed = |(definition, _): &mut (Definition, Record)| {
            let is_restored = FillId::of(table, generation).is_some()
                && matches!(record, Some(Record::Latest(it)) if it.timestamp.micros < definition.created.0);
            definition.table.version.generation == generation && !is_restored
        };

        let unsent = self.definitions.get_mut(table);
        let needed = unsent.and_then(|it| it.take_if(is_needed));
        Ok(needed.map(|(_, stored)| (Definition::key(table), stored)))
    }
}
