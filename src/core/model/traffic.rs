//! What an operator has set for the traffic between regions.

use std::collections::BTreeMap;

use crate::{KeyspaceId, RegionId};

/// The caps and priorities that apply to one node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TrafficPolicy {
    /// The most bytes per second, after compression, that all nodes of this region together replicate to another region.
    pub caps: BTreeMap<RegionId, u64>,
    /// The same for the other direction.
    pub inbound_caps: BTreeMap<RegionId, u64>,
    /// The priorities of keyspaces. One that is missing has [`Priority::Normal`].
    pub priorities: BTreeMap<KeyspaceId, Priority>,
}

/// A keyspace's share of a full link. Each level gets four times as much as the one below, so none starves.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Priority {
    /// For imports and archives.
    Low,
    /// The default.
    #[default]
    Normal,
    /// For data that must be current.
    High,
}
