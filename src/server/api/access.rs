//! Who may do what: access tokens, and certificates of administrators.
//!
//! A token has the form `sterna.<name>.<secret>`. Only its hash is stored, with the topology of the cluster.

use std::borrow::Cow;

use bytes::Bytes;
use sterna_core::Wall;
use sterna_core::evaluation::WriteAccess;
use sterna_net::AdminCertificate;
use sterna_placement::{AccessToken, Permission, Revision, RevocationId};
use sterna_wire::hash_token;
use subtle::ConstantTimeEq as _;

use super::error::{Error, ErrorKind};
use super::token_uses::TokenUses;

/// The permission that a request requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Privilege {
    /// No credentials.
    Open,
    /// Any valid token or certificate.
    Authenticated,
    Read,
    Write,
    Admin,
}

/// Who has sent a request.
#[derive(Clone, Debug)]
pub(crate) enum Caller {
    /// Access is not controlled.
    Anybody,
    /// May use only what is open to everybody. The error says why.
    Unauthenticated(Box<Error>),
    /// An administrator with a certificate.
    Admin(Box<Administrator>),
    Token(String, Box<AccessToken>),
}

/// What the certificate of an administrator says.
#[derive(Clone, Debug)]
pub(crate) struct Administrator {
    name: String,
    /// Each of these would revoke the certificate.
    revocable_as: [RevocationId; 2],
}

fn unauthorized(message: impl Into<Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::Unauthorized, message)
}

fn forbidden(message: impl Into<Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::Forbidden, message)
}

impl Caller {
    /// The administrator with this certificate.
    pub(super) fn with_certificate(
        certificate: &AdminCertificate,
        revision: &Revision,
        now: Wall,
    ) -> Result<Self, Error> {
        certificate
            .check(now.0 / 1_000_000)
            .map_err(|error| unauthorized(error.to_string()))?;

        let name = certificate.name().to_owned();
        let revocable_as = [
            RevocationId::Key(certificate.key_hash().to_owned()),
            RevocationId::Name(name.clone()),
        ];
        let is_revoked = |id| revision.revocations.contains_key(id);
        if let Some(id) = revocable_as.iter().find(|id| is_revoked(*id)) {
            return Err(unauthorized(format!(
                "your certificate was revoked, as `{id}`: ask an administrator"
            )));
        }
        Ok(Self::Admin(Box::new(Administrator { name, revocable_as })))
    }

    /// The holder of the token with this text. Notes the use even if the token has expired: that shows who still needs a new one.
    pub(super) fn with_token(
        text: &str,
        revision: &Revision,
        now: Wall,
        uses: &TokenUses,
    ) -> Result<Self, Error> {
        let invalid =
            || unauthorized("the token is unknown, revoked or expired: ask for a new one");
        let name = text.split('.').nth(1).ok_or_else(invalid)?;
        let token = revision.tokens.get(name).ok_or_else(invalid)?;
        let is_same: bool = hash_token(text)
            .as_bytes()
            .ct_eq(token.hash.as_bytes())
            .into();
        if !is_same {
            return Err(invalid());
        }

        let now_ms = now.0 / 1_000;
        uses.note(token, revision, now_ms);
        if token.expires_ms.is_some_and(|at| at <= now_ms) {
            return Err(invalid());
        }
        Ok(Self::Token(name.to_owned(), Box::new(token.clone())))
    }

    /// A caller who has selected a keyspace on a node without access control.
    pub(crate) fn in_keyspace(keyspace: &str) -> Self {
        let token = AccessToken {
            permissions: [Permission::Admin].into(),
            keyspace: Some(keyspace.to_owned()),
            ..AccessToken::default()
        };
        Self::Token(keyspace.to_owned(), Box::new(token))
    }

    /// The holder of a token who has chosen one of its keyspaces for a Redis connection.
    pub(crate) fn choosing(mut self, keyspace: Option<&str>) -> Self {
        if let (Self::Token(_, token), Some(keyspace)) = (&mut self, keyspace) {
            token.default_keyspace = Some(keyspace.to_owned());
        }
        self
    }

    /// The same caller, whose Redis commands go to this keyspace. It must have passed [`Caller::check`] for that.
    pub(crate) fn for_commands_in(self, keyspace: &str) -> Self {
        match (self, Self::in_keyspace(keyspace)) {
            (Self::Anybody, chosen) => chosen,
            // The audit log keeps the administrator's name.
            (Self::Admin(administrator), Self::Token(_, token)) => {
                Self::Token(administrator.name, token)
            }
            (caller, _) => caller.choosing(Some(keyspace)),
        }
    }

    pub(crate) fn token(&self) -> Option<&AccessToken> {
        match self {
            Self::Token(_, token) => Some(token),
            Self::Anybody | Self::Unauthenticated(_) | Self::Admin(_) => None,
        }
    }

    /// The name of the token or the administrator.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Anybody | Self::Unauthenticated(_) => None,
            Self::Admin(administrator) => Some(&administrator.name),
            Self::Token(name, _) => Some(name),
        }
    }

    /// Whether a revocation would lock the caller out.
    pub(crate) fn is_covered_by(&self, id: &RevocationId) -> bool {
        matches!(self, Self::Admin(administrator) if administrator.revocable_as.contains(id))
    }

    /// Checks a request that concerns no single key.
    pub(crate) fn check(&self, privilege: Privilege, keyspace: Option<&str>) -> Result<(), Error> {
        let (name, token) = match self {
            Self::Anybody | Self::Admin(_) => return Ok(()),
            _ if privilege == Privilege::Open => return Ok(()),
            Self::Unauthenticated(why) => return Err(Error::clone(why)),
            Self::Token(name, token) => (name, token),
        };
        let has = |permission| token.permissions.contains(&permission);
        let is_allowed = has(Permission::Admin)
            || match privilege {
                Privilege::Open | Privilege::Authenticated => true,
                Privilege::Read => has(Permission::Read),
                Privilege::Write => has(Permission::Write) || has(Permission::WriteData),
                Privilege::Admin => false,
            };
        if !is_allowed {
            return Err(forbidden(format!("the token `{name}` does not allow this")));
        }
        let Some(wanted) = keyspace.filter(|it| !token.allows(it)) else {
            return Ok(());
        };

        if token.dropped_keyspaces.contains_key(wanted) {
            return Err(forbidden(format!(
                "the token is for an earlier keyspace `{wanted}`, which was dropped: the present one needs a new token"
            )));
        }
        let allowed = Vec::from_iter(token.keyspaces()).join("`, `");
        Err(forbidden(format!("the token is for keyspace `{allowed}`")))
    }

    /// What the caller may change.
    pub(crate) fn write_access(&self) -> WriteAccess {
        let Self::Token(_, token) = self else {
            return WriteAccess::All;
        };

        let has = |permission| token.permissions.contains(&permission);
        if has(Permission::Write) || has(Permission::Admin) {
            WriteAccess::All
        } else if has(Permission::WriteData) {
            WriteAccess::Data
        } else {
            WriteAccess::None
        }
    }

    /// Checks a write that changes more than data, after [`Caller::check`].
    pub(crate) fn check_full_write(&self, purpose: &str) -> Result<(), Error> {
        if self.write_access() == WriteAccess::All {
            return Ok(());
        }
        Err(forbidden(format!(
            "the token needs the permission `write` {purpose}"
        )))
    }

    /// Whether the answer to a write may have stored values, or hashes of them.
    pub(crate) fn may_read(&self) -> bool {
        self.check(Privilege::Read, None).is_ok()
    }

    /// Checks the access to a key, after [`Caller::check`].
    pub(crate) fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        if let Self::Token(_, token) = self
            && let Some(prefix) = &token.prefix
            && !key.starts_with(prefix.as_bytes())
        {
            return Err(forbidden(format!(
                "the token is for keys that begin with `{prefix}`"
            )));
        }
        Ok(())
    }

    /// Narrows `prefix` to the token's prefix if the latter begins with it.
    pub(crate) fn narrow(&self, prefix: Bytes) -> Bytes {
        if let Self::Token(_, token) = self
            && let Some(allowed) = &token.prefix
            && allowed.as_bytes().starts_with(&prefix)
        {
            return allowed.clone().into();
        }
        prefix
    }

    /// The caller's token, if it has a rate limit.
    pub(super) fn limited_token(&self) -> Option<&AccessToken> {
        self.token()
            .filter(|token| token.requests_per_second.is_some() || token.bytes_per_second.is_some())
    }
}
