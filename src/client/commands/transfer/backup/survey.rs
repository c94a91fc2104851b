//! What a restore must know about all lines of a keyspace before it writes the first.

use std::collections::BTreeMap;

use sterna_wire::Blob;
use sterna_wire::line::Line;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// Of the longest key, field or member.
    pub(super) key_bytes: usize,
    /// Of the longest value.
    pub(super) value_bytes: usize,
    lines: u64,
    /// For keys of Redis clients with their databases: the number of the last line that only says when the key expires.
    expiries: BTreeMap<(Option<u8>, Blob), u64>,
}

impl Survey {
    /// Takes the next line.
    pub(super) fn add(&mut self, line: Line) {
        let length = |blob: &Blob| blob.0.len();
        let names = [Some(&line.key), line.field.as_ref(), line.member.as_ref()];
        let names = names.into_iter().flatten().map(length);
        let values = line.siblings.iter().chain(&line.entry).flatten();
        let values = values.chain(&line.value).map(length);
        self.key_bytes = names.fold(self.key_bytes, usize::max);
        self.value_bytes = values.fold(self.value_bytes, usize::max);
        self.lines += 1;
        if line.is_expiry() {
            self.expiries.insert((line.database, line.key), self.lines);
        }
    }

    /// Whether a later line replaces the time at which this one expires. Numbers begin with 1.
    pub(super) fn is_expiry_replaced(&self, number: u64, line: &Line) -> bool {
        let last = self.expiries.get(&(line.database, line.key.clone()));
        line.expires.is_some() && last.is_some_and(|last| number < *last)
    }
}
