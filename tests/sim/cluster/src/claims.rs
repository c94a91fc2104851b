//! Checks where nodes would send the clients of Redis Cluster: never in a circle, and in the end to the true leaders.

use std::collections::BTreeMap;

use sterna_core::node::View;
use sterna_core::{KeyspaceKind, NodeId, PartitionId};
use sterna_test_support::history::SimResult;

use crate::layout::partitions;
use crate::simulation::{MILLISECOND, Simulation};

impl Simulation {
    /// Goes from a node to the leaders that it names, and on, as a client does after `MOVED`.
    pub(crate) fn follow_claims(&mut self, start: NodeId) -> SimResult {
        let mut known = BTreeMap::new();
        for partition in self.claimed_partitions() {
            let (mut at, mut path) = (start, Vec::new());
            while let Some(&next) = known
                .entry(at)
                .or_insert_with(|| self.view_of(at).unwrap_or_default().steady_leaders)
                .get(&partition)
            {
                path.push(at);
                if path.contains(&next) {
                    return Err(format!(
                        "clients of {partition} go from {path:?} back to {next:?}"
                    ));
                }
                self.count("followed claims");
                at = next;
            }
        }
        Ok(())
    }

    /// Waits until each node names the partitions that the others of its region lead, and nothing else.
    pub(crate) fn wait_for_true_claims(&mut self) -> SimResult {
        for _ in 0..30 {
            if self.check_claims().is_ok() {
                break;
            }
            self.run(100 * MILLISECOND)?;
        }
        self.check_claims()
    }

    fn check_claims(&self) -> SimResult {
        let nodes = self.nodes().into_iter();
        let views: BTreeMap<NodeId, View> = nodes
            .filter_map(|id| Some((id, self.view_of(id)?)))
            .collect();
        let claimed = self.claimed_partitions();
        for (&id, view) in &views {
            let mut expected = BTreeMap::new();
            let is_near =
                |other: NodeId| other != id && self.region_of(other) == self.region_of(id);
            for (&other, its) in views.iter().filter(|(other, _)| is_near(**other)) {
                let led = claimed
                    .iter()
                    .filter(|one| self.holds(other, **one) && its.leaders.get(one) == Some(&other));
                expected.extend(led.map(|partition| (*partition, other)));
            }
            if view.steady_leaders != expected {
                let named = &view.steady_leaders;
                return Err(format!(
                    "{} names the leaders {named:?}, not {expected:?}",
                    id.0
                ));
            }
        }
        Ok(())
    }

    fn claimed_partitions(&self) -> Vec<PartitionId> {
        let is_claimed = |one: &PartitionId| one.kind() == KeyspaceKind::Redis;
        partitions(&self.layout).filter(is_claimed).collect()
    }

    /// `None` if the node would not answer a client.
    pub(crate) fn view_of(&self, id: NodeId) -> Option<View> {
        let process = self.machines.get(&id)?.process.as_ref()?;
        self.is_awake(id)
            .then(|| process.node.view(self.present(id)))
    }

    fn holds(&self, id: NodeId, partition: PartitionId) -> bool {
        let process = self.machines.get(&id).and_then(|one| one.process.as_ref());
        process.is_some_and(|process| process.node.digests().any(|(own, _)| own == partition))
    }
}
