//! The jobs, and what they can wait for.

use std::fmt;

use sterna_core::{NodeId, RegionId};
use sterna_placement::Topology;
use sterna_wire::wait;

/// A kind of long work that the controller runs.
///
/// Their order is their rank. A job may wait for an earlier one, but if it waits for a later one, the controller cancels that. So no
/// circle of waits can last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Job {
    /// Gives up the regions that a forced change has left running, if they get stuck.
    Removal,
    /// Replaces dead nodes, and takes them back in when they return.
    Healing,
    /// Completes a change of the topology when the data has moved.
    Change,
    /// Gives a keyspace more partitions.
    Growth,
    /// Removes deleted data from all files.
    Purge,
}

/// What a job waits for, with a sentence that tells people.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Wait {
    /// Another job must end.
    Job(Job, String),
    /// A node is away, or has work to do.
    Node(NodeId, String),
    /// The same for some partitions of a region, or for strong ones if it is [`RegionId::ALL`].
    Region(RegionId, String),
}

impl Job {
    /// All jobs, in the order of their ranks.
    pub(crate) const ALL: [Self; 5] = [
        Self::Removal,
        Self::Healing,
        Self::Change,
        Self::Growth,
        Self::Purge,
    ];
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Removal => "removal",
            Self::Healing => "healing",
            Self::Change => "change",
            Self::Growth => "growth",
            Self::Purge => "purge",
        })
    }
}

impl Wait {
    /// A wait for a node. `what` continues a sentence that begins with its name.
    pub(crate) fn for_node(topology: &Topology, node: NodeId, what: &str) -> Self {
        let name = topology.node(node).map_or("?", |it| it.name.as_str());
        Self::Node(node, format!("node {name} {what}"))
    }

    pub(crate) fn message(&self) -> &str {
        let (Self::Job(_, message) | Self::Node(_, message) | Self::Region(_, message)) = self;
        message
    }

    /// The form in which clients get it.
    pub fn to_json(&self, topology: &Topology) -> wait::Wait {
        let (region, node, job) = match self {
            Self::Job(job, _) => (None, None, Some(job)),
            Self::Node(node, _) => (topology.region_of(*node), topology.node(*node), None),
            Self::Region(region, _) => (topology.region(*region), None, None),
        };

        wait::Wait {
            region: region.map(|it| it.name.clone()),
            node: node.map(|it| it.name.clone()),
            job: job.map(ToString::to_string),
            message: self.message().to_owned(),
        }
    }
}
