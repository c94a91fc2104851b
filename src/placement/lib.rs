//! Internal to the Sterna server, without a stable interface.
//!
//! Parses the topology of a cluster, and computes which nodes have replicas of which partition. `ARCHITECTURE.md` has the layers.

mod access;
mod apply;
mod assignment;
mod file;
pub mod healing;
pub mod membership;
#[cfg(test)]
mod partition_tests;
mod revision;
#[cfg(test)]
mod tests;
pub mod units;

pub use access::{AccessToken, InvalidRevocationId, Permission, Revocation, RevocationId};
pub use apply::{Facts, MetadataChange};
pub use assignment::replicas::Placement;
pub use assignment::strong::RegionLoss;
pub use file::defaults::KeyspaceDefaults;
pub use file::limits::{Acts, LIMITS, Limit};
pub use file::location::{Location, usual_location};
pub use file::new_options::NewOption;
pub use file::topology::{
    ALL_REGIONS, Keyspace, Link, LinkShape, Listen, MergePolicy, NodeDescriptor, Region, Topology,
    TopologyError,
};
pub use file::traffic::{Cap, CapChange};
pub use file::{KeyspaceOptions, migrate};
pub use revision::addresses::keep_addresses;
pub use revision::announcements::Announcements;
pub use revision::growth::StoredGrowth;
pub use revision::handover::Handover;
pub use revision::kept_defaults::KeptDefaults;
pub use revision::keyspaces::{
    KeyspaceChange, first_ids, keep_keyspaces, keyspace_options, with_kept_defaults,
};
pub use revision::layout::{METADATA_KEY, layout};
pub use revision::lost::{ForcedRemoval, LostNodes};
pub use revision::scope::{Outstanding, Scope};
pub use revision::{ChangeEntry, ChangeError, DroppedKeyspace, Revision, StoredError};
