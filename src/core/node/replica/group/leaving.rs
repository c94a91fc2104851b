//! The removal of a replica that its node should no longer have.

use crate::node::cluster::Layout;
use crate::{Duration, PartitionId, Time};

/// How often a replica that should leave asks whether it has been removed.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// The shortest time for which a replica stays after it has left. The news of its removal may be late, and a leader that has added it
/// again must have time to show that.
pub(crate) const DELETE_SOON: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Leaving {
    /// The replica stays.
    #[default]
    No,
    /// The replica is still a member of its group. It last asked at this time.
    Member(Time),
    /// The replica was removed from its group at this time.
    Removed(Time),
    /// The keyspace was dropped or left this region at this time. Nobody can remove the replica from its group.
    Dropped(Time),
    /// Its data is being deleted.
    Deleting,
}

impl Leaving {
    /// Follows the layout. Returns whether the replica has to ask the others if it was removed from its group.
    pub(super) fn follow(&mut self, now: Time, layout: &Layout, partition: PartitionId) -> bool {
        let is_unwanted = || layout.members(partition).is_empty();
        let (next, asks) = match *self {
            Self::Deleting => (Self::Deleting, false),
            _ if layout.is_own(partition) => (Self::No, false),
            _ if layout.stranded.contains_key(&partition) => (Self::Member(now), false),
            Self::Removed(at) => (Self::Removed(at), false),
            Self::Dropped(at) if is_unwanted() => (Self::Dropped(at), false),
            _ if is_unwanted() => (Self::Dropped(now), false),
            Self::Member(asked_at) if now.since(asked_at) < ASK_EVERY => (*self, false),
            // If the keyspace has come back on other nodes, they need this one's data.
            Self::Member(_) | Self::Dropped(_) | Self::No => (Self::Member(now), true),
        };
        *self = next;
        asks
    }

    pub(super) fn on_removed(&mut self, now: Time) {
        if matches!(self, Self::Member(_)) {
            *self = Self::Removed(now);
        }
    }

    /// A leader may add a removed replica again before its node has that layout. The group then relies on its log.
    pub(crate) fn on_leader_heard(&mut self, now: Time) {
        if matches!(self, Self::Removed(_)) {
            *self = Self::Member(now);
        }
    }

    /// Whether the data can be deleted.
    pub(super) fn is_over(&self, now: Time, delete_after: Duration) -> bool {
        matches!(self, Self::Removed(at) | Self::Dropped(at) if now.since(*at) >= delete_after)
    }
}
