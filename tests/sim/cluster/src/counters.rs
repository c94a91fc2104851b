//! Clients for scripted runs. Each keyspace has one counter, whose sum shows whether a write was lost or done twice.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use fastrand::Rng;
use sterna_core::node::{Input, Keyspace, Layout, RequestId};
use sterna_core::replicate::Settings;
use sterna_core::{
    Consistency, Data, Duration, KeyspaceId, NodeId, Operation, Outcome, ReadWhat, RegionId,
    Request, Write, WriteOp,
};
use sterna_test_support::history::SimResult;

use crate::layout::{KEYSPACE, draw_layout, plain_keyspace};
use crate::simulation::{MILLISECOND, SECOND, Simulation};

/// The strong keyspace, which half of the runs have.
pub(crate) const STRONG: KeyspaceId = KeyspaceId(100);
/// The key of the counters.
pub(crate) const COUNTER: &str = "n";

/// The additions to the one counter of a keyspace.
#[derive(Clone, Copy, Default)]
pub(crate) struct Additions {
    pub(crate) acknowledged: i128,
    pub(crate) unknown: i128,
}

impl Additions {
    fn possible_sums(self) -> RangeInclusive<i128> {
        self.acknowledged..=self.acknowledged + self.unknown
    }
}

/// A cluster without random faults, and what its clients know.
pub(crate) struct Run {
    pub(crate) simulation: Simulation,
    pub(crate) additions: BTreeMap<KeyspaceId, Additions>,
    requests: u64,
}

/// Three regions with so many nodes each. The strong keyspace has a replica on one node of each.
pub(crate) fn draw_cluster(size: u32, rng: &mut Rng) -> Layout {
    let node = |region: u32, number: u32| NodeId(10 * region + number);
    let members = |region| Vec::from_iter((1..=size).map(|number| node(region, number)));
    let groups: BTreeMap<_, _> = (1..=3).map(|it| (RegionId(it), members(it))).collect();

    let mut layout = draw_layout(rng, false);
    layout.partitions = 1;
    layout.nodes.clear();
    for (region, members) in &groups {
        layout.nodes.extend(members.iter().map(|it| (*it, *region)));
    }

    let placed = |groups| Keyspace {
        replicas: BTreeMap::from([(0, groups)]),
        ..plain_keyspace()
    };
    layout.keyspaces = BTreeMap::from([(KEYSPACE, placed(groups))]);
    if rng.bool() {
        let voters = (1..=3).map(|region| node(region, rng.u32(1..=size)));
        let group = BTreeMap::from([(RegionId::ALL, voters.collect())]);
        layout.keyspaces.insert(STRONG, placed(group));
    }
    layout
}

impl Run {
    /// The nodes are about to start.
    pub(crate) fn new(layout: Layout, rng: Rng, is_traced: bool) -> Self {
        let keyspaces = layout.keyspaces.keys();
        let additions = keyspaces.map(|it| (*it, Additions::default())).collect();

        let mut simulation = Simulation::scripted(layout, Settings::default(), rng);
        simulation.is_traced = is_traced;
        Self {
            simulation,
            additions,
            requests: 0,
        }
    }

    /// Waits until all replicas are complete, and each node reads a sum that has all additions.
    pub(crate) fn converge(&mut self) -> SimResult {
        let mut problem = String::new();
        for _ in 0..30 {
            self.wait(2 * SECOND)?;
            match self.find_problem()? {
                Some(found) => problem = found,
                None => return Ok(()),
            }
        }
        Err(problem)
    }

    fn find_problem(&mut self) -> SimResult<Option<String>> {
        let mut sums = BTreeMap::new();
        for node in self.simulation.nodes() {
            let view = self.simulation.view_of(node);
            if view.is_none_or(|it| it.with_leader < it.partitions || it.moving > 0) {
                return Ok(Some(format!("{} lacks replicas", node.0)));
            }

            for (keyspace, additions) in self.additions.clone() {
                let possible = additions.possible_sums();
                let sum = self.read(node, keyspace)?;
                let first = *sums.entry(keyspace).or_insert(sum);
                if sum != first || sum.is_none_or(|it| !possible.contains(&it)) {
                    let problem = format!(
                        "{} reads {sum:?} for {possible:?}, another {first:?}",
                        node.0
                    );
                    return Ok(Some(problem));
                }
            }
        }
        Ok(None)
    }

    pub(crate) fn nodes_of(&self, region: RegionId) -> Vec<NodeId> {
        let mut nodes = self.simulation.nodes();
        nodes.retain(|it| self.simulation.region_of(*it) == region);
        nodes
    }

    /// Adds to each counter at these nodes, until some additions are acknowledged.
    pub(crate) fn add_some(&mut self, nodes: &[NodeId]) -> SimResult {
        let keyspaces = Vec::from_iter(self.additions.keys().copied());
        keyspaces
            .into_iter()
            .try_for_each(|it| self.add_some_to(nodes, it))
    }

    /// The same for the counter of one keyspace.
    pub(crate) fn add_some_to(&mut self, nodes: &[NodeId], keyspace: KeyspaceId) -> SimResult {
        let before = self.additions.entry(keyspace).or_default().acknowledged;
        let wanted = before + self.simulation.rng.i128(1..20);
        let deadline = self.simulation.now + 20 * SECOND;

        while self.add(nodes, keyspace)? < wanted {
            if self.simulation.now > deadline {
                return Err(format!("{nodes:?} accept no writes"));
            }
            self.wait(10 * MILLISECOND)?;
        }
        Ok(())
    }

    /// Adds 1 at one of these nodes. Returns how many additions have been acknowledged.
    pub(crate) fn add(&mut self, nodes: &[NodeId], keyspace: KeyspaceId) -> SimResult<i128> {
        let node = *self.simulation.rng.choice(nodes).ok_or("no node")?;
        let write = Write::new(COUNTER.into(), WriteOp::Add(1));
        let outcome = self.call(node, keyspace, Operation::Write(Box::new(write)))?;

        let additions = self.additions.entry(keyspace).or_default();
        additions.acknowledged += i128::from(matches!(outcome, Some(Outcome::Written(_))));
        additions.unknown += i128::from(matches!(outcome, None | Some(Outcome::Unknown)));
        Ok(additions.acknowledged)
    }

    pub(crate) fn check_read(&mut self, node: NodeId, keyspace: KeyspaceId) -> SimResult {
        let additions = self.additions.get(&keyspace).copied().unwrap_or_default();
        match self.read(node, keyspace)? {
            Some(sum) if sum < additions.acknowledged => Err(format!(
                "{} reads {sum} after {} acknowledged additions",
                node.0, additions.acknowledged
            )),
            _ => Ok(()),
        }
    }

    pub(crate) fn read(&mut self, node: NodeId, keyspace: KeyspaceId) -> SimResult<Option<i128>> {
        let (key, what) = (COUNTER.into(), ReadWhat::Counter);
        let outcome = self.call(node, keyspace, Operation::Read { key, what })?;

        let Some(Outcome::Read(Data::Counter(sum), _)) = outcome else {
            return Ok(None);
        };
        Ok(Some(sum))
    }

    /// Sends a request, and waits for its outcome. `None` if the node is down, or ends before it answers.
    fn call(
        &mut self,
        node: NodeId,
        keyspace: KeyspaceId,
        operation: Operation,
    ) -> SimResult<Option<Outcome>> {
        self.requests += 1;
        let id = RequestId(self.requests);
        let arrived = self.simulation.present(node).time;
        let input = Input::Request {
            id,
            request: Box::new(Request::new(keyspace, operation, Consistency::Regional)),
            arrived,
            deadline: arrived.after(Duration::from_secs(2)),
        };
        self.simulation.input(node, input)?;

        let gives_up_at = self.simulation.now + 3 * SECOND;
        while self.simulation.now < gives_up_at && self.simulation.is_awake(node) {
            self.wait(10 * MILLISECOND)?;

            let mut replies = self.simulation.take_replies().into_iter();
            if let Some((_, outcome)) = replies.find(|(of, _)| *of == id) {
                return Ok(Some(outcome));
            }
        }
        Ok(None)
    }

    pub(crate) fn wait(&mut self, time: u64) -> SimResult {
        self.simulation.run(time)?;
        self.simulation.take_pubsub_events();
        Ok(())
    }
}
