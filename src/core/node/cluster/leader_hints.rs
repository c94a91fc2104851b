//! Which node of the region leads which Redis partition, so that cluster clients can be sent there. The same for partitions
//! whose leader the layout no longer names.
//!
//! Each leader tells its neighbours again and again. The highest term counts.

use std::collections::BTreeMap;

use sterna_consensus::Term;

use crate::node::timing::{LEADER_HINT_LIFE, STEADY_AFTER};
use crate::{NodeId, PartitionId, Time};

#[derive(Debug)]
struct LeaderHint {
    node: NodeId,
    term: Term,
    first_at: Time,
    last_at: Time,
}

impl LeaderHint {
    fn is_valid(&self, now: Time) -> bool {
        now.since(self.last_at) < LEADER_HINT_LIFE
    }
}

/// The leaderships that the neighbours have announced.
#[derive(Debug, Default)]
pub(crate) struct LeaderHints(BTreeMap<PartitionId, LeaderHint>);

impl LeaderHints {
    /// Records a hint. Returns false if a later leader is known.
    pub(crate) fn add(
        &mut self,
        now: Time,
        node: NodeId,
        partition: PartitionId,
        term: Term,
    ) -> bool {
        let known = self.0.get(&partition).filter(|known| known.is_valid(now));
        if known.is_some_and(|known| known.term > term) {
            return false;
        }
        let same = known.filter(|known| (known.node, known.term) == (node, term));
        let hint = LeaderHint {
            node,
            term,
            first_at: same.map_or(now, |same| same.first_at),
            last_at: now,
        };
        self.0.insert(partition, hint);
        true
    }

    /// Drops expired hints, and those for the partitions that this node leads: they must not count again when it steps down.
    pub(crate) fn forget_ended(&mut self, now: Time, led: &[(PartitionId, Term)]) {
        self.0.retain(|_, hint| hint.is_valid(now));
        for (partition, _) in led {
            self.0.remove(partition);
        }
    }

    /// The node that has just said that it leads a partition.
    pub(crate) fn leader(&self, now: Time, partition: PartitionId) -> Option<NodeId> {
        let hint = self.0.get(&partition).filter(|it| it.is_valid(now))?;
        Some(hint.node)
    }

    /// The leaders to which clients may be sent.
    pub(crate) fn steady(&self, now: Time) -> impl Iterator<Item = (PartitionId, NodeId)> {
        let steady = self.0.iter().filter(move |(_, hint)| {
            hint.is_valid(now) && hint.last_at.since(hint.first_at) >= STEADY_AFTER
        });
        steady.map(|(partition, hint)| (*partition, hint.node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Duration, KeyspaceId};

    const PARTITION: PartitionId = PartitionId {
        keyspace: KeyspaceId(1),
        index: PartitionId::ONLY,
    };

    #[test]
    fn clients_are_sent_only_to_a_leader_that_has_led_for_a_while() {
        let at = |millis| Time(0).after(Duration::from_millis(millis));
        let mut leader_hints = LeaderHints::default();
        let mut hint = |millis, node, term| {
            leader_hints.add(at(millis), NodeId(node), PARTITION, term);
            let steady =
                [millis, millis + 700].map(|millis| leader_hints.steady(at(millis)).next());
            assert_eq!(steady[1], None);
            steady[0].map(|(_, node)| node.0)
        };
        assert_eq!(hint(0, 1, 5), None);
        assert_eq!(hint(600, 1, 5), Some(1));
        assert_eq!(hint(700, 2, 6), None);
        // The former leader has not noticed.
        assert_eq!(hint(800, 1, 5), None);
        assert_eq!(hint(1300, 2, 6), Some(2));
        leader_hints.forget_ended(at(1400), &[(PARTITION, 7)]);
        assert_eq!(leader_hints.steady(at(1400)).next(), None);
    }
}
