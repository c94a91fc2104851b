//! Access tokens, as they are stored with the topology.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// What a token allows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Permission {
    /// Read keys.
    Read,
    /// Write keys.
    Write,
    /// Everything, also the topology and other tokens.
    Admin,
}

/// An access token. Its secret is not stored.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessToken {
    /// The SHA-256 hash of its text, as hex digits.
    pub hash: String,
    /// What it allows.
    pub permissions: BTreeSet<Permission>,
    /// Restricts the token to this keyspace.
    #[serde(default)]
    pub keyspace: Option<String>,
    /// Restricts the token to keys with this prefix.
    #[serde(default)]
    pub prefix: Option<String>,
    /// When it expires, in milliseconds since 1970.
    #[serde(default)]
    pub expires_ms: Option<u64>,
    /// Requests per second at each node.
    #[serde(default)]
    pub requests_per_second: Option<u32>,
    /// Bytes of requests and responses per second at each node.
    #[serde(default)]
    pub bytes_per_second: Option<u32>,
}
