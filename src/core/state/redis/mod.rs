//! The rules that make one Redis key of many records. `docs/internals/key-life.md` states them.

pub(super) mod cache;
pub(super) mod candidates;
pub(super) mod change;
pub(super) mod cleared_sums;
pub(super) mod deadlines;
mod expiry;
pub(super) mod fields;
pub(super) mod floors;
pub(super) mod legacy;
pub(super) mod life;
pub(super) mod merging;
#[cfg(test)]
mod tests;
pub(super) mod update;
pub(super) mod view;
