//! Decides which keyspaces a node cannot serve, for the health checks of failover clients (`docs/failover.md`).
//!
//! One failed check moves such a client to another region for minutes. So an election must not count, and neither must the loss of
//! some partitions in a region that works.

use std::collections::BTreeMap;
use std::fmt;

use sterna_core::node::{Handicap, Layout, View};
use sterna_core::{Duration, KeyspaceId, NodeId, PartitionId, Time};

/// Why a node cannot serve a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Outage {
    /// Too many nodes with replicas are silent.
    NoMajority,
    /// The nodes are up, but elect no leader, for example because they have lost their disks.
    NoLeader,
    /// The node is not sure that it has the data of its cluster.
    Held,
    /// Only with `--strict-health`, except that `/servingz` always considers [`Handicap::Filling`].
    Handicap(Handicap),
}

impl Outage {
    /// How long it must last before clients are told. They check every five seconds, and should leave a lost region within ten.
    fn grace(self) -> Duration {
        match self {
            Self::NoMajority | Self::Handicap(Handicap::Behind | Handicap::NoSpace) => {
                Duration::from_secs(1)
            }
            // Elections and the start of a node look the same, and take much less.
            Self::NoLeader | Self::Held | Self::Handicap(Handicap::Filling) => {
                Duration::from_secs(5)
            }
        }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self {
            Self::NoMajority => "this node reaches no majority of the keyspace's replicas",
            Self::NoLeader => "the keyspace has no leader, or waits for its data",
            Self::Held => "this node is not sure that it has the data of its cluster",
            Self::Handicap(Handicap::Behind) => "this region was away, and is still far behind",
            Self::Handicap(Handicap::NoSpace) => {
                "this region refuses writes for lack of disk space"
            }
            Self::Handicap(Handicap::Filling) => "this region waits for the data of the others",
        };
        write!(
            f,
            "{cause}: use another node or region, and see `sterna status`"
        )
    }
}

/// Remembers since when each keyspace has been unavailable.
#[derive(Debug, Default)]
pub(super) struct OutageDetector {
    since: BTreeMap<KeyspaceId, Time>,
}

impl OutageDetector {
    /// Takes the present outages, and returns those that have lasted long enough.
    pub(super) fn confirm(
        &mut self,
        now: Time,
        mut outages: BTreeMap<KeyspaceId, Outage>,
    ) -> BTreeMap<KeyspaceId, Outage> {
        self.since
            .retain(|keyspace, _| outages.contains_key(keyspace));
        outages.retain(|keyspace, outage| {
            let since = self.since.entry(*keyspace).or_insert(now);
            now.since(*since) >= outage.grace()
        });
        outages
    }
}

/// The keyspaces that are unavailable at this moment.
pub(super) fn present_outages(
    layout: &Layout,
    view: &View,
    is_strict: bool,
) -> BTreeMap<KeyspaceId, Outage> {
    let outage_of = |id: &KeyspaceId| {
        let handicap = view.handicaps.get(id).copied().filter(|_| is_strict);
        of_keyspace(*id, layout, view).or(handicap.map(Outage::Handicap))
    };

    let keyspaces = layout.keyspaces.keys();
    keyspaces
        .filter_map(|id| Some((*id, outage_of(id)?)))
        .collect()
}

fn of_keyspace(keyspace: KeyspaceId, layout: &Layout, view: &View) -> Option<Outage> {
    let indexes = layout.keyspaces.get(&keyspace)?.replicas.keys();
    let mut outages =
        indexes.map(|&index| of_partition(PartitionId { keyspace, index }, layout, view));

    // A minority of a large region may still have some partitions, but its clients are better off elsewhere.
    if view.is_isolated {
        return outages.flatten().min();
    }

    // All nodes of a region lack the same partitions. If they failed their checks for that, a load balancer would cut off the rest.
    let first = outages.next()??;
    outages.try_fold(first, |worst, outage| Some(worst.min(outage?)))
}

fn of_partition(partition: PartitionId, layout: &Layout, view: &View) -> Option<Outage> {
    let members = layout.members(partition);
    if members.is_empty() {
        return None;
    }
    if view.without_data.contains(&partition) {
        return Some(Outage::NoLeader);
    }
    if has_leader(partition, layout, view) {
        return None;
    }

    let silent = members.iter().filter(|node| view.silent.contains(node));
    if silent.count() * 2 >= members.len() {
        return Some(Outage::NoMajority);
    }

    // The members of the layout are up, because they are substitutes. The data is on a node that is out.
    if view.awaiting_out.contains(&partition) {
        return Some(Outage::NoLeader);
    }

    // A strong partition may have a leader that the replica here does not know.
    let is_leaderless = if layout.is_strong(partition.keyspace) {
        view.strong_without_quorum.contains(&partition.keyspace)
    } else {
        view.out_of_service.contains(&partition) && !view.relayed.contains(&partition)
    };
    is_leaderless.then_some(Outage::NoLeader)
}

/// Whether a leader is known for certain. A node without a replica remembers the last one, even if that has stepped down.
fn has_leader(partition: PartitionId, layout: &Layout, view: &View) -> bool {
    let is_up = |node: &NodeId| !view.silent.contains(node);
    if view.steady_leaders.get(&partition).is_some_and(is_up) {
        return true;
    }

    layout.members(partition).contains(&layout.me)
        && !view.out_of_service.contains(&partition)
        && view.leaders.get(&partition).is_some_and(is_up)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_outage_without_a_break_is_confirmed() {
        let mut detector = OutageDetector::default();
        for (millis, outage, is_confirmed) in [
            (0, Some(Outage::NoMajority), false),
            (800, None, false),
            (1_000, Some(Outage::NoMajority), false),
            (2_000, Some(Outage::NoMajority), true),
            (2_200, None, false),
            (3_000, Some(Outage::NoLeader), false),
            (7_800, Some(Outage::NoLeader), false),
            (8_000, Some(Outage::NoLeader), true),
        ] {
            let now = Time(0).after(Duration::from_millis(millis));
            let present = BTreeMap::from_iter(outage.map(|it| (KeyspaceId(1), it)));
            let confirmed = detector.confirm(now, present);
            assert_eq!(!confirmed.is_empty(), is_confirmed, "at {millis} ms");
        }
    }
}
