//! What a restore must know about all records of a keyspace before it writes the first.

use sterna_command::Result;
use sterna_evaluator::compaction;
use sterna_wire::change_record::{Change, ChangeRecord, NewestTables, TableChange};

use super::marks::Marks;

/// About what a record takes in memory, beside its key, name and value.
const RECORD_BYTES: usize = 128;

#[derive(Default)]
pub(crate) struct Summary {
    pub(crate) records: u64,
    /// How many of them have an erased name.
    pub(crate) erased: u64,
    /// About how much memory all records would take.
    pub(crate) bytes: usize,
    /// The length of the longest key.
    pub(crate) key_bytes: usize,
    /// The length of the longest field name or member.
    pub(crate) name_bytes: usize,
    /// The length of the longest value.
    pub(crate) value_bytes: usize,
    pub(crate) tables: NewestTables,
    marks: Marks,
}

impl Summary {
    pub(crate) fn add(&mut self, record: &ChangeRecord, is_of_full_backup: bool) {
        self.records += 1;
        self.bytes += RECORD_BYTES + record.key.len();
        let is_element = if let Change::Table(_, change) = &record.change {
            self.tables.add(self.records, record);
            matches!(change, TableChange::Item(_, Some(_)))
        } else {
            self.key_bytes = self.key_bytes.max(record.key.len());
            record.content().is_some()
        };
        if let Some(content) = record.content() {
            self.bytes += content.name_bytes() + content.value_bytes();
            self.name_bytes = self.name_bytes.max(content.name_bytes());
            self.value_bytes = self.value_bytes.max(content.value_bytes());
        }
        // The elements of a full backup get no marks, which keeps the index small. One that occurs twice is written twice, in order.
        if is_of_full_backup && is_element {
            return;
        }
        self.marks.insert(compaction::mark(self.records, record));
    }

    /// What to write for the record with this number, counted from 1.
    pub(crate) fn surviving(
        &self,
        number: u64,
        record: ChangeRecord,
    ) -> Result<Option<ChangeRecord>> {
        if self.tables.is_obsolete(number, &record) || self.tables.lacks_definition(&record.key) {
            return Ok(None);
        }
        compaction::surviving(number, record, |subject| self.marks.last(subject))
    }
}
