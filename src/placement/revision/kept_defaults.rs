//! What a cluster remembers so that an upgrade moves no replica, and clients which rely on a default keep working after it, or with a new
//! token.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sterna_core::Eviction;

use crate::{Keyspace, Topology};

/// Scripts may give each token a new name, so the oldest names must be forgotten.
const NAMES_MAX: usize = 1_000;

/// A part of the [`Revision`](crate::Revision).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct KeptDefaults {
    /// It has no effect here. Stored revisions have it, and the previous release needs it after a roll-back.
    skipped_version_8: bool,
    /// The oldest comes first.
    former_keyspaces: Vec<FormerKeyspace>,
    /// The first ids of the caches that existed at cluster version 8. There, sets ended as a whole, so `whole_sets` is their default.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    whole_sets: BTreeSet<u32>,
    /// The ids of the keyspaces that keep the placement which they had below cluster version 12. Only that version stores it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) uneven: BTreeSet<u32>,
}

/// Where a token for all keyspaces led before it was revoked, or before a file dropped that keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FormerKeyspace {
    token: String,
    keyspace: String,
}

fn is_cache(keyspace: &Keyspace) -> bool {
    keyspace
        .capacity
        .is_some_and(|it| it.eviction != Eviction::Never)
}

impl KeptDefaults {
    /// Makes `whole_sets` the default of the present caches.
    pub(crate) fn keep_whole_sets(&mut self, topology: &Topology) {
        let caches = topology.keyspaces.iter().filter(|it| is_cache(it));
        self.whole_sets = caches.map(|it| it.first_id.0).collect();
    }

    /// Fills in the options that the file leaves open.
    pub(crate) fn apply_to(&self, topology: &mut Topology) {
        let copy = topology.growth.as_mut().map(|(_, copy)| copy);
        for keyspace in topology.keyspaces.iter_mut().chain(copy) {
            if is_cache(keyspace) && self.whole_sets.contains(&keyspace.first_id.0) {
                keyspace.whole_sets.get_or_insert(true);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn former_keyspace(&self, token: &str) -> Option<&str> {
        let found = self.former_keyspaces.iter().find(|it| it.token == token);
        found.map(|it| it.keyspace.as_str())
    }

    pub(crate) fn remember(&mut self, token: &str, keyspace: &str) {
        self.forget(token);
        if self.former_keyspaces.len() >= NAMES_MAX {
            self.former_keyspaces.remove(0);
        }
        self.former_keyspaces.push(FormerKeyspace {
            token: token.to_owned(),
            keyspace: keyspace.to_owned(),
        });
    }

    pub(crate) fn forget(&mut self, token: &str) {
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
