//! The inside of the Sterna server, a geo-replicated key-value store. It has no stable interface: applications use `sterna-client`.
//! Start with `ARCHITECTURE.md`.

pub mod api;
pub mod cli;
pub mod console;
pub mod http;
mod metrics;
pub mod net;
pub mod node;
pub mod redis;
pub mod storage;

pub use sterna_placement as placement;
