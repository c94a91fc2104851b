//! What a cluster remembers so that clients which rely on a default keep working after an upgrade, or with a new token.

use serde::{Deserialize, Serialize};
use sterna_core::Feature;

use super::Revision;

/// Scripts may give each token a new name, so the oldest names must be forgotten.
const NAMES_MAX: usize = 1_000;

/// A part of the [`Revision`]. It is empty below cluster version 9, because earlier releases reject it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct KeptDefaults {
    /// See [`Revision::has_defaults_of_version_7`].
    skipped_version_8: bool,
    /// The oldest comes first.
    former_keyspaces: Vec<FormerKeyspace>,
}

/// Where a token for all keyspaces led before it was revoked, or before a file dropped that keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FormerKeyspace {
    token: String,
    keyspace: String,
}

impl Revision {
    /// Whether the cluster has never had version 8, and began before it. The release of that version changed two defaults: a new token
    /// leads to the keyspace of its name, and HTTPS clients without a server name get the node's certificate.
    pub fn has_defaults_of_version_7(&self) -> bool {
        self.cluster_version <= 7 || self.kept_defaults.skipped_version_8
    }

    /// What the cluster remembers after an upgrade to `cluster_version`.
    pub(super) fn kept_defaults_at(&self, cluster_version: u16) -> KeptDefaults {
        KeptDefaults {
            skipped_version_8: self.has_defaults_of_version_7()
                && Feature::KeptDefaults.is_in(cluster_version),
            ..self.kept_defaults.clone()
        }
    }
}

impl KeptDefaults {
    /// For a cluster that had a low version only because nodes were absent at its first write.
    pub fn forget_version_7(&mut self) {
        self.skipped_version_8 = false;
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn former_keyspace(&self, token: &str) -> Option<&str> {
        let found = self.former_keyspaces.iter().find(|it| it.token == token);
        found.map(|it| it.keyspace.as_str())
    }

    pub(super) fn remember(&mut self, token: &str, keyspace: &str) {
        self.forget(token);
        if self.former_keyspaces.len() >= NAMES_MAX {
            self.former_keyspaces.remove(0);
        }
        self.former_keyspaces.push(FormerKeyspace {
            token: token.to_owned(),
            keyspace: keyspace.to_owned(),
        });
    }

    pub(super) fn forget(&mut self, token: &str) {
        self.former_keyspaces.retain(|it| it.token != token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_name_is_forgotten() {
        let mut kept = KeptDefaults::default();
        for number in 0..=NAMES_MAX {
            kept.remember(&number.to_string(), "redis");
        }
        assert_eq!(kept.former_keyspace("0"), None);
        assert_eq!(kept.former_keyspace("1"), Some("redis"));
    }

    #[test]
    fn the_stored_form_stays() {
        let json = r#"{"skipped_version_8":true,"former_keyspaces":[{"token":"shop","keyspace":"redis"}]}"#;
        let kept: KeptDefaults = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&kept).unwrap(), json);
    }
}
