//! Topology files. All clusters take their nodes from the same twelve machines, and name them by their numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use fastrand::Rng;
use sterna_core::{CLUSTER_VERSION_MIN, NodeId, RegionId};
use sterna_placement::membership::Member;
use sterna_placement::{Keyspace, Revision, Topology};

use super::Checked;

const REGIONS: [&str; 4] = ["us", "eu", "ap", "sa"];
const REGION_SIZE: usize = 3;
pub(super) const MACHINES: usize = REGIONS.len() * REGION_SIZE;
pub(super) const KEYSPACES: [&str; 2] = ["carts", "users"];

pub(super) fn region(machine: usize) -> &'static str {
    REGIONS[machine / REGION_SIZE]
}

/// All machines in the region of this one.
pub(super) fn neighbours(machine: usize) -> Range<usize> {
    let first = machine - machine % REGION_SIZE;
    first..first + REGION_SIZE
}

pub(super) fn member(machine: usize) -> Member {
    Member {
        node: format!("{}-{machine}", region(machine)),
        region: region(machine).to_owned(),
    }
}

/// What an operator writes into a file.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) nodes: BTreeSet<usize>,
    /// Each with its only region, unless it is in all.
    keyspaces: BTreeMap<&'static str, Option<&'static str>>,
}

impl Plan {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let mut plan = Self {
            nodes: BTreeSet::new(),
            keyspaces: BTreeMap::new(),
        };
        for _ in 0..rng.u8(1..=4) {
            plan.add_nodes(rng);
        }
        for name in KEYSPACES {
            plan.place(name, rng);
        }
        plan
    }

    /// The cluster may refuse the result.
    pub(super) fn edit_nodes(&mut self, rng: &mut Rng) {
        let leaving = rng.choice(&self.nodes).copied().unwrap_or_default();
        match rng.u8(..5) {
            0 => self.nodes.retain(|it| *it != leaving),
            1 => self.nodes.retain(|it| region(*it) != region(leaving)),
            _ => self.add_nodes(rng),
        }
    }

    /// The cluster may refuse the result.
    pub(super) fn edit_keyspaces(&mut self, rng: &mut Rng) {
        let name = KEYSPACES[rng.usize(..KEYSPACES.len())];
        if self.keyspaces.remove(name).is_none() || rng.u8(..3) == 0 {
            self.place(name, rng);
        }
    }

    fn add_nodes(&mut self, rng: &mut Rng) {
        let machine = rng.usize(..MACHINES);
        self.nodes.insert(machine);
        if rng.u8(..4) == 0 {
            self.nodes.extend(neighbours(machine));
        }
    }

    fn place(&mut self, name: &'static str, rng: &mut Rng) {
        let machine = rng.choice(&self.nodes).copied().unwrap_or_default();
        self.keyspaces
            .insert(name, (rng.u8(..3) == 0).then_some(region(machine)));
    }

    pub(super) fn text(&self) -> String {
        let mut lines = vec!["cluster = \"shop\"\npartitions = 1".to_owned()];

        let mut regions = BTreeSet::new();
        for &at in &self.nodes {
            let Member { node, region } = member(at);
            if regions.insert(region.clone()) {
                lines.push(format!("[[region]]\nname = \"{region}\""));
            }
            lines.push(format!(
                "[[region.node]]\nid = \"{node}\"\nzone = \"{node}\""
            ));
            lines.push(format!("http = \"{node}:7101\"\npeer = \"{node}:7151\""));
        }

        for (name, only) in &self.keyspaces {
            lines.push(format!(
                "[[keyspace]]\nname = \"{name}\"\nmerge = \"lww\"\nreplication = 1"
            ));
            lines.extend(only.map(|region| format!("regions = [\"{region}\"]")));
        }
        lines.join("\n") + "\n"
    }
}

/// A revision with its topology.
#[derive(Clone)]
pub(super) struct Parsed {
    pub(super) revision: Arc<Revision>,
    pub(super) topology: Arc<Topology>,
    /// The machines in the topology.
    pub(super) nodes: Arc<[usize]>,
}

impl Parsed {
    pub(super) fn new(revision: Revision) -> Checked<Self> {
        let topology = revision.topology().map_err(|error| error.to_string())?;
        let is_listed = |at: &usize| topology.node(NodeId::of(&member(*at).node)).is_some();
        Ok(Self {
            nodes: (0..MACHINES).filter(is_listed).collect(),
            revision: Arc::new(revision),
            topology: Arc::new(topology),
        })
    }

    /// What an empty node starts with.
    pub(super) fn file(text: &str) -> Checked<Self> {
        let first = Revision::first("file", text).map_err(|error| error.to_string())?;
        Self::new(first.with_version(CLUSTER_VERSION_MIN))
    }

    pub(super) fn with_version(&self, cluster_version: u16) -> Self {
        Self {
            revision: Arc::new(self.revision.with_version(cluster_version)),
            ..self.clone()
        }
    }

    pub(super) fn nodes_in(&self, name: &str) -> Vec<usize> {
        let nodes = self.nodes.iter().copied();
        nodes.filter(|at| region(*at) == name).collect()
    }

    /// The keyspaces that a machine stores.
    pub(super) fn keyspaces_at(&self, machine: usize) -> impl Iterator<Item = &Keyspace> {
        let id = RegionId::of(region(machine));
        let all = self.topology.keyspaces.iter();
        all.filter(move |it| it.regions.contains(&id))
    }
}
