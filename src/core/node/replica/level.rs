//! Raises a partition to the level of its cluster. Writes of clients wait for that, so that they get the rules of that level.

use crate::node::context::Context;
use crate::node::layout::METADATA;
use crate::state::Command;
use crate::{Feature, LEVEL, NO_LEVEL};

use super::Replica;

impl Replica {
    /// Proposes the level of the cluster, if this replica leads and the partition may rise to it.
    pub(super) fn raise_level(&mut self, context: &Context) {
        let leading = self.raft.as_ref().filter(|raft| raft.is_leader());
        let (Some(raft), Some(level)) = (leading, self.due_level(context)) else {
            return;
        };
        // A proposal is lost only with the leadership.
        let proposal = Some((level, raft.term()));
        if self.proposed_level != proposal && self.propose(&Command::Raise { level }).is_some() {
            self.proposed_level = proposal;
        }
    }

    /// Whether writes must wait, because the level is not known yet, or the partition is about to rise to it.
    pub(super) fn awaits_level(&self, context: &Context) -> bool {
        self.partition.keyspace != METADATA
            && (context.config.layout.level == NO_LEVEL || self.due_level(context).is_some())
    }

    /// The level to which the partition may rise now.
    ///
    /// After an upgrade, all nodes of the region must first have stored the level, so that no older release can start there and
    /// meet a command that it does not know. Before the first change of the layout, there was no upgrade. And no
    /// release without strong keyspaces can have a replica of one.
    fn due_level(&self, context: &Context) -> Option<u16> {
        let layout = &context.config.layout;
        let level = layout.level.min(LEVEL);
        let has_stored = |node| {
            let neighbour = context.neighbours.get(&node);
            neighbour.is_some_and(|neighbour| neighbour.epoch >= layout.epoch)
        };
        let keyspace = self.partition.keyspace;
        let is_due = self.applied.state.level < level
            && (layout.epoch == 0
                || level == Feature::Strong.level() && layout.is_strong(keyspace)
                || layout.peers(keyspace).all(has_stored));
        is_due.then_some(level)
    }
}
