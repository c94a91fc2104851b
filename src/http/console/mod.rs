//! The console: its page, and the routes by which one node tells about the whole cluster. See `docs/monitoring-api.md`.

pub(super) mod page;
pub(super) mod questions;
