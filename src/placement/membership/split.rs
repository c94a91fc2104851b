//! Nodes of two clusters have met: which side goes on serving, and what the operator is told.

use std::collections::BTreeSet;
use std::fmt;

use sterna_core::NodeId;

use super::greeting::Greeting;
use super::lineage::ClusterId;

/// A node, as its certificate names it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Member {
    /// Its name.
    pub node: String,
    /// The name of its region.
    pub region: String,
}

impl Member {
    pub(super) fn id(&self) -> NodeId {
        NodeId::of(&self.node)
    }
}

/// The nodes of one cluster that a node hears.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Side {
    /// The id of their cluster, if it has one.
    pub id: Option<ClusterId>,
    /// The nodes.
    pub members: BTreeSet<Member>,
}

/// How likely a side is to be the cluster that clients mean. The first field that differs decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Weight {
    regions: usize,
    /// A region with an outdated file does not know the nodes that were added since.
    knows_the_other: bool,
    is_established: bool,
    nodes: usize,
}

impl Side {
    /// `greeting` is that of one of its nodes.
    pub(super) fn weight(&self, greeting: &Greeting, other: &Self) -> Weight {
        let regions = BTreeSet::from_iter(self.members.iter().map(|it| &it.region));
        let is_known = |member: &Member| greeting.nodes.contains(&member.id());

        Weight {
            regions: regions.len(),
            knows_the_other: other.members.iter().all(is_known),
            is_established: greeting.lineage.is_established(),
            nodes: self.members.len(),
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(self.members.iter().map(|it| it.node.as_str())).join(", ");
        match self.id {
            Some(id) => write!(f, "cluster {id} ({names})"),
            None => write!(f, "a cluster without an id ({names})"),
        }
    }
}

/// Two sides that stay apart: they exchange nothing, and delete nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Split {
    /// This node, and those that it is connected to.
    pub own: Side,
    /// The nodes of the other cluster.
    pub other: Side,
    /// The sides were one cluster, until each made changes without the other.
    pub has_diverged: bool,
    /// Why the side without an id cannot join.
    pub obstacle: Option<String>,
    /// Whether this node serves no clients, because its side does not outweigh the other.
    pub stops_serving: bool,
}

impl fmt::Display for Split {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { own, other, .. } = self;
        write!(
            f,
            "this node has the data of {own}, and has met {other}, so they exchange nothing"
        )?;
        if self.has_diverged {
            f.write_str(". They were one cluster, but each side has changed the topology or the tokens without the other")?;
        }
        if let Some(obstacle) = &self.obstacle {
            write!(f, ". The side that began empty cannot join: {obstacle}")?;
        }
        if self.stops_serving {
            f.write_str(". This node serves no clients meanwhile")?;
        }
        f.write_str(". Stop the nodes that have the wrong data: see `Two clusters have met` in docs/recovery.md")
    }
}
