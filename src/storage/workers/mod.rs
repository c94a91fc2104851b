//! The running store. [`Store`] is its only interface: it starts the workers, and passes the requests of the event loop to their queues.
//!
//! Each kind of background work has a file here, with a type that implements [`Worker`](crate::threads::Worker). The workers share a
//! [`StoreState`](state::StoreState), and report to the node through its events. `README.md` in this folder says how to add one.

mod checkpoint;
mod cold_tasks;
mod copies;
mod evaluate;
mod ingester;
mod log_thread;
mod maintenance;
mod prefetch;
mod prefetch_pool;
mod purge;
mod purge_order;
mod reader;
mod reclaim;
mod scrub;
mod stagers;
mod state;
mod store;
mod wiper;
mod writer;

pub use state::ScrubStats;
pub use store::{Store, StoreStats};

#[cfg(test)]
pub(crate) use maintenance::unlisted_table_bytes;
