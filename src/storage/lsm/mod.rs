//! The LSM tree of each column family: its flushes, its compactions and its reads. All that Sterna does below the documented interface of
//! fjall is here.
//!
//! A [`Tree`] flushes, and a [`View`] reads. A [`Compactor`] does the compactions that are due, and a [`FullCompaction`] frees the space
//! of garbage. A [`TreePurge`] goes on until none of it is left. While there is a [`Backlog`] of compactions, the [`Throttle`] slows the writer.
//! A [`Replacement`] drops and adds whole tables.
//!
//! Nobody takes a snapshot of fjall, which would keep all later memtables and tables, too. A [`View`] owns what it reads. So flushes and
//! compactions keep only the newest version of each row.
//!
//! This relies on the source of fjall 3.1.14 and lsm-tree 3.1.14. `README.md` in this folder says what to check before an upgrade.

mod backlog;
mod compactor;
mod filler;
mod full_compaction;
mod garbage;
mod manifest;
mod pacing;
mod purge;
mod replacement;
mod settings;
mod shape;
mod strategy;
mod throttle;
mod tree;
mod view;

pub(crate) use backlog::Backlog;
pub(crate) use compactor::Compactor;
pub(crate) use full_compaction::{FullCompaction, garbage_bytes};
pub(crate) use garbage::GarbageMeter;
pub(crate) use manifest::has_intact_manifest;
pub(crate) use pacing::{Pace, table_numbers};
pub(crate) use purge::TreePurge;
pub(crate) use replacement::Replacement;
pub(crate) use settings::{has_partitioned_indexes, partition_indexes};
pub(crate) use shape::{LAST_LEVEL, Shape};
pub(crate) use throttle::Throttle;
pub(crate) use tree::{MARKER_NAME, MEMTABLE_ROW_BYTES, Tree};
pub(crate) use view::View;

#[cfg(test)]
pub(crate) use shape::TableShape;
#[cfg(test)]
pub(crate) use strategy::Compaction;
