//! Commands that copy whole keyspaces to files and back, and print their changes. Their memory does not grow with the data, except for the times of
//! expiry in a live move from Redis, and the parts of collections that are written to a cache.

mod backoff;
pub(crate) mod backup;
mod checkpoint;
mod escapes;
pub(crate) mod export;
mod feed;
mod format;
mod hints;
pub(crate) mod import;
mod json;
mod quote_check;
mod redis;
mod sender;
mod source;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod watch;
mod wholeness;
