//! Commands that copy whole keyspaces to files and back, and print their changes. Their memory does not grow with the data, except for the times of
//! expiry in a live move from Redis, and the parts of collections that are written to a cache.

pub(crate) mod backoff;
pub(crate) mod checkpoint;
mod escapes;
pub(crate) mod export;
pub(crate) mod feed;
mod format;
mod hints;
pub(crate) mod import;
mod json;
mod quote_check;
pub(crate) mod sender;
mod source;
mod table;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod watch;
pub(crate) mod wholeness;
