//! What a restore must know about all records of a keyspace before it writes the first.

use sterna_wire::change_record::{ChangeRecord, Renewals};

#[derive(Debug, Default)]
pub(super) struct Summary {
    pub(super) has_records: bool,
    /// The length of the longest key.
    pub(super) key_bytes: usize,
    /// The length of the longest field name or member.
    pub(super) name_bytes: usize,
    /// The length of the longest value.
    pub(super) value_bytes: usize,
    pub(super) renewals: Renewals,
}

impl Summary {
    pub(super) fn add(&mut self, record: &ChangeRecord) {
        self.has_records = true;
        self.key_bytes = self.key_bytes.max(record.key.len());
        if let Some(content) = record.content() {
            self.name_bytes = self.name_bytes.max(content.name_bytes());
            self.value_bytes = self.value_bytes.max(content.value_bytes());
        }
        self.renewals.add(record);
    }
}
