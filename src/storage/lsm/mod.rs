//! All that Sterna does below the documented interface of fjall: it flushes, compacts and reads the engine's trees itself.
//!
//! Nobody takes a snapshot of fjall, which would keep all later memtables and tables, too. A [`View`] owns what it reads. So flushes and
//! compactions keep only the newest version of each row.
//!
//! This relies on the source of fjall 3.1.13 and lsm-tree 3.1.10. `docs/internals/storage-engine.md` says what to check before an upgrade.

mod manifest;
mod settings;
mod strategy;
mod tree;
mod view;

pub(super) use manifest::has_intact_manifest;
pub(super) use settings::{has_partitioned_indexes, partition_indexes};
pub(super) use strategy::Compaction;
pub(super) use tree::{MEMTABLE_ROW_BYTES, Tree};
pub(super) use view::View;
