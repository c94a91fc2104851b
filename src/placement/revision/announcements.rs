//! Which machine is a node, if two run under its name.
//!
//! A machine announces its addresses when the topology has others for its node. The revision keeps the epoch of that change. Another
//! machine that has neither these addresses nor seen that epoch was left behind: it is the *twin* of the node, and must stop. An empty
//! machine learns the present epoch when it joins, so it may always replace a node.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_core::NodeId;

use crate::{Revision, Topology};

/// When nodes have announced their addresses.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Announcements {
    /// By the name of a node, the epoch of its last announcement, or one in which it ran at its addresses.
    pub(crate) epochs: BTreeMap<String, u64>,
    /// The nodes that an operator has given other addresses. A machine that runs there has not moved, but must announce itself, too.
    ///
    /// The operator's change alone makes no twin: it may be a typing mistake, which the node corrects when it returns.
    pub(crate) awaited: BTreeSet<String>,
}

impl Announcements {
    pub(crate) fn is_empty(&self) -> bool {
        self.epochs.is_empty() && self.awaited.is_empty()
    }
}

impl Revision {
    /// Whether the machine that runs this node must announce itself, even if it has the addresses of the topology.
    pub fn awaits_announcement(&self, name: &str) -> bool {
        self.announcements.awaited.contains(name)
    }

    /// The HTTP address of the machine that has replaced the one which runs `node` with this file, and has seen `known_epoch`.
    pub fn successor(&self, node: NodeId, file: &Topology, known_epoch: u64) -> Option<String> {
        let announced = self.announcements.epochs.get(&file.node(node)?.name)?;
        if *announced <= known_epoch {
            return None;
        }

        let stored = Topology::parse("topology", &self.text).ok()?;
        let address = &stored.node(node)?.http;
        stored.has_moved(node, file).then(|| address.clone())
    }

    /// Protects the nodes that have never had to announce themselves, such as one that was removed and added at other addresses. Without
    /// an epoch here, their old machine would announce itself, and they would be the twins.
    ///
    /// `in_place` has the machines that run at the topology's addresses. Each counts from an epoch that it has stored, so that it cannot
    /// become its own twin if it is moved next.
    pub fn note_nodes_in_place<'a>(&mut self, in_place: impl IntoIterator<Item = (&'a str, u64)>) {
        let Announcements { epochs, awaited } = &mut self.announcements;
        for (name, epoch) in in_place {
            if epoch > 0 && !awaited.contains(name) && !self.removed.contains(name) {
                epochs.entry(name.to_owned()).or_insert(epoch);
            }
        }
    }

    /// Notes that the node has announced its addresses in this revision.
    pub(crate) fn note_announcement(&mut self, name: &str) {
        let Announcements { epochs, awaited } = &mut self.announcements;
        epochs.insert(name.to_owned(), self.epoch);
        awaited.remove(name);
    }

    /// The announcements after an operator's change of the topology.
    pub(crate) fn announcements_after(&self, before: &Topology, next: &Topology) -> Announcements {
        let mut after = self.announcements.clone();
        let stays = |name: &String| before.node_named(name).and(next.node_named(name)).is_some();
        after.epochs.retain(|name, _| stays(name));
        after.awaited.retain(stays);

        let moved = next.nodes().filter(|it| before.has_moved(it.id, next));
        after.awaited.extend(moved.map(|it| it.name.clone()));
        after
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{GOOD, at};

    fn first() -> Revision {
        let first = Revision::first("f", GOOD).unwrap();
        first.raise(sterna_core::CLUSTER_VERSION, at(1))
    }

    fn moved_text() -> String {
        GOOD.replace("127.0.0.1:7151", "127.0.0.1:9151")
    }

    #[test]
    fn only_a_machine_at_other_addresses_that_has_missed_the_announcement_is_replaced() {
        let node = NodeId::of("us-1");
        let [old, new] = [GOOD, &moved_text()].map(|text| Topology::parse("f", text).unwrap());
        let moved = first().move_node(node, &new, at(2)).unwrap();

        assert!(moved.successor(node, &old, 1).is_some());
        assert_eq!(moved.successor(node, &new, 1), None);
        assert_eq!(moved.successor(node, &old, moved.epoch), None);
    }

    #[test]
    fn addresses_from_an_operator_replace_nobody_until_a_machine_announces_them() {
        let node = NodeId::of("us-1");
        let [old, new] = [GOOD, &moved_text()].map(|text| Topology::parse("f", text).unwrap());

        let applied = first().change("f", &moved_text(), at(2), |_| false);
        let applied = applied.unwrap();
        assert!(applied.awaits_announcement("us-1"));
        assert_eq!(applied.successor(node, &old, 1), None);

        let announced = applied.move_node(node, &new, at(3)).unwrap();
        assert!(!announced.awaits_announcement("us-1"));
        assert!(announced.successor(node, &old, 1).is_some());
    }
}
