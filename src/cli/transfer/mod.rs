//! What `import`, `export`, `watch`, `backup` and `restore` share: the change feed, batched writes, retries, checkpoints and formats.
//!
//! Their memory does not grow with the data, except for expiry times in a live migration, and the elements written to a cache.

pub(super) mod backoff;
pub(super) mod checkpoint;
pub(super) mod eviction_check;
pub(super) mod feed;
#[cfg(test)]
mod feed_tests;
pub(super) mod format;
pub(super) mod sender;
pub(super) mod tables;
pub(super) mod temporary;
#[cfg(test)]
pub(super) mod tests;
