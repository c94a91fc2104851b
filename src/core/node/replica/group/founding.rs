//! How an empty replica gets into a Raft group: it joins one that exists, or founds one together with the other members.
//!
//! A group's first log entry lists its voters, each a node on a certain disk. Raft is safe if all founders write the same first entry, and
//! no disk forgets what it has written. An empty disk cannot tell whether the partition is new or the disk is, so there are two ways to
//! agree on that entry.
//!
//! # Named founders
//!
//! The change that creates a keyspace stores the disk of each node ([`Layout::founders`](crate::node::Layout::founders)). A member whose
//! disk is named writes the first entry as soon as it sees the keyspace, and asks nobody. A majority of these disks then elects a leader.
//!
//! - **There is one first entry.** It follows from the named disks and from the members. The home region decides on the disks once, by
//!   the compare-and-set that creates the keyspace. The first change that moves a replica of the group withdraws them for good
//!   ([`Layout::inherit_founders`](crate::node::Layout::inherit_founders)). So nodes write the same entry, whatever their epochs are and
//!   whatever they see of each other.
//! - **A group is not founded twice.** A named disk without a log has never voted or acknowledged anything, so it is merely a voter that
//!   is behind. If the group has committed an entry, a majority of the named disks has a longer log, and refuses its vote. A disk deletes a
//!   replica only after a move or a drop, and its node has stored the layout without founders by then. The exception is `--start-empty`,
//!   by which an operator gives the data up. The process that does so no longer counts as a named founder.
//! - **A new disk vouches for nothing.** It has another id, so it writes no entry, and its vote does not count. The same holds for a damaged
//!   store that was replaced together with its log. A store that has kept its log has kept its id and its vote.
//! - **The keyspace had no earlier group.** Only a keyspace with a new id gets founders. One that is created under the name of a dropped
//!   one has a new id. One that returns with its data, or comes to a further region, gets none.
//! - **Nobody else is needed.** Nodes that are out are no members. An absent member writes the same entry when it returns, or joins. If its
//!   disk was unknown or has been replaced since, the leader exchanges that voter, as after any loss of a disk.
//!
//! # All nodes
//!
//! Any other group is founded when every node that could have it has answered, in the same epoch, that it never had it. That includes the
//! nodes that are out, because one of them may have the last copy. This is the way for the keyspaces of a new cluster, for a region that
//! has lost all its disks, and for groups whose disks were mostly unknown or were withdrawn.
//!
//! The two ways exclude each other. A named founder writes its entry in the step in which it gets the layout, and from then on answers that
//! it has the partition, even before the entry is synced. So a node that answers "never" in some epoch is no named founder in that epoch.
//! It is none in a later epoch either, because founders are only ever withdrawn.

use std::collections::BTreeSet;

use sterna_consensus::{Entry, LogWrite, Payload, Persist, Raft, ReplicaId, Saved};

use crate::Time;
use crate::node::cluster::replica_id;
use crate::node::context::{Context, Neighbour};
use crate::node::replica::Replica;
use crate::node::replica::log::positions::MemberPositions;
use crate::node::services::StepContext;
use crate::node::store::encode;
use crate::state::Command;

use super::leaving::Leaving;

/// The cluster version to which the first entries of a strong partition raise it. It never changes, because the founders of one group may
/// run different releases, and Raft takes their entries for equal if these have the same term and index.
const NAMED_LOG_VERSION: u16 = 11;

impl Replica {
    /// Bootstraps the Raft group if this disk is a named founder, or once every node of the region has answered that it never had the
    /// partition. If one has it, this replica joins the existing group. Returns whether it did either.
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

        if let Some(voters) = self.fellow_founders(step.context) {
            self.found(
                named_log(voters, layout.is_strong(self.partition.keyspace)),
                step,
            );
            return true;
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
            || context.awaits_placement(self.partition)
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
        self.found(Saved::bootstrap(voters), step);
        true
    }

    /// The first voters of the group, if this disk is named among them.
    fn fellow_founders(&self, context: &Context) -> Option<BTreeSet<ReplicaId>> {
        let config = &context.config;
        if config.lost.contains(&self.partition) || context.deleted.contains(self.partition) {
            return None;
        }

        let layout = &config.layout;
        let voters = layout.named_founders(self.partition, layout.group(self.partition))?;
        let me = replica_id(layout.me, config.disk);
        voters.contains(&me).then_some(voters)
    }

    /// Writes the first entries of a new group, and starts its Raft replica.
    fn found(&mut self, saved: Saved, step: &mut StepContext<'_>) {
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
        // A new group begins an incarnation anyway.
        self.is_numbering_in_doubt = false;
        self.positions = MemberPositions::default();
    }

    /// What this replica answers to an empty one that asks whether the group exists.
    pub(crate) fn has_group(&self) -> bool {
        let has_entry = self.raft.as_ref().is_some_and(|it| it.last().index > 0);
        !self.is_uninitialized || has_entry
    }

    /// Whether this replica may have taken part in an election. Until a majority has, the group has no data.
    pub(crate) fn may_have_voted(&self) -> bool {
        let raft = self.raft.as_ref();
        raft.map_or(!self.is_uninitialized, |it| it.term() > 0)
    }

    /// Whether this replica belongs to a keyspace that is new in this region, and has not served clients yet.
    pub(crate) fn is_beginning(&self, now: Time, context: &Context) -> bool {
        let (layout, keyspace) = (&context.config.layout, self.partition.keyspace);
        if context.config.lost.contains(&self.partition) {
            return false;
        }
        if layout.creating.contains(&keyspace) {
            return self.readiness.is_new() || self.applied.state.last_applied.index == 0;
        }

        // A region that gains a keyspace is not ready while it copies the data, but it is while it cannot even begin to.
        let is_unfounded = self.is_uninitialized && self.raft.is_none();
        layout.is_joining(self.partition)
            && is_unfounded
            && layout.peers(keyspace).any(|it| !context.is_alive(it, now))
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

/// The log with which named founders begin. All releases must write the same entries.
fn named_log(voters: BTreeSet<ReplicaId>, is_strong: bool) -> Saved {
    let mut saved = Saved::bootstrap(voters);
    if is_strong {
        let raise = Command::Raise {
            cluster_version: NAMED_LOG_VERSION,
        };
        let payload = Payload::Command(encode(&raise));
        saved.entries.push(Entry { term: 0, payload });
    }
    saved
}
