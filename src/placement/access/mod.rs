//! Who may use a cluster: access tokens and revoked certificates. A revision stores both.

mod revocation;
mod token;

pub(crate) use revocation::NAME_BYTES_MAX;
pub use revocation::{InvalidRevocationId, Revocation, RevocationId};
pub use token::{AccessToken, Permission};
