//! Which node of the region leads which Redis partition, so that cluster clients can be sent there. Since level 7.
//!
//! Each leader tells its neighbours again and again. The highest term counts.

use std::collections::BTreeMap;

use sterna_consensus::Term;

use crate::node::Node;
use crate::node::event::Output;
use crate::node::message::Message;
use crate::{Duration, Feature, KeyspaceKind, NodeId, PartitionId, Time};

/// A claim ends so long after it was last made.
const VALID_FOR: Duration = Duration::from_millis(700);
/// Clients are sent to a leader that has led for so long. By then its own endpoint knows that, and does not send them back.
const STEADY_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct Claim {
    node: NodeId,
    term: Term,
    first_at: Time,
    last_at: Time,
}

impl Claim {
    fn is_valid(&self, now: Time) -> bool {
        now.since(self.last_at) < VALID_FOR
    }
}

/// What the neighbours have said.
#[derive(Debug, Default)]
pub(super) struct Claims(BTreeMap<PartitionId, Claim>);

impl Claims {
    /// Notes a claim. Returns false if a later leader is known.
    fn add(&mut self, now: Time, node: NodeId, (partition, term): (PartitionId, Term)) -> bool {
        let known = self.0.get(&partition).filter(|known| known.is_valid(now));
        if known.is_some_and(|known| known.term > term) {
            return false;
        }
        let same = known.filter(|known| (known.node, known.term) == (node, term));
        let claim = Claim {
            node,
            term,
            first_at: same.map_or(now, |same| same.first_at),
            last_at: now,
        };
        self.0.insert(partition, claim);
        true
    }

    /// The leaders to which clients may be sent.
    pub(super) fn steady(&self, now: Time) -> impl Iterator<Item = (PartitionId, NodeId)> {
        let steady = self.0.iter().filter(move |(_, claim)| {
            claim.is_valid(now) && claim.last_at.since(claim.first_at) >= STEADY_AFTER
        });
        steady.map(|(partition, claim)| (*partition, claim.node))
    }
}

impl Node {
    /// Tells the neighbours what this node leads.
    pub(super) fn send_claims(&mut self, now: Time) {
        self.claims.0.retain(|_, claim| claim.is_valid(now));
        let layout = &self.context.config.layout;
        let led = self.replicas.iter().filter_map(|(partition, replica)| {
            let raft = replica.raft().filter(|raft| raft.is_leader())?;
            (partition.kind() == KeyspaceKind::Redis).then(|| (*partition, raft.term()))
        });
        let led: Vec<_> = led.collect();
        if Feature::Partitions.is_in(layout.level) && !led.is_empty() {
            let send = |node| Output::Send(node, Message::Leading(led.clone()));
            self.services.outputs.extend(layout.neighbours().map(send));
        }
    }

    pub(super) fn on_claims(&mut self, now: Time, from: NodeId, led: Vec<(PartitionId, Term)>) {
        let layout = &self.context.config.layout;
        for (partition, term) in led {
            if layout.regions(partition).is_some() && self.claims.add(now, from, (partition, term))
            {
                self.leaders.insert((layout.region, partition), from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyspaceId;

    const PARTITION: PartitionId = PartitionId {
        keyspace: KeyspaceId(1),
        index: PartitionId::ONLY,
    };

    #[test]
    fn clients_are_sent_only_to_a_leader_that_has_led_for_a_while() {
        let at = |millis| Time(0).after(Duration::from_millis(millis));
        let mut claims = Claims::default();
        let mut claim = |millis, node, term| {
            claims.add(at(millis), NodeId(node), (PARTITION, term));
            let steady = [millis, millis + 700].map(|millis| claims.steady(at(millis)).next());
            assert_eq!(steady[1], None);
            steady[0].map(|(_, node)| node.0)
        };
        assert_eq!(claim(0, 1, 5), None);
        assert_eq!(claim(600, 1, 5), Some(1));
        assert_eq!(claim(700, 2, 6), None);
        // The former leader has not noticed.
        assert_eq!(claim(800, 1, 5), None);
        assert_eq!(claim(1300, 2, 6), Some(2));
    }
}
