//! What nodes and their clients are told about changed keys. `services/tracking.rs` decides when.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_consensus::Term;

use crate::evaluation::ClientId;
use crate::{KeyspaceId, PartitionId};

/// The most bytes of keys in a message. A larger change invalidates everything.
const KEYS_BYTES_MAX: usize = 1 << 20;

/// A message about changed keys. It shares its lane with responses, so it arrives before the response to its write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TrackingMessage {
    /// The sender's clients cache keys of this keyspace.
    Subscribe(KeyspaceId),
    /// From the leader of a partition to a subscriber.
    Changed(PartitionId, MessageNumber, Changed),
}

/// The sequence number of a message from one leader to one subscriber.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MessageNumber {
    pub(crate) term: Term,
    /// When the subscription began, in microseconds of the leader's clock. A new value shows that changes were missed.
    pub(crate) subscription: u64,
    pub(crate) count: u64,
}

/// What has changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Changed {
    /// These stored keys. The client is named if it alone has changed them, and wants no invalidation (`NOLOOP`).
    Keys(Vec<Bytes>, Option<ClientId>),
    /// Perhaps all keys.
    All,
}

/// What a node must tell its clients that cache keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Invalidation {
    /// Something has changed.
    Changed(Changed),
    /// Changes may have been missed, and more will be. Nothing may be cached.
    Suspended,
    /// Changes may have been missed, but no later ones will be.
    Resumed,
}

impl Changed {
    /// A change of these keys, which may repeat.
    pub(crate) fn of<'a>(keys: impl Iterator<Item = &'a Bytes>, by: Option<ClientId>) -> Self {
        let mut seen = BTreeSet::new();
        let keys: Vec<&Bytes> = keys.filter(|key| seen.insert(*key)).collect();
        if keys.iter().map(|key| key.len() + 1).sum::<usize>() > KEYS_BYTES_MAX {
            return Self::All;
        }
        Self::Keys(keys.into_iter().cloned().collect(), by)
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Keys(keys, _) if keys.is_empty())
    }
}
