//! How an empty replica gets into a Raft group: it joins one that exists, or founds one together with the other members.

use sterna_consensus::{LogWrite, Persist, Raft, Saved};

use crate::node::cluster::replica_id;
use crate::node::context::{Context, Neighbour};
use crate::node::replica::Replica;
use crate::node::replica::log::positions::MemberPositions;
use crate::node::services::StepContext;

use super::leaving::Leaving;

impl Replica {
    /// Bootstraps the Raft group once every node of the region has answered that it never had the partition. If one has it,
    /// this replica joins the existing group. Returns whether it did either.
    ///
    /// For a strong partition, every node of the cluster must answer: the keyspace may have been in other regions before.
    pub(crate) fn bootstrap(&mut self, step: &mut StepContext<'_>) -> bool {
        let has_begun = |raft: &Raft| raft.term() > 0 || raft.last().index > 0;
        let layout = step.layout();
        if !self.is_uninitialized
            || self.leaving == Leaving::Deleting
            || self.raft.as_ref().is_some_and(has_begun)
            || !layout.is_own(self.partition)
        {
            return false;
        }
        let has_partition =
            |neighbour: &Neighbour| neighbour.hello.initialized.get(&self.partition).copied();
        let mut neighbours = step.context.neighbours.values();
        if neighbours.any(|neighbour| has_partition(neighbour) == Some(true)) {
            self.start_raft(Saved::default(), step);
            return true;
        }
        let context = step.context;
        if context.config.lost.contains(&self.partition)
            || context.awaits_witnesses(self.partition)
            || context.has_lost_data(self.partition, &self.applied.state)
        {
            return false;
        }
        let mut voters = vec![replica_id(layout.me, step.context.config.disk)];
        let replicas = layout.members(self.partition);
        for node in layout.peers(self.partition.keyspace) {
            let Some(neighbour) = step.context.neighbours.get(&node) else {
                return false;
            };
            let is_overruled = step.context.config.starts_empty
                && layout.is_strong(self.partition.keyspace)
                && !replicas.contains(&node);
            // A node with another layout may create the group with other members.
            if neighbour.hello.epoch != layout.epoch
                || has_partition(neighbour) != Some(false) && !is_overruled
            {
                return false;
            }
            if replicas.contains(&node) {
                voters.push(replica_id(node, neighbour.hello.disk));
            }
        }
        voters.sort_unstable();
        let saved = Saved::bootstrap(voters);
        let log = LogWrite {
            after: 0,
            delete_to: 0,
            entries: saved.entries.clone(),
        };
        self.disk.write_log(Persist {
            id: 0,
            hard_state: Some(saved.hard_state),
            log_start: None,
            log: Some(log),
        });
        self.start_raft(saved, step);
        self.readiness.begin_anew();
        self.positions = MemberPositions::default();
        true
    }
    /// Whether all other nodes have answered and none has the partition, but one of them or this node has lost it.
    pub(crate) fn is_group_lost(&self, context: &Context) -> bool {
        let layout = &context.config.layout;
        let answer = |node| {
            let neighbour = context.neighbours.get(&node)?;
            Some(neighbour.hello.initialized.get(&self.partition).copied())
        };
        let answers: Option<Vec<_>> = layout.peers(self.partition.keyspace).map(answer).collect();
        let is_lost_here = context.config.lost.contains(&self.partition);
        answers.is_some_and(|answers| {
            !answers.contains(&Some(true)) && (is_lost_here || answers.contains(&None))
        })
    }
}
