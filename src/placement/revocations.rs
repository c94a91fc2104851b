//! Revoked certificates, as they are stored with the topology.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{ChangeEntry, ChangeError, Revision};

/// Revocations never expire, because a key can be certified again. So many take at most 700 kB of the stored topology.
const REVOCATIONS_MAX: usize = 1_000;
/// The limit for the name of an administrator, and for the description of a holder.
const NAME_BYTES_MAX: usize = 255;
/// The length of a SHA-256 hash.
const KEY_HEX_DIGITS: usize = 64;

/// Which certificates a revocation covers. Its text is `key:HASH` or `name:NAME`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RevocationId {
    /// Those for the public key with this SHA-256 hash, in hex digits. A hash of the whole certificate would not do: its holder can
    /// change the bytes of an ECDSA signature without making it invalid.
    Key(String),
    /// All certificates of the administrator with this name, also those that are made later.
    Name(String),
}

/// Who has revoked a certificate, and when.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revocation {
    /// Whose certificate it is, such as `administrator ada`. Only people read this.
    pub holder: String,
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// The author of the change.
    pub by: String,
}

/// A text is not a [`RevocationId`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidRevocationId {
    /// It has neither of the two forms.
    #[error(
        "the id of a revocation is `key:` and {KEY_HEX_DIGITS} hex digits, or `name:` and the name of an administrator"
    )]
    Form,
    /// No certificate can have the name.
    #[error(
        "the name of an administrator has 1 to {NAME_BYTES_MAX} visible ASCII characters, and no space"
    )]
    Name,
}

impl RevocationId {
    /// The id for all certificates of an administrator.
    ///
    /// # Errors
    /// The name cannot be part of the URI in a certificate.
    pub fn of_name(name: &str) -> Result<Self, InvalidRevocationId> {
        let is_visible = name.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_visible || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(InvalidRevocationId::Name);
        }
        Ok(Self::Name(name.to_owned()))
    }
}

impl FromStr for RevocationId {
    type Err = InvalidRevocationId;

    fn from_str(text: &str) -> Result<Self, InvalidRevocationId> {
        let is_hash = |hash: &str| {
            hash.len() == KEY_HEX_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        match text.split_once(':') {
            Some(("key", hash)) if is_hash(hash) => Ok(Self::Key(hash.to_ascii_lowercase())),
            Some(("name", name)) => Self::of_name(name),
            Some(_) | None => Err(InvalidRevocationId::Form),
        }
    }
}

impl fmt::Display for RevocationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(hash) => write!(f, "key:{hash}"),
            Self::Name(name) => write!(f, "name:{name}"),
        }
    }
}

impl TryFrom<String> for RevocationId {
    type Error = InvalidRevocationId;

    fn try_from(text: String) -> Result<Self, InvalidRevocationId> {
        text.parse()
    }
}

impl From<RevocationId> for String {
    fn from(id: RevocationId) -> Self {
        id.to_string()
    }
}

impl Revision {
    /// The next revision, with a further revocation. If it has that one already, the revision stays as it is.
    ///
    /// # Errors
    /// `holder` cannot be shown, or there are too many revocations.
    pub fn revoke(
        &self,
        id: RevocationId,
        holder: String,
        entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        if self.revocations.contains_key(&id) {
            return Ok(self.clone());
        }
        if holder.len() > NAME_BYTES_MAX || holder.contains(char::is_control) {
            return Err(ChangeError::Impossible(format!(
                "`holder` may have up to {NAME_BYTES_MAX} bytes, and no control characters"
            )));
        }
        if self.revocations.len() >= REVOCATIONS_MAX {
            return Err(ChangeError::Impossible(format!(
                "the cluster has {REVOCATIONS_MAX} revocations, which is the limit: remove those of expired certificates with \
                 `sterna cert unrevoke`"
            )));
        }

        let changes = vec![format!("revoke certificate {id} ({holder})")];
        let revocation = Revocation {
            holder,
            at_ms: entry.at_ms,
            by: entry.by.clone(),
        };

        let mut revision = self.clone();
        revision.epoch += 1;
        revision.revocations.insert(id, revocation);
        Ok(revision.with_entry(ChangeEntry { changes, ..entry }))
    }

    /// The next revision, without a revocation.
    ///
    /// # Errors
    /// There is no such revocation.
    pub fn unrevoke(&self, id: &RevocationId, entry: ChangeEntry) -> Result<Self, ChangeError> {
        let mut revision = self.clone();
        let Some(Revocation { holder, .. }) = revision.revocations.remove(id) else {
            return Err(ChangeError::Impossible(format!(
                "there is no revocation `{id}`: see `sterna cert revoked`"
            )));
        };

        revision.epoch += 1;
        let changes = vec![format!("unrevoke certificate {id} ({holder})")];
        Ok(revision.with_entry(ChangeEntry { changes, ..entry }))
    }

    /// The hashes of the public keys that are revoked.
    pub fn revoked_keys(&self) -> BTreeSet<String> {
        let keys = self.revocations.keys().filter_map(|id| match id {
            RevocationId::Key(hash) => Some(hash.clone()),
            RevocationId::Name(_) => None,
        });
        keys.collect()
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::CLUSTER_VERSION;

    use super::*;
    use crate::tests::{at, change};

    const TEXT: &str = include_str!("../../regions/local.toml");

    fn cluster() -> Revision {
        let first = Revision::first("f", TEXT).unwrap();
        first.with_version(CLUSTER_VERSION)
    }

    fn key(number: usize) -> RevocationId {
        format!("key:{number:064x}").parse().unwrap()
    }

    fn revoke(from: &Revision, id: RevocationId) -> Result<Revision, ChangeError> {
        from.revoke(id, "administrator bo".to_owned(), at(7))
    }

    #[test]
    fn ids_are_read_exactly() {
        let upper = format!("key:{}", "AB".repeat(32));
        assert_eq!(upper.parse(), Ok(RevocationId::Key("ab".repeat(32))));

        let longest = format!("name:{}", "n".repeat(NAME_BYTES_MAX));
        for good in ["name:bo@example.com", "name:a:b", &longest] {
            assert_eq!(good.parse::<RevocationId>().unwrap().to_string(), good);
        }
        for bad in [
            "bo",
            "name:",
            "name:a b",
            "key:12",
            &format!("{longest}n"),
            &format!("key:{}", "g".repeat(64)),
        ] {
            assert!(bad.parse::<RevocationId>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_revocation_is_stored_outlasts_changes_and_can_be_taken_back() {
        let name = RevocationId::of_name("bo").unwrap();
        let revoked = revoke(&revoke(&cluster(), key(1)).unwrap(), name.clone()).unwrap();
        assert_eq!(revoke(&revoked, key(1)).unwrap(), revoked);
        assert_eq!(revoked.revoked_keys(), [format!("{:064x}", 1)].into());

        let json = serde_json::to_string(&revoked).unwrap();
        let stored = r#""name:bo":{"holder":"administrator bo","at_ms":7,"by":"ada"}"#;
        assert!(json.contains(stored), "{json}");
        assert_eq!(Revision::parse(json.as_bytes()).unwrap(), revoked);

        let text = format!("{TEXT}\n[[keyspace]]\nname = \"more\"\nmerge = \"lww\"\n");
        let changed = change(&revoked, &text).unwrap();
        assert_eq!(changed.revocations, revoked.revocations);

        let back = changed.unrevoke(&name, at(9)).unwrap();
        assert_eq!(Vec::from_iter(back.revocations.keys()), [&key(1)]);
        let again = back.unrevoke(&name, at(9)).unwrap_err().to_string();
        assert!(again.contains("no revocation `name:bo`"), "{again}");
    }

    #[test]
    fn revocations_have_limits() {
        let mut revision = revoke(&cluster(), key(0)).unwrap();
        let revocation = revision.revocations[&key(0)].clone();
        let others = (2..REVOCATIONS_MAX).map(|number| (key(number), revocation.clone()));
        revision.revocations.extend(others);

        let full = revoke(&revision, key(1)).unwrap();
        let refused = revoke(&full, key(REVOCATIONS_MAX)).unwrap_err().to_string();
        assert!(refused.contains("the limit"), "{refused}");

        let with_holder = |holder: String| cluster().revoke(key(0), holder, at(1));
        assert!(with_holder("n".repeat(NAME_BYTES_MAX)).is_ok());
        assert!(with_holder("n".repeat(NAME_BYTES_MAX + 1)).is_err());
        assert!(with_holder("two\nlines".to_owned()).is_err());
    }
}
