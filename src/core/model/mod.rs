//! The lowest layer: ids, clocks, records and how they merge, their encoding, and the interface of the store.

pub(crate) mod addition;
pub(crate) mod archive;
pub(crate) mod capacity;
pub(crate) mod causality;
pub(crate) mod clear;
pub(crate) mod cluster_version;
pub mod codec;
pub mod databases;
pub mod deletion_log;
pub(crate) mod digest;
pub(crate) mod element;
pub mod glob;
pub(crate) mod hlc;
pub(crate) mod ids;
pub(crate) mod limits;
pub(crate) mod provenance;
pub(crate) mod record;
pub(crate) mod score_condition;
pub(crate) mod selection;
pub(crate) mod session;
pub(crate) mod slots;
pub(crate) mod store;
pub mod tables;
pub(crate) mod time;
pub(crate) mod traffic;
pub(crate) mod watermarks;
