//! Writes hashes whose fields expire. Only these need the RDB version of Redis 7.4. Times are in milliseconds since 1970.

use bytes::{BufMut as _, Bytes};

use super::text;
use super::write::{put_length, put_string, seal};

/// Redis accepts no later deadline of a field.
pub const FIELD_DEADLINE_MAX_MS: u64 = (1 << 46) - 1;

/// The encoding of a hash with deadlines.
#[derive(Clone, Copy, Debug)]
pub struct ExpiringHash {
    /// No field expires before this time. It precedes the number of fields, and their deadlines count from it.
    pub earliest: u64,
}

impl ExpiringHash {
    /// The number of the encoding.
    pub const KIND: u8 = 24;
    /// The first bytes of a file that has such a hash.
    pub const FILE_START: &[u8] = b"REDIS0012";
    const VERSION: u16 = 12;

    /// Appends a field.
    pub fn put_field(self, name: &[u8], value: &[u8], deadline: Option<u64>, out: &mut Vec<u8>) {
        let relative = deadline.map_or(0, |at| at.saturating_sub(self.earliest) + 1);
        put_length(relative, out);
        put_string(name, out);
        put_string(value, out);
    }

    /// Builds the reply to `DUMP`, for `count` encoded fields.
    pub fn payload(self, count: u64, fields: &[u8]) -> Bytes {
        let mut out = vec![Self::KIND];
        out.put_u64_le(self.earliest);
        put_length(count, &mut out);
        out.put_slice(fields);
        seal(out, Self::VERSION)
    }
}

/// The command that writes a field with its deadline, or deletes it if that has passed.
pub fn set_expiring_field(key: &Bytes, name: Bytes, value: Bytes, at: u64) -> Vec<Bytes> {
    // Valkey allows later deadlines.
    let at = text(at.min(FIELD_DEADLINE_MAX_MS));
    let mut command = vec!["HSETEX".into(), key.clone(), "PXAT".into(), at];
    command.extend(["FIELDS".into(), text(1), name, value]);
    command
}
