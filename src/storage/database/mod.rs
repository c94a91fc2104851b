//! The rows of all state machines: the fjall database, the write buffers on top of it, and the caches.
//!
//! A writer collects changes in a [`StagedStore`], and commits them to the [`SnapshotPublisher`]. Everybody reads a [`Snapshot`] from there.
//! A checkpoint commits a write buffer to the [`Engine`]. [`Pins`] limits the snapshots that outlive a query.

mod buffer;
mod engine;
mod engine_snapshot;
mod gaps;
pub(crate) mod journal;
mod name_filter;
mod name_map;
mod pins;
mod row_cache;
mod short_read;
mod snapshot;
mod staged;
mod table_reads;

pub(crate) use buffer::Change;
pub(crate) use engine::{Engine, Tables, marker};
pub(crate) use engine_snapshot::EngineSnapshot;
pub(crate) use pins::Pins;
pub(crate) use short_read::{Caching, InMemory};
pub(crate) use snapshot::{Snapshot, SnapshotPublisher};
pub(crate) use staged::{Batch, OrderedName, StagedStore};
pub(crate) use table_reads::TableReads;

#[cfg(test)]
pub(crate) use engine::{UNUSED_NAME, tables_directory};
#[cfg(test)]
pub(crate) use staged::CHANGES_PER_STEP;
