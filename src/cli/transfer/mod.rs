//! Commands that copy whole keyspaces to files and back, and print their changes. Their memory does not grow with the data, except for the times of
//! expiry in a live move from Redis, and the parts of collections that are written to a cache.

pub(crate) mod backoff;
pub(crate) mod checkpoint;
pub(crate) mod feed;
pub(crate) mod format;
pub(crate) mod sender;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod wholeness;
