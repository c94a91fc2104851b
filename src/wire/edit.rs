//! The body of `POST /v1/keys/{keyspace}`.

use serde::Deserialize;

use crate::Blob;

/// A conditional change of a key.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyEdit {
    /// The key.
    pub key: Blob,
    /// The database of Redis clients.
    #[serde(default)]
    pub database: u8,
    /// The kind of element, or `key` for the whole key.
    pub part: String,
    /// The field, member, position or id.
    #[serde(default)]
    pub name: Blob,
    /// What the element must hold. Empty if it must not exist.
    #[serde(default)]
    pub old: Vec<Blob>,
    /// What it will hold. Empty to remove it.
    #[serde(default)]
    pub new: Vec<Blob>,
    /// A new time to live, or 0 for none. The default keeps the present one.
    pub ttl_s: Option<u32>,
}
