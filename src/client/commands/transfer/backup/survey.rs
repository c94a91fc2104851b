//! What a restore must know about all lines of a keyspace before it writes the first.

use sterna_wire::Blob;
use sterna_wire::line::{Line, Renewals};

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// Of the longest key, field or member.
    pub(super) key_bytes: usize,
    /// Of the longest value.
    pub(super) value_bytes: usize,
    pub(super) renewals: Renewals,
}

impl Survey {
    /// Takes the next line.
    pub(super) fn add(&mut self, line: &Line) {
        let length = |blob: &Blob| blob.0.len();
        let names = [Some(&line.key), line.field.as_ref(), line.member.as_ref()];
        let names = names.into_iter().flatten().map(length);
        let values = line.siblings.iter().chain(&line.entry).flatten();
        let values = values.chain(&line.value).map(length);
        self.key_bytes = names.fold(self.key_bytes, usize::max);
        self.value_bytes = values.fold(self.value_bytes, usize::max);
        self.renewals.add(line);
    }
}
