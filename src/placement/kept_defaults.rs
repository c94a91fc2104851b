//! What a cluster remembers so that clients which rely on a default keep working after an upgrade, or with a new token.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sterna_core::{Eviction, Feature};

use super::{Keyspace, Revision, Topology};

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
    /// The first ids of the caches that existed at cluster version 8. There, sets ended as a whole, so `whole_sets` is their default.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    whole_sets: BTreeSet<u32>,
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
        let mut kept = self.kept_defaults.clone();
        if !Feature::KeptDefaults.is_in(cluster_version) {
            return kept;
        }

        kept.skipped_version_8 = self.has_defaults_of_version_7();
        // Each revision was parsed when it was made or read.
        if self.cluster_version == 8
            && let Ok(topology) = self.topology()
        {
            let caches = topology.keyspaces.iter().filter(|it| is_cache(it));
            kept.whole_sets = caches.map(|it| it.first_id.0).collect();
        }
        kept
    }
}

fn is_cache(keyspace: &Keyspace) -> bool {
    keyspace
        .capacity
        .is_some_and(|it| it.eviction != Eviction::Never)
}

impl KeptDefaults {
    /// For a cluster that had a low version only because nodes were absent at its first write.
    pub fn forget_earlier_versions(&mut self) {
        self.skipped_version_8 = false;
        self.whole_sets.clear();
    }

    /// Fills in the options that the file leaves open.
    pub(super) fn apply_to(&self, topology: &mut Topology) {
        let copy = topology.growth.as_mut().map(|(_, copy)| copy);
        for keyspace in topology.keyspaces.iter_mut().chain(copy) {
            if is_cache(keyspace) && self.whole_sets.contains(&keyspace.first_id.0) {
                keyspace.whole_sets.get_or_insert(true);
            }
        }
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
        let json = r#"{"skipped_version_8":true,"former_keyspaces":[{"token":"shop","keyspace":"redis"}],"whole_sets":[7]}"#;
        let kept: KeptDefaults = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&kept).unwrap(), json);
    }
}
