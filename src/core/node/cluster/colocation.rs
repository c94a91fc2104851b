//! Colocates the leaders of a region on one node, the *host*, while clients make many small writes, here or in other regions. They
//! then share one group commit (`services/group_commit.rs`), and so their packets and syncs.
//!
//! The host alone decides. Only its invitations keep the leaders from returning to the nodes that the layout names.

use super::layout::{Layout, METADATA};
use crate::{Duration, KeyspaceKind, NodeId, PartitionId, Time};

/// The default for [`NodeConfig::colocation_entries_min`](crate::node::NodeConfig::colocation_entries_min).
pub const COLOCATION_ENTRIES_MIN: u64 = 500;
/// How often a node must get [`Input::Utilisation`](crate::node::Input::Utilisation).
pub const UTILISATION_EVERY: Duration = Duration::from_secs(1);

/// Up to this utilisation in percent, a node has time for more leaders.
const SPARE_PERCENT_MAX: u8 = 60;
/// From this utilisation on, the leaders spread again.
const BUSY_PERCENT_MIN: u8 = 85;
/// The host begins after so many readings in a row with many writes and time to spare. Fewer may be the start of an overload.
const READINGS_MIN: u8 = 3;
/// The leaders stay for this long after the writes, so that bursts do not move them back and forth.
const LINGER: Duration = Duration::from_mins(5);
/// A host that got busy pauses, since the same load would make it busy again. The pause doubles each time.
const BACKOFF_MIN: Duration = Duration::from_mins(10);
const BACKOFF_MAX: Duration = Duration::from_hours(24);
/// The host repeats its invitation within this time.
const INVITATION_LIFE: Duration = Duration::from_secs(1);

/// Why the leaders of a region move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ColocationChange {
    /// Clients make many small writes, so the host takes the leaders.
    Began,
    /// These writes have ended.
    Idle,
    /// The host has no time to spare, and does not try again for this long.
    Busy(Duration),
}

#[derive(Debug, Default)]
pub(crate) struct Colocation {
    /// The log entries that this node has proposed for movable partitions since the last reading, and the changes that it has merged.
    entries: u64,
    /// How many readings in a row have favoured a beginning.
    streak: u8,
    /// Whether this node was inviting after the last reading.
    was_inviting: bool,
    /// Until when this node invites, if it ever has.
    hosts_until: Option<Time>,
    backoff: Duration,
    backoff_until: Time,
    /// The last invitation of another node, and when it came.
    invitation: Option<(NodeId, Time)>,
}

impl Colocation {
    pub(crate) fn on_proposed(&mut self, partition: PartitionId, layout: &Layout) {
        self.entries += u64::from(is_movable(partition, layout));
    }

    /// Changes count rather than their entries, which the [beat](crate::node::services::Beat) makes rare however busy the regions are.
    pub(crate) fn on_merged(&mut self, partition: PartitionId, changes: u64, layout: &Layout) {
        if is_movable(partition, layout) {
            self.entries = self.entries.saturating_add(changes);
        }
    }

    pub(crate) fn on_invitation(&mut self, now: Time, host: NodeId) {
        self.invitation = Some((host, now));
    }

    /// Decides whether this node invites.
    pub(crate) fn on_utilisation(
        &mut self,
        now: Time,
        percent: u8,
        entries_min: u64,
        layout: &Layout,
    ) -> Option<ColocationChange> {
        let has_many_writes = std::mem::take(&mut self.entries) >= entries_min;
        self.streak = if has_many_writes && percent <= SPARE_PERCENT_MAX {
            self.streak.saturating_add(1)
        } else {
            0
        };

        let is_inviting = self.is_inviting(now);
        if is_inviting && percent >= BUSY_PERCENT_MIN {
            self.hosts_until = Some(now);
            self.backoff = (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX);
            self.backoff_until = now.after(self.backoff);
            self.was_inviting = false;
            return Some(ColocationChange::Busy(self.backoff));
        }

        // The lowest id makes the host unique, without an election.
        let is_host = layout.neighbours().min().is_some_and(|it| layout.me < it);
        let may_begin = self.streak >= READINGS_MIN && now >= self.backoff_until;
        if is_host && has_many_writes && (is_inviting || may_begin) {
            self.hosts_until = Some(now.after(LINGER));
        }

        let is_inviting = self.is_inviting(now);
        let was_inviting = std::mem::replace(&mut self.was_inviting, is_inviting);
        match (was_inviting, is_inviting) {
            (false, true) => Some(ColocationChange::Began),
            (true, false) => Some(ColocationChange::Idle),
            _ => None,
        }
    }

    pub(crate) fn is_inviting(&self, now: Time) -> bool {
        self.hosts_until.is_some_and(|until| now < until)
    }

    /// The node that should lead a partition in place of the one that the layout names.
    pub(crate) fn host_of(
        &self,
        partition: PartitionId,
        now: Time,
        layout: &Layout,
    ) -> Option<NodeId> {
        // The host outwaits its last invitation. Otherwise a leadership that it gives back would return at once.
        let keeps_leaders = self
            .hosts_until
            .is_some_and(|until| now < until.after(2 * INVITATION_LIFE));

        let host = match self.invitation {
            _ if keeps_leaders => layout.me,
            Some((host, at)) if now.since(at) < INVITATION_LIFE => host,
            Some(_) | None => return None,
        };
        is_movable(partition, layout).then_some(host)
    }
}

/// Whether the leader of a partition moves to the host.
fn is_movable(partition: PartitionId, layout: &Layout) -> bool {
    // Keyspaces with their own `partitions` promise evenly spread leaders, and only HTTP writes take part in group commit.
    let is_plain = partition.kind() == KeyspaceKind::Http
        && partition.own_place().is_none()
        && partition.keyspace != METADATA
        && !layout.is_strong(partition.keyspace);

    // In a larger region, no node has all partitions.
    is_plain && layout.members(partition).len() == layout.neighbours().count() + 1
}
