//! The revisions that create, replace and revoke access tokens, and what other changes do to tokens.

use std::collections::BTreeMap;

use super::keyspaces::UNDO_MAX_MS;
use crate::{AccessToken, ChangeEntry, ChangeError, KeptDefaults, Revision, Topology};

impl Revision {
    /// The next revision, with a new token, or with the token of this name revoked.
    ///
    /// # Errors
    /// The new token's name is taken, or the token to revoke does not exist.
    pub fn change_token(
        &self,
        name: &str,
        token: Option<AccessToken>,
        entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        let mut revision = self.clone();
        revision.epoch += 1;
        revision.kept_defaults.forget(name);
        let is_known = self.tokens.contains_key(name);
        let what = match token {
            Some(_) if is_known => {
                return Err(ChangeError::Impossible(format!(
                    "there is a token `{name}`: revoke it first, or choose another name"
                )));
            }
            None if !is_known => {
                let why = format!("there is no token `{name}`: see `sterna token list`");
                return Err(ChangeError::Impossible(why));
            }
            Some(token) if !token.dropped_keyspaces.is_empty() => {
                let why = format!(
                    "token `{name}` is for a keyspace that was dropped: create one for present keyspaces"
                );
                return Err(ChangeError::Impossible(why));
            }
            Some(token) => {
                revision
                    .tokens
                    .insert(name.to_owned(), self.checked_token(name, token)?);
                "create"
            }
            None => {
                let topology = self.topology()?;
                if let Some(revoked) = revision.tokens.remove(name)
                    && revoked.keyspace.is_none()
                    && let Some(keyspace) = revoked.redis_keyspace(&topology)
                {
                    revision.kept_defaults.remember(name, keyspace);
                }
                "revoke"
            }
        };
        let changes = vec![format!("{what} token {name}")];
        Ok(revision.with_entry(ChangeEntry { changes, ..entry }))
    }

    /// The next revision, in which a token takes the place of `old`.
    ///
    /// # Errors
    /// `old` is outdated, or the token has other rights but the same secret: open subscriptions would keep the old ones.
    pub fn replace_token(
        &self,
        name: &str,
        [old, mut token]: [AccessToken; 2],
        entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        let refuse = |why: &str| Err(ChangeError::Impossible(format!("token `{name}` {why}")));
        if self.tokens.get(name) != Some(&old) {
            return refuse("was changed or revoked meanwhile: look at it again");
        }

        // A new secret must not open a keyspace that has only taken the name of the token's own.
        let mut dropped = old.dropped_keyspaces.clone();
        dropped.retain(|keyspace, _| token.keyspaces().any(|it| it == keyspace));
        token.dropped_keyspaces = dropped;

        // A new secret alone must not lead clients to another keyspace.
        if token.other_keyspaces != old.other_keyspaces
            || (&token.keyspace, &token.default_keyspace) != (&old.keyspace, &old.default_keyspace)
        {
            token = self.checked_token(name, token)?;
        }
        let with_new_limits = AccessToken {
            expires_ms: token.expires_ms,
            requests_per_second: token.requests_per_second,
            bytes_per_second: token.bytes_per_second,
            ..old
        };
        let changes = if token == with_new_limits {
            vec![format!("change the limits of token {name}")]
        } else if token.hash == with_new_limits.hash {
            return refuse("needs a new secret to get other permissions, keyspaces or keys");
        } else {
            vec![format!("replace token {name}")]
        };
        let mut revision = self.clone();
        revision.epoch += 1;
        revision.tokens.insert(name.to_owned(), token);
        Ok(revision.with_entry(ChangeEntry { changes, ..entry }))
    }

    /// When the token with this name was created or last changed, in milliseconds since 1970. `None` if the history has forgotten that.
    pub fn token_changed_at_ms(&self, name: &str) -> Option<u64> {
        let is_about_token = |change: &String| {
            let verb = change.strip_suffix(name);
            matches!(
                verb,
                Some("create token " | "replace token " | "change the limits of token ")
            )
        };

        let mut entries = self.history.iter();
        let last = entries.rfind(|entry| entry.changes.iter().any(is_about_token))?;
        Some(last.at_ms)
    }

    /// The last change that has taken access away: a revocation, the replacement of a token, or a confinement.
    pub fn last_restriction(&self) -> Option<&ChangeEntry> {
        let restricts = |change: &String| {
            change.starts_with("revoke ")
                || change.starts_with("replace token ")
                || change.contains("confined false -> true")
        };

        let mut entries = self.history.iter();
        entries.rfind(|entry| entry.changes.iter().any(restricts))
    }

    /// Checks the keyspaces of a new token, and fixes its default one.
    fn checked_token(
        &self,
        name: &str,
        mut token: AccessToken,
    ) -> Result<AccessToken, ChangeError> {
        let refuse = |why: String| Err(ChangeError::Impossible(why));
        if !token.other_keyspaces.is_empty() && token.keyspace.is_none() {
            return refuse("a token with `other_keyspaces` needs a `keyspace`".to_owned());
        }
        let topology = self.topology()?;
        let is_redis = |keyspace: &&str| topology.redis_keyspace(keyspace).is_some();
        let given = token.default_keyspace.take();
        let default = match given.as_deref() {
            Some(given) if !is_redis(&given) || !token.allows(given) => {
                let names = topology.keyspaces.iter().map(|it| it.name.as_str());
                let valid = Vec::from_iter(names.filter(|it| is_redis(it) && token.allows(it)));
                let choices = if valid.is_empty() {
                    "there is none".to_owned()
                } else {
                    valid.join(", ")
                };
                return refuse(format!(
                    "the token cannot have `{}` as its default keyspace: choose one for Redis clients that it may use ({choices})",
                    given.escape_debug()
                ));
            }
            Some(given) => Some(given),
            None if token.keyspace.is_some() => token.keyspaces().find(is_redis),
            None if is_redis(&name) => Some(self.keyspace_of_namesake(name)).filter(is_redis),
            None => None,
        };
        let Some(default) = default.map(str::to_owned) else {
            return Ok(token);
        };

        // A choice is stored even if it is the cluster's default, so that the token never follows that elsewhere.
        let is_chosen = given.is_some() && token.keyspace.is_none();
        if is_chosen || token.redis_keyspace(&topology) != Some(&default) {
            token.default_keyspace = Some(default);
        }
        Ok(token)
    }

    /// Where a new token for all keyspaces leads if a Redis keyspace has its name.
    ///
    /// Clients give the token's name as their user name, so they mean that keyspace. But those of a revoked token have their data where
    /// that led.
    fn keyspace_of_namesake<'a>(&'a self, name: &'a str) -> &'a str {
        self.kept_defaults.former_keyspace(name).unwrap_or(name)
    }

    /// The tokens after a change of the topology, and what is remembered about them.
    ///
    /// Each token keeps its keyspace, even if that is dropped. The exception is a file that replaces the default keyspace: tokens that
    /// name no keyspace follow to the next default, and return if the keyspace does so within the time to undo a drop.
    pub(crate) fn tokens_after(
        &self,
        before: &Topology,
        next: &Topology,
        entry: &ChangeEntry,
    ) -> (BTreeMap<String, AccessToken>, KeptDefaults) {
        let mut tokens = self.tokens.clone();
        self.bind_tokens(&mut tokens, next);

        let mut kept = self.kept_defaults.clone();
        let is_new = |keyspace: &&str| {
            before.keyspace_named(keyspace).is_none() && next.redis_keyspace(keyspace).is_some()
        };

        // Revoking a token and then creating a keyspace of its name hands the name over to that keyspace.
        let names = next.keyspaces.iter().map(|it| it.name.as_str());
        for name in names.filter(|it| is_new(it) && !tokens.contains_key(*it)) {
            kept.forget(name);
        }

        for (name, token) in tokens.iter_mut().filter(|(_, it)| it.follows_default()) {
            let mut wanted = before.default_keyspace().map(|it| it.name.as_str());
            if let Some(former) = self.kept_defaults.former_keyspace(name).filter(is_new) {
                kept.forget(name);
                let dropped = self.dropped.get(former);
                if dropped.is_some_and(|it| entry.at_ms.saturating_sub(it.at_ms) <= UNDO_MAX_MS) {
                    wanted = Some(former);
                }
            }
            let Some(wanted) = wanted else {
                continue;
            };

            if !entry.is_by_command() && next.keyspace_named(wanted).is_none() {
                kept.remember(name, wanted);
            } else if next.default_keyspace().is_none_or(|it| it.name != wanted) {
                token.default_keyspace = Some(wanted.to_owned());
            }
        }
        (tokens, kept)
    }
}
