//! The change records of tables. Their key is the name of the table.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::tables::TableVersion;

use super::{Change, ChangeRecord, ChangeRecordError, Json};

/// What a [`ChangeRecord`] says about one generation of a table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TableChange {
    /// A revision of the table, and its description.
    Define(u32, Json),
    /// The table is dropped, with all its items.
    Drop,
    /// An item in DynamoDB's JSON, or `None` if it is deleted.
    Item(PrimaryKey, Option<Json>),
}

/// The key of an item, as values in DynamoDB's JSON. It has no names, because a region may get an item before its table's definition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PrimaryKey {
    /// The partition key.
    pub partition: Json,
    /// The sort key, if the table has one.
    pub sort: Option<Json>,
}

impl ChangeRecord {
    /// A record about a table.
    pub fn of_table(name: &[u8], generation: u64, change: TableChange) -> Self {
        Self {
            key: Bytes::copy_from_slice(name),
            database: 0,
            change: Change::Table(generation, change),
        }
    }
}

/// The newest version of each table in a sequence of records. The last record does not show it, because one partition may report a
/// version after another has reported a later one.
#[derive(Debug, Default)]
pub struct NewestTables(BTreeMap<Bytes, NewestTable>);

/// A table in [`NewestTables`].
#[derive(Debug)]
pub struct NewestTable {
    /// The version. Its revision is 0 if only items of that generation are known.
    pub version: TableVersion,
    /// The number of the first record with that version.
    pub number: u64,
    /// The description, unless the table is dropped or only its items are known.
    pub description: Option<Json>,
    oldest_generation: u64,
}

impl NewestTables {
    /// Notes the record with this number. Returns whether it has a later version of its table than all before it.
    pub fn add(&mut self, number: u64, record: &ChangeRecord) -> bool {
        let Change::Table(generation, ref change) = record.change else {
            return false;
        };
        let (revision, description) = match change {
            TableChange::Item(..) => (0, None),
            TableChange::Define(revision, description) => (*revision, Some(description)),
            TableChange::Drop => (TableVersion::DROPPED, None),
        };
        let version = TableVersion {
            generation,
            revision,
        };
        let mut oldest_generation = generation;
        if let Some(known) = self.0.get_mut(&record.key) {
            oldest_generation = known.oldest_generation.min(generation);
            known.oldest_generation = oldest_generation;
            if known.version >= version {
                return false;
            }
        }
        let description = description.cloned();
        self.0.insert(
            record.key.clone(),
            NewestTable {
                version,
                number,
                description,
                oldest_generation,
            },
        );
        true
    }

    /// Checks that the records of a name make one table.
    ///
    /// # Errors
    /// Only some have a generation, or the newest of several generations lacks its definition.
    pub fn check(&self, name: &[u8]) -> Result<(), ChangeRecordError> {
        match self
            .0
            .get(name)
            .filter(|it| it.oldest_generation < it.version.generation)
        {
            Some(table) if table.oldest_generation == 0 => {
                Err(ChangeRecordError::MissingGeneration)
            }
            Some(_) if self.lacks_definition(name) => Err(ChangeRecordError::MissingDefinition),
            Some(_) | None => Ok(()),
        }
    }

    /// Whether a copy does not need the record with this number: a drop, an item of a dropped table, or any definition but the newest.
    pub fn is_obsolete(&self, number: u64, record: &ChangeRecord) -> bool {
        let (Change::Table(generation, change), Some(newest)) =
            (&record.change, self.0.get(&record.key))
        else {
            return false;
        };
        match change {
            TableChange::Item(..) => newest.version.has_dropped(*generation),
            TableChange::Define(..) => number != newest.number,
            TableChange::Drop => true,
        }
    }

    /// Whether there were items of a table's newest generation, but no definition.
    pub fn lacks_definition(&self, name: &[u8]) -> bool {
        self.0
            .get(name)
            .is_some_and(|table| table.version.revision == 0)
    }

    /// The tables by name, including dropped ones.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &NewestTable)> {
        self.0.iter()
    }
}
