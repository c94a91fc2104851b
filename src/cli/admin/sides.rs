//! Finds out for `sterna verify` whether all nodes belong to one cluster.

use std::io::{self, Write};

use sterna_wire::status::SideEntry;

/// The clusters that the nodes have named.
#[derive(Default)]
pub(super) struct Sides {
    by_id: Vec<SideEntry>,
    /// Two sides that stay apart although they have the same id.
    diverged: Vec<SideEntry>,
}

impl Sides {
    /// Notes the id of a node. Ids also show two clusters whose nodes cannot reach each other.
    pub(super) fn add_node(&mut self, node: &str, cluster_id: Option<String>) {
        // A node without one is new.
        if cluster_id.is_some() {
            let nodes = [node.to_owned()].into();
            self.add(SideEntry { cluster_id, nodes });
        }
    }

    /// Notes the split that a node reports, if any.
    pub(super) fn add_split(&mut self, sides: Vec<SideEntry>) {
        if matches!(&sides[..], [own, other] if own.cluster_id.is_some() && own.cluster_id == other.cluster_id)
        {
            self.diverged = sides;
            return;
        }

        for side in sides {
            self.add(side);
        }
    }

    /// Notes one side of a split that a node reports.
    pub(super) fn add(&mut self, side: SideEntry) {
        let same = self.by_id.iter_mut().find(|known| {
            known.cluster_id == side.cluster_id
                && (side.cluster_id.is_some() || !known.nodes.is_disjoint(&side.nodes))
        });

        match same {
            Some(known) => known.nodes.extend(side.nodes),
            None => self.by_id.push(side),
        }
    }

    /// All sides if there are several, otherwise none.
    pub(super) fn split(&self) -> &[SideEntry] {
        if self.by_id.len() > 1 {
            &self.by_id
        } else {
            &self.diverged
        }
    }

    pub(super) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        for side in self.split() {
            let nodes = Vec::from_iter(side.nodes.iter().map(String::as_str)).join(", ");
            match &side.cluster_id {
                Some(id) => writeln!(out, "  cluster {id}: {nodes}")?,
                None => writeln!(out, "  a cluster without an id: {nodes}")?,
            }
        }

        writeln!(
            out,
            "  these clusters exchange nothing: see `Two clusters have met` in docs/recovery.md"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_id_is_another_cluster() {
        let mut sides = Sides::default();
        for (node, id) in [("us-1", Some("a")), ("us-2", None), ("us-3", Some("a"))] {
            sides.add_node(node, id.map(str::to_owned));
        }
        assert!(sides.split().is_empty());

        sides.add_node("eu-1", Some("b".to_owned()));
        assert_eq!(sides.split().len(), 2);
    }

    #[test]
    fn sides_without_an_id_are_told_apart_by_their_nodes() {
        let mut sides = Sides::default();
        for nodes in ["us-1", "eu-1", "us-1 us-2"] {
            sides.add(SideEntry {
                cluster_id: None,
                nodes: nodes.split(' ').map(str::to_owned).collect(),
            });
        }

        let sizes = Vec::from_iter(sides.split().iter().map(|side| side.nodes.len()));
        assert_eq!(sizes, [2, 1]);
    }
}
