//! The commands that inspect and administer a running cluster.

pub(super) mod link;
pub(super) mod node;
mod replication;
pub(super) mod revocation;
pub(super) mod scrub;
mod sides;
pub(super) mod status;
pub(super) mod token;
pub(super) mod unconfirmed;
pub(super) mod upgrade;
pub(super) mod verify;
