//! What a restore must know about all records of a keyspace before it writes the first.

use sterna_wire::change_record::{ChangeRecord, Renewals};

#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) has_lines: bool,
    /// The length of the longest key.
    pub(super) key_bytes: usize,
    /// The length of the longest field name or member.
    pub(super) name_bytes: usize,
    /// The length of the longest value.
    pub(super) value_bytes: usize,
    pub(super) renewals: Renewals,
}

impl Survey {
    pub(super) fn add(&mut self, line: &ChangeRecord) {
        self.has_lines = true;
        self.key_bytes = self.key_bytes.max(line.key.len());
        if let Some(content) = line.content() {
            self.name_bytes = self.name_bytes.max(content.name_bytes());
            self.value_bytes = self.value_bytes.max(content.value_bytes());
        }
        self.renewals.add(line);
    }
}
