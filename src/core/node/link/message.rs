//! What the two ends of a link send each other.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{KeyspaceId, RegionId};

use super::cap::Usage;
use super::segment::Segment;

/// A message about the link between two regions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum LinkMessage {
    /// Data. If it has a number, it asks for a receipt.
    Segment(Segment, Option<u64>),
    /// Only asks for a receipt.
    Probe(u64),
    /// The answer to both.
    Receipt(Receipt),
    /// To the nodes of the same region: what the sender uses of the cap for that region.
    Usage(RegionId, Usage),
    /// Measures the round trip of a full link, because it overtakes the segments. It has the sender's time, in microseconds.
    Ping(u64),
    /// The answer, with the same time.
    Pong(u64),
}

/// Says what has arrived, and what should not come now.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Receipt {
    /// The last number that has arrived.
    pub(super) number: u64,
    /// The keyspaces that have enough to merge.
    pub(super) paused: BTreeSet<KeyspaceId>,
}
