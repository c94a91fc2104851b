//! `sterna backup DIR`: reads the change feeds of a cluster, and saves them once (`create.rs`) or continuously (`follow.rs`).

mod confined;
pub(crate) mod create;
mod data_file;
pub(crate) mod follow;
mod last_writes;
mod loss;
mod not_begun;
mod recorder;
mod report;
mod writer;
