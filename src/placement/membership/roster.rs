//! What an empty node knows about its cluster, from outside its data directory.

use std::collections::BTreeSet;

use crate::Topology;

/// Whom an empty node waits for before it serves clients. With the default, it waits for nobody.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    /// The names of the nodes that may have the data of the cluster.
    pub nodes: BTreeSet<String>,
    /// Whether the cluster is known to have had data. The wait then does not end because all these nodes are empty, too.
    pub has_had_data: bool,
}

impl Roster {
    /// The nodes of the topology file, and those that the node has `noted` while it had data.
    pub fn new(file: &Topology, noted: BTreeSet<String>) -> Self {
        let has_had_data = !noted.is_empty();

        let mut nodes = noted;
        nodes.extend(file.nodes().map(|node| node.name.clone()));
        Self {
            nodes,
            has_had_data,
        }
    }
}
