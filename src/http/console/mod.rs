//! The console: its page, and the routes by which one node tells about the whole cluster. See `docs/monitoring-api.md`.

pub(super) mod access;
mod cluster;
mod findings;
pub(super) mod history;
pub(super) mod keyspaces;
mod links;
pub(super) mod overview;
pub(super) mod page;
pub(super) mod questions;
pub(super) mod recorder;
mod report;
mod strong;
pub(super) mod survey;
