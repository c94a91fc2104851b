//! Decides when a purge goes on without a node. Time is an argument, so these rules do no I/O.
//!
//! A wrong decision is harmless, because the result names the node, and another purge follows. But it costs that purge, and a copy of
//! each replica that the node still has. So a purge outlasts a restart of a node.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::{Duration, NodeId};
use sterna_placement::{Keyspace, Topology};

/// A node that is out has been dead for long. This only makes sure that it has not returned, although a question may be lost.
const PATIENCE_IF_OUT: Duration = Duration::from_secs(5);
/// This outlasts a reboot.
const PATIENCE_MAX: Duration = Duration::from_mins(10);

/// How long a purge waits for a node that takes no part. `out_after` is the time after which self-healing gives up on a node.
pub(super) fn patience(is_out: bool, out_after: Option<Duration>) -> Duration {
    if is_out {
        return PATIENCE_IF_OUT;
    }
    out_after.map_or(PATIENCE_MAX, |it| it.min(PATIENCE_MAX))
}

/// Whether a partition of this keyspace may have its only replica on one of the nodes that are `away`.
///
/// Only such a partition can be left out. One with a replica on a living node cannot let go of deleted data without a majority in
/// each region, so that node could not become clean.
pub(super) fn may_be_away(
    keyspace: &Keyspace,
    topology: &Topology,
    away: &BTreeSet<NodeId>,
) -> bool {
    let [region] = keyspace.regions[..] else {
        return false;
    };

    let is_in_region = |node: &NodeId| topology.region_of(*node).is_some_and(|it| it.id == region);
    keyspace.replication_in(region) == 1 && away.iter().any(is_in_region)
}

/// Since when nodes have taken no part. Times count from any fixed moment.
#[derive(Debug, Default)]
pub(super) struct Absences(BTreeMap<NodeId, Duration>);

impl Absences {
    pub(super) fn on_present(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Returns for how long the node has been absent without a break.
    pub(super) fn on_absent(&mut self, node: NodeId, now: Duration) -> Duration {
        let since = *self.0.entry(node).or_insert(now);
        now.saturating_sub(since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_waits_as_long_as_self_healing_but_not_for_days() {
        let [second, minute, week] = [1, 60, 7 * 86_400].map(Duration::from_secs);

        for (is_out, out_after, expected) in [
            (true, Some(week), 5 * second),
            (true, None, 5 * second),
            (false, Some(minute), minute),
            (false, Some(week), 10 * minute),
            (false, None, 10 * minute),
        ] {
            assert_eq!(patience(is_out, out_after), expected);
        }
    }

    #[test]
    fn one_answer_begins_the_wait_anew() {
        let (mut absences, at) = (Absences::default(), Duration::from_secs);
        let [node, other] = ["us-1", "us-2"].map(NodeId::of);

        assert_eq!(absences.on_absent(node, at(3)), at(0));
        absences.on_present(other);
        assert_eq!(absences.on_absent(node, at(8)), at(5));

        absences.on_present(node);
        assert_eq!(absences.on_absent(node, at(9)), at(0));
    }
}
