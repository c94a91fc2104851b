//! Commands that copy whole keyspaces to files and back, and print their changes. Their memory does not grow with the data, except for the times of
//! expiry in a live move from Redis, and the parts of collections that are written to a cache.

mod backoff;
mod backup;
mod checkpoint;
mod escapes;
mod export;
mod feed;
mod format;
mod hints;
mod import;
mod json;
mod quote_check;
mod redis;
mod sender;
mod source;
mod table;
#[cfg(test)]
mod tests;
mod watch;
mod wholeness;

pub use backup::{BackupAction, BackupArgs, RestoreArgs};
pub use export::ExportArgs;
pub use import::ImportArgs;
pub use watch::WatchArgs;
