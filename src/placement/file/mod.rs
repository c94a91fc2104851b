//! The topology file: how it is parsed, checked and edited, and the [`Topology`](crate::Topology) that it describes.

mod check;
mod confinement;
pub(crate) mod defaults;
pub(crate) mod describe;
pub(crate) mod document;
pub(crate) mod limits;
pub(crate) mod location;
pub mod migrate;
pub(crate) mod new_options;
pub(crate) mod raw;
mod sizing;
pub(crate) mod topology;
pub(crate) mod traffic;

/// Options of a keyspace, as in the topology file. `null` removes one, and `"default": true` makes the keyspace the default one.
pub type KeyspaceOptions = serde_json::Map<String, serde_json::Value>;
