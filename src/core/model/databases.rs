//! The 16 databases of a Redis keyspace share a partition. Keys of all but the first are stored with a prefix.

use bytes::Bytes;

/// Keys in databases other than 0 begin with this and the number of the database.
const MARK: &[u8] = b"\0db";
/// The number of databases.
pub const DATABASES: u8 = 16;
/// The stored key of `notify-keyspace-events`. It is in database 255, which no client can select.
pub const NOTIFY_SETTING: Bytes = Bytes::from_static(b"\0db\xffnotify");
/// Marks the entry of a hash field in the index of deadlines. No stored key begins with this.
pub(crate) const FIELD_ENTRY: &[u8] = b"\0db\xfe";

/// The stored form of a key in a database.
pub fn stored_key(database: u8, key: &Bytes) -> Bytes {
    if database == 0 && !key.starts_with(MARK) {
        return key.clone();
    }
    [MARK, &[database], key].concat().into()
}

/// The number of the database, and the key in it, from a stored key.
pub fn client_key(stored: &Bytes) -> (u8, Bytes) {
    match stored.strip_prefix(MARK) {
        Some([database, ..]) => (*database, stored.slice(MARK.len() + 1..)),
        Some(_) | None => (0, stored.clone()),
    }
}

/// Whether a stored key is one of Sterna's own, such as [`NOTIFY_SETTING`]. Clients cannot list or delete these.
pub fn is_internal(stored: &Bytes) -> bool {
    client_key(stored).0 >= DATABASES
}
