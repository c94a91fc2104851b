//! The data directory and its small files, and what it means when they fail.
//!
//! [`DataDir`] locks the directory. [`Error`] says why the store stops, and [`mark`] tells the next start about damage. [`file`](mod@file) reads and
//! replaces small files. Every call that may wait for the disk is wrapped in [`watched`], so that the node notices one that hangs.

pub(crate) mod damage;
mod disk_calls;
mod error;
pub mod file;
mod lock;
mod permissions;
mod real_path;
pub(crate) mod release;
mod reserve;
pub(crate) mod tail;

pub(crate) use damage::{COMMIT, DataState, mark};
pub use disk_calls::DiskSilence;
pub(crate) use disk_calls::{
    DiskCall, SAMPLE_GAP_MAX, WatchedReads, Work, longest_silence, watched,
};
pub use error::Error;
pub(crate) use error::{engine_error, file_error};
pub(crate) use file::STORE;
pub use file::free_bytes;
pub use lock::DataDir;
pub(crate) use lock::check_database;
pub use real_path::real_path;
pub use reserve::{hold_reserve, reserve_bytes};
pub(crate) use tail::{Tail, TailFile, strip_checksum};

#[cfg(test)]
pub(crate) use damage::read_mark;
