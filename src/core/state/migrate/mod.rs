//! Replays log entries that were written at an earlier cluster version.
//!
//! Another replica may have applied such an entry already, clients have their replies, and other regions have its change numbers. So
//! it must have the same result in every release, and the code of this module never changes what it does. The recorded logs in
//! `tests/fixtures` check that.
//!
//! A partition below [`CLUSTER_VERSION_MIN`](crate::CLUSTER_VERSION_MIN) only replays its log, up to the [`Command::Raise`](super::Command::Raise)
//! that its leader proposes at once. So nothing is written, read or sent by old rules.

mod key_updates;
mod merges;
mod rules;
#[cfg(test)]
mod tests;

pub(super) use merges::{adopt, merge};
pub(super) use rules::Rule;
