//! The revisions that revoke certificates, and take that back.

use std::collections::BTreeSet;

use crate::access::NAME_BYTES_MAX;
use crate::{ChangeEntry, ChangeError, Revision, Revocation, RevocationId};

/// Revocations never expire, because a key can be certified again. So many take at most 700 kB of the stored topology.
const REVOCATIONS_MAX: usize = 1_000;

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

    const TEXT: &str = include_str!("../../../regions/local.toml");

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
