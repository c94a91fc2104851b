//! Access tokens, as they are stored with the topology.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{MergePolicy, Topology};

/// What a token allows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Permission {
    /// Read keys.
    Read,
    /// Write keys, flush databases, and change or drop tables.
    Write,
    /// Write keys and items, and nothing else.
    #[serde(rename = "write-data")]
    WriteData,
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
    /// Restricts the token to this keyspace, and to `other_keyspaces`.
    #[serde(default)]
    pub keyspace: Option<String>,
    /// Further keyspaces of a token with a `keyspace`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_keyspaces: Vec<String>,
    /// Those of its keyspaces that were dropped, and whose names later ones have taken, each with the `generation` that it had. The token
    /// cannot use the later ones. The cluster sets it, since cluster version 12.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dropped_keyspaces: BTreeMap<String, Option<u64>>,
    /// The keyspace of Redis clients that choose none. If unset, they get `keyspace`, or else the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_keyspace: Option<String>,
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

impl AccessToken {
    /// The keyspaces to which the token is restricted. None if it may use all.
    pub fn keyspaces(&self) -> impl Iterator<Item = &str> {
        self.keyspace
            .iter()
            .chain(&self.other_keyspaces)
            .map(String::as_str)
    }

    /// Whether the token may use the keyspace that has this name now.
    pub fn allows(&self, keyspace: &str) -> bool {
        let is_named = self.keyspace.is_none() || self.keyspaces().any(|name| name == keyspace);
        is_named && !self.dropped_keyspaces.contains_key(keyspace)
    }

    /// The name of the keyspace for Redis clients that choose none. It may have been dropped, or be for HTTP only.
    pub fn redis_keyspace<'a>(&'a self, topology: &'a Topology) -> Option<&'a str> {
        let own = self
            .default_keyspace
            .as_deref()
            .or(self.keyspace.as_deref());
        own.or_else(|| Some(&topology.default_keyspace()?.name))
    }

    /// The name of the keyspace for clients of DynamoDB that choose none. A dropped one is not skipped, or they would write to another.
    pub fn tables_keyspace(&self, topology: &Topology) -> Option<&str> {
        let is_other_kind = |name: &str| {
            topology
                .keyspaces
                .iter()
                .any(|it| it.name == name && it.merge != MergePolicy::Tables)
        };
        self.keyspaces()
            .find(|name| !is_other_kind(name))
            .or(self.keyspace.as_deref())
    }

    /// A warning if the token has the name of a Redis keyspace, but clients with that user name get another one.
    pub fn name_warning(&self, name: &str, topology: &Topology) -> Option<String> {
        let namesake = topology.redis_keyspace(name)?;
        let leads_to = self.redis_keyspace(topology)?;
        if leads_to == name || self.keyspaces().any(|it| it == name) {
            return None;
        }

        let (kind, risk) = if namesake.is_strong {
            ("strong keyspace", ", so their locks may not hold")
        } else {
            ("keyspace", "")
        };
        Some(format!(
            "Redis clients with the token and user name `{name}` get keyspace `{leads_to}`, not the {kind} `{name}`{risk}. To reach \
             that, give them a token with `--keyspace {name}`"
        ))
    }

    /// Whether the token leads to the cluster's default keyspace, because it names none.
    pub(crate) fn follows_default(&self) -> bool {
        self.keyspace.is_none() && self.default_keyspace.is_none()
    }
}
