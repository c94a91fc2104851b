//! What a server does around its node: it watches the stored topology, observes its neighbours, and changes the topology by a
//! compare-and-set in the home region. See `src/server/node` and `src/server/console/healing`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use sterna_core::node::{Input, Layout, METADATA};
use sterna_core::{
    Condition, Consistency, Data, Duration, Etag, NodeId, Operation, Outcome, ReadWhat, RegionId,
    Request, Write, WriteOp,
};
use sterna_placement::healing::{Census, Observer, Step, Testimony};
use sterna_placement::{ChangeEntry, ChangeError, METADATA_KEY, Revision, Topology};
use sterna_test_support::history::SimResult;

use super::{Call, Cluster, STEPS_PER_ROUND};

/// A revision, with what follows from it.
pub(super) struct Known {
    pub(super) revision: Arc<Revision>,
    pub(super) topology: Topology,
    /// For the first node.
    pub(super) layout: Layout,
}

pub(super) struct Server {
    /// It is on the disk.
    pub(super) known: Rc<Known>,
    observer: Observer,
    /// The version of the node's replica of the topology that was read last.
    read_version: Option<u64>,
}

pub(super) enum Change {
    Heal(u64, Step),
    Finish(u64),
    Apply(String),
    Hold(String, Duration),
    Release(String),
}

impl Known {
    pub(super) fn new(revision: Revision) -> SimResult<Rc<Self>> {
        let topology = revision.topology().map_err(|it| it.to_string())?;
        let first = topology.nodes().next().ok_or("there is no node")?;

        Ok(Rc::new(Self {
            layout: revision.layout(&topology, first.id),
            revision: Arc::new(revision),
            topology,
        }))
    }

    pub(super) fn layout_for(&self, me: NodeId, region: RegionId) -> Layout {
        Layout {
            me,
            region,
            ..self.layout.clone()
        }
    }

    pub(super) fn census<'a>(&'a self, testimonies: &'a BTreeMap<NodeId, Testimony>) -> Census<'a> {
        let listed = testimonies
            .iter()
            .filter(|(it, _)| self.topology.node(**it).is_some());
        Census::new(
            Arc::clone(&self.revision),
            &self.topology,
            &self.layout,
            listed.map(|(node, it)| (*node, it)).collect(),
        )
    }
}

impl Server {
    /// A server that has just started.
    pub(super) fn new(known: &Rc<Known>) -> Self {
        Self {
            known: Rc::clone(known),
            observer: Observer::default(),
            read_version: None,
        }
    }
}

impl Cluster {
    pub(super) fn run_servers(&mut self) -> SimResult {
        let nodes = Vec::from_iter(self.views.keys().copied());
        for &node in &nodes {
            self.observe(node);
            self.watch(node)?;
        }

        if self.steps.is_multiple_of(2 * STEPS_PER_ROUND) {
            for node in nodes {
                self.decide(node)?;
            }
        }
        Ok(())
    }

    pub(super) fn known_by(&self, node: NodeId) -> Rc<Known> {
        let server = self.servers.get(&node);
        Rc::clone(server.map_or(&self.newest, |it| &it.known))
    }

    /// The nodes to which a node has a connection, and the node itself.
    fn connected_to(&self, node: NodeId) -> Vec<NodeId> {
        let region = self.simulation.region_of(node);
        let is_linked = |it: &NodeId| !self.faults.is_cut(region, self.simulation.region_of(*it));
        self.awake().into_iter().filter(is_linked).collect()
    }

    fn observe(&mut self, node: NodeId) {
        let (now, peers) = (self.time(), self.connected_to(node));
        let epochs = peers.iter().map(|it| self.known_by(*it).revision.epoch);
        let latest = epochs.max().unwrap_or(0);
        let regions = Vec::from_iter(peers.iter().map(|it| self.simulation.region_of(*it)));

        let Some((server, view)) = self.servers.get_mut(&node).zip(self.views.get(&node)) else {
            return;
        };
        let known = &server.known;
        server.observer.observe(now, &known.topology, node, view);
        if latest <= known.revision.epoch {
            server.observer.on_regions(regions);
        }
    }

    fn watch(&mut self, node: NodeId) -> SimResult {
        // In a greeting, a neighbour offers a later revision.
        let region = self.simulation.region_of(node);
        let mut neighbours = self.connected_to(node);
        neighbours.retain(|it| self.simulation.region_of(*it) == region);
        let offers = neighbours.into_iter().map(|it| self.known_by(it));
        if let Some(latest) = offers.max_by_key(|it| it.revision.epoch) {
            self.adopt(node, &latest)?;
        }

        let Some((server, view)) = self.servers.get_mut(&node).zip(self.views.get(&node)) else {
            return Ok(());
        };
        let read_before = std::mem::replace(&mut server.read_version, view.metadata_version);
        if read_before.is_some() && read_before == view.metadata_version {
            return Ok(());
        }
        self.call(node, read_request(None), Call::Watch(node))
    }

    pub(super) fn on_watched(&mut self, node: NodeId, outcome: &Outcome) -> SimResult {
        match self.stored(outcome) {
            Some(Some((known, _))) => self.adopt(node, &known),
            Some(None) => Ok(()),
            None => {
                if let Some(server) = self.servers.get_mut(&node) {
                    server.read_version = None;
                }
                Ok(())
            }
        }
    }

    fn adopt(&mut self, node: NodeId, known: &Rc<Known>) -> SimResult {
        self.checks.on_adopted(known)?;
        if known.revision.epoch > self.newest.revision.epoch {
            self.on_newest(known)?;
        }

        let Some(server) = self.servers.get_mut(&node) else {
            return Ok(());
        };
        if known.revision.epoch <= server.known.revision.epoch {
            return Ok(());
        }
        server.known = Rc::clone(known);

        let machine = self.simulation.machine(node)?;
        machine.layout = known.layout_for(node, machine.region);
        let layout = Box::new(machine.layout.clone());
        self.simulation.input(node, Input::Layout(layout))
    }

    /// The testimonies that a node gets, directly or through a third region.
    pub(super) fn survey(&self, asker: NodeId) -> BTreeMap<NodeId, Testimony> {
        let relays = self.connected_to(asker).into_iter();
        let regions = BTreeMap::from_iter(relays.map(|it| (self.simulation.region_of(it), it)));
        let reached = regions.into_values().flat_map(|it| self.connected_to(it));

        let testimony = |node: NodeId| {
            let (server, view) = self.servers.get(&node).zip(self.views.get(&node))?;
            let Known {
                revision, topology, ..
            } = &*server.known;
            Some(Testimony {
                free_bytes: u64::MAX,
                ..server.observer.testimony(revision.epoch, topology, view)
            })
        };
        reached
            .filter_map(|it| Some((it, testimony(it)?)))
            .collect()
    }

    /// The work of the leader of the topology in the home region.
    fn decide(&mut self, node: NodeId) -> SimResult {
        let known = self.known_by(node);
        let mut led = self
            .views
            .get(&node)
            .into_iter()
            .flat_map(|it| it.groups.keys());
        if !led.any(|it| it.keyspace == METADATA)
            || self.simulation.region_of(node) != known.revision.home()
        {
            return Ok(());
        }

        // Some answers come too late.
        let mut testimonies = self.survey(node);
        testimonies.retain(|_, _| self.simulation.rng.u8(..40) > 0);

        let epoch = known.revision.epoch;
        if let Some(step) = known.census(&testimonies).next_step(self.now_ms()) {
            self.check_step(&known, step)?;
            return self.change(node, Change::Heal(epoch, step));
        }

        let answering = self
            .views
            .iter()
            .filter(|(it, _)| testimonies.contains_key(it));
        let reports = answering.map(|(node, view)| (*node, view.settled.clone()));
        let reports = reports.filter(|(_, it)| it.epoch == epoch).collect();
        let outstanding = known.revision.outstanding(&known.layout, &reports);
        let is_settled = outstanding.unsettled.is_empty();
        if is_settled && !known.revision.unfinished.is_empty() {
            return self.change(node, Change::Finish(epoch));
        }
        Ok(())
    }

    pub(super) fn change(&mut self, node: NodeId, change: Change) -> SimResult {
        let home = self.known_by(node).revision.home();
        self.call(node, read_request(Some(home)), Call::Base(node, change))
    }

    pub(super) fn on_base(
        &mut self,
        node: NodeId,
        change: &Change,
        outcome: &Outcome,
    ) -> SimResult {
        let Some(stored) = self.stored(outcome) else {
            return Ok(());
        };
        let (base, etag) = stored.unwrap_or_else(|| (self.known_by(node), None));
        let Ok(mut next) = self.changed(&base.revision, change) else {
            return Ok(());
        };
        if next.epoch == base.revision.epoch || !self.simulation.is_awake(node) {
            return Ok(());
        }

        let disks = self.views.get(&node).map(|it| it.disks.clone());
        next.name_founders(&base.revision, &disks.unwrap_or_default())
            .and_then(|()| next.set_scope(&base.revision, false))
            .map_err(|it| it.to_string())?;

        let op = WriteOp::Put {
            value: self.proposed.len().to_string().into(),
            context: None,
        };
        self.proposed.push(Known::new(next)?);

        let write = Write {
            condition: Some(etag.map_or(Condition::Absent, Condition::Matches)),
            ..Write::new(Bytes::from_static(METADATA_KEY), op)
        };
        let request = Request {
            region: Some(base.revision.home()),
            ..Request::new(
                METADATA,
                Operation::Write(Box::new(write)),
                Consistency::Regional,
            )
        };
        self.call(node, request, Call::Store)
    }

    fn changed(&self, base: &Revision, change: &Change) -> Result<Revision, ChangeError> {
        let entry = ChangeEntry {
            at_ms: self.now_ms(),
            ..ChangeEntry::default()
        };
        match change {
            Change::Heal(epoch, _) | Change::Finish(epoch) if *epoch != base.epoch => {
                Err(ChangeError::Same)
            }
            Change::Heal(_, step) => base.heal(*step, entry.at_ms),
            Change::Finish(_) => Ok(base.finish(entry)?),
            Change::Apply(text) => base.change("topology", text, entry, |_| false),
            Change::Hold(name, time) => base.hold(name, *time, entry),
            Change::Release(name) => base.release(name, entry),
        }
    }

    /// `None` if a read of the topology has failed, and `Some(None)` if none is stored.
    #[expect(clippy::option_option, reason = "as the comment says")]
    fn stored(&self, outcome: &Outcome) -> Option<Option<(Rc<Known>, Option<Etag>)>> {
        let Outcome::Read(Data::Value(value), _) = outcome else {
            return None;
        };

        let index = value.live.first().and_then(|entry| {
            let digits = std::str::from_utf8(&entry.value).ok()?;
            digits.parse::<usize>().ok()
        });
        let known = index.and_then(|it| self.proposed.get(it));
        Some(known.map(|it| (Rc::clone(it), value.etag)))
    }
}

/// Reads the topology in a region, or else from the nearest replica.
fn read_request(region: Option<RegionId>) -> Request {
    let read = Operation::Read {
        key: Bytes::from_static(METADATA_KEY),
        what: ReadWhat::Value,
    };
    let consistency = region.map_or(Consistency::Eventual, |_| Consistency::Regional);
    Request {
        region,
        ..Request::new(METADATA, read, consistency)
    }
}
