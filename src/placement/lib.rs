//! Internal to the Sterna server, without a stable interface.
//!
//! Parses the topology of a cluster, and computes which nodes have replicas of which partition.

mod access;
mod addresses;
mod ancestry;
mod announcements;
mod change;
mod check;
mod confinement;
mod defaults;
mod document;
mod even;
mod founders;
mod growth;
mod handover;
pub mod healing;
mod kept_defaults;
mod keyspaces;
mod layout;
mod limits;
mod location;
mod lost;
pub mod membership;
pub mod migrate;
#[cfg(test)]
mod partition_tests;
mod raw;
mod replicas;
mod revision;
mod revocations;
mod scope;
mod score;
mod sizing;
mod strong;
#[cfg(test)]
mod tests;
mod topology;
mod traffic;
pub mod units;

pub use access::{AccessToken, Permission};
pub use addresses::keep_addresses;
pub use announcements::Announcements;
pub use defaults::KeyspaceDefaults;
pub use growth::StoredGrowth;
pub use handover::Handover;
pub use kept_defaults::KeptDefaults;
pub use keyspaces::{
    KeyspaceChange, KeyspaceOptions, first_ids, keep_keyspaces, keyspace_options,
    with_kept_defaults,
};
pub use layout::{METADATA_KEY, layout};
pub use limits::{Acts, LIMITS, Limit};
pub use location::{Location, usual_location};
pub use lost::LostNodes;
pub use replicas::Placement;
pub use revision::{ChangeEntry, ChangeError, DroppedKeyspace, Revision, StoredError};
pub use revocations::{InvalidRevocationId, Revocation, RevocationId};
pub use scope::{Outstanding, Scope};
pub use strong::RegionLoss;
pub use topology::{
    ALL_REGIONS, Keyspace, Link, LinkShape, Listen, MergePolicy, NodeDescriptor, Region, Topology,
    TopologyError,
};
pub use traffic::{Cap, CapChange};
