//! Access tokens, as they are stored with the topology.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_core::Feature;

use super::{ChangeEntry, ChangeError, Revision, Topology};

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
    /// Restricts the token to this keyspace, and to `other_keyspaces`.
    #[serde(default)]
    pub keyspace: Option<String>,
    /// Further keyspaces of a token with a `keyspace`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_keyspaces: Vec<String>,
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

    /// Whether the token may use a keyspace.
    pub fn allows(&self, keyspace: &str) -> bool {
        self.keyspace.is_none() || self.keyspaces().any(|name| name == keyspace)
    }

    /// The name of the keyspace for Redis clients that choose none. It may have been dropped, or be for HTTP only.
    pub fn redis_keyspace<'a>(&'a self, topology: &'a Topology) -> Option<&'a str> {
        let own = self
            .default_keyspace
            .as_deref()
            .or(self.keyspace.as_deref());
        own.or_else(|| Some(&topology.default_keyspace()?.name))
    }
}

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
            Some(token) => {
                revision
                    .tokens
                    .insert(name.to_owned(), self.checked_token(name, token)?);
                "create"
            }
            None => {
                revision.tokens.remove(name);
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

    /// Checks the keyspaces of a new token, and fixes its default one.
    fn checked_token(
        &self,
        name: &str,
        mut token: AccessToken,
    ) -> Result<AccessToken, ChangeError> {
        let refuse = |why: String| Err(ChangeError::Impossible(why));
        if !token.other_keyspaces.is_empty() {
            self.require(Feature::TokenKeyspaces, "a token with several keyspaces")?;
            if token.keyspace.is_none() {
                return refuse("a token with `other_keyspaces` needs a `keyspace`".to_owned());
            }
        }
        let topology = self.topology()?;
        let is_redis = |keyspace: &&str| topology.redis_keyspace(keyspace).is_some();
        // Clients give the token's name as their user name. If a keyspace has that name, they mean it.
        let same_name = Some(name).filter(|name| is_redis(name) && token.keyspace.is_none());
        let default = match token.default_keyspace.take() {
            Some(given)
                if !is_redis(&given.as_str())
                    || !token.allows(&given)
                    || same_name.is_some_and(|name| name != given) =>
            {
                return refuse(format!(
                    "the token cannot have `{}` as its default keyspace",
                    given.escape_debug()
                ));
            }
            Some(given) => Some(given),
            None => token
                .keyspaces()
                .find(is_redis)
                .or(same_name)
                .map(str::to_owned),
        };
        if let Some(default) = default.as_ref().filter(|_| !token.allows(name)) {
            check_name_conflict(name, default, &topology)?;
        }
        if let Some(default) = default.filter(|it| token.redis_keyspace(&topology) != Some(it)) {
            self.require(
                Feature::TokenKeyspaces,
                &format!("a token that leads to `{default}` without `--keyspace {default}`"),
            )?;
            token.default_keyspace = Some(default);
        }
        Ok(token)
    }

    /// The tokens after a change of the topology. Each keeps its default keyspace, even if that is dropped.
    pub(super) fn tokens_after(
        &self,
        before: &Topology,
        next: &Topology,
    ) -> Result<BTreeMap<String, AccessToken>, ChangeError> {
        let mut tokens = self.tokens.clone();
        for (name, token) in &mut tokens {
            let Some(present) = token.redis_keyspace(before).map(str::to_owned) else {
                continue;
            };
            if token.keyspace.is_none() && before.keyspace_named(name).is_none() {
                check_name_conflict(name, &present, next)?;
            }
            match token.redis_keyspace(next) {
                Some(same) if same == present => {}
                None if !Feature::TokenKeyspaces.is_in(self.cluster_version) => {}
                _ => {
                    self.require(
                        Feature::TokenKeyspaces,
                        &format!(
                            "another default keyspace without moving the token `{name}` there"
                        ),
                    )?;
                    token.default_keyspace = Some(present);
                }
            }
        }
        Ok(tokens)
    }
}

/// Refuses a token that has the name of a strong keyspace and leads to another: clients with that user name would take locks there.
fn check_name_conflict(name: &str, leads_to: &str, topology: &Topology) -> Result<(), ChangeError> {
    if name == leads_to || !topology.redis_keyspace(name).is_some_and(|it| it.is_strong) {
        return Ok(());
    }
    Err(ChangeError::Impossible(format!(
        "the user name `{name}` would mean both a strong keyspace and a token for keyspace `{leads_to}`: give one of them another name"
    )))
}
