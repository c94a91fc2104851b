//! What `import`, `export`, `watch`, `backup` and `restore` share: the change feed, batched writes, retries, checkpoints and formats.
//!
//! Their memory does not grow with the data, except for expiry times in a live migration, and the elements written to a cache.

pub(crate) mod backoff;
pub(crate) mod checkpoint;
pub(crate) mod eviction_check;
pub(crate) mod feed;
pub(crate) mod format;
pub(crate) mod sender;
#[cfg(test)]
pub(crate) mod tests;
