//! Internal to the Sterna server, without a stable interface: the commands that move data in and out.
//!
//! `import`, `export` and `watch` read and write files, and `migrate` does their work for RDB files and running Redis servers. The public
//! modules are what they share with backups: the change feed and batched writes.
//!
//! Their memory does not grow with the data, except for expiry times in a live migration, and the elements written to a cache.

mod checkpoint;
mod confined;
pub mod eviction_check;
mod export;
pub mod feed;
mod format;
mod import;
mod migrate;
mod other_data;
mod page_limit;
pub mod sender;
pub mod tables;
mod temporary;
#[cfg(test)]
mod tests;
mod watch;

pub use export::ExportArgs;
pub use import::ImportArgs;
pub use watch::WatchArgs;
