//! The rules that make one Redis key of many records. `docs/internals/key-life.md` states them.

pub(super) mod deadlines;
mod expiry;
pub(super) mod fields;
pub(super) mod legacy;
pub(super) mod merging;
#[cfg(test)]
mod tests;
