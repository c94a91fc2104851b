//! Revoked certificates, as they are stored with the topology.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The limit for the name of an administrator, and for the description of a holder.
pub(crate) const NAME_BYTES_MAX: usize = 255;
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
