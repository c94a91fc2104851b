//! The members of a Raft group: the replicas that the layout names, each on its node's current disk.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use sterna_consensus::{
    Entry, HardState, LogWrite, Membership, Payload, Persist, Position, ProgressState, Raft,
    ReplicaId, Saved,
};

use crate::node::cluster::{Layout, node_of, replica_id};
use crate::node::context::Context;
use crate::node::protocol::{Message, Report};
use crate::node::replica::Replica;
use crate::node::services::StepContext;
use crate::node::store::{Applied, encode};
use crate::node::timing::QUORUM_LOST_AFTER;
use crate::state::Command;
use crate::{Duration, PartitionId, Time};

use super::leaving::{DELETE_SOON, Leaving};

/// A follower that lacks fewer log entries than this has caught up. Writes wait for the rest if it becomes the leader.
const LAG_MAX: u64 = 100;

/// Whether the members of a group are not the nodes that the layout names.
pub(crate) fn is_moving(raft: &Raft, partition: PartitionId, layout: &Layout) -> bool {
    let wanted = layout.members(partition);
    // The keyspace is no longer in this region.
    if wanted.is_empty() {
        return false;
    }
    let wanted = wanted.iter().copied();
    let members = raft.membership();
    let voters = members.voters.iter().map(|replica| node_of(*replica));
    // Until the new members are committed, the old ones may be needed to elect a leader.
    members.is_joint()
        || raft.membership_index() > raft.commit_index()
        || !members.learners.is_empty()
        || wanted.collect::<BTreeSet<_>>() != voters.collect::<BTreeSet<_>>()
}

impl Replica {
    /// Whether this replica leads a group that [`is_moving`].
    pub(crate) fn is_moving(&self, layout: &Layout) -> bool {
        let raft = self.leading_raft();
        raft.is_some_and(|raft| is_moving(raft, self.partition, layout))
    }

    /// Whether a follower has answered this leader, and has almost the whole log on disk.
    pub(crate) fn has_caught_up(&self, id: ReplicaId, context: &Context) -> bool {
        let Some(raft) = &self.raft else { return false };
        let is_far = !context.config.layout.is_near(node_of(id));
        raft.followers().any(|(follower, progress)| {
            let is_close = progress.durable + LAG_MAX > raft.last().index
                || is_far && self.log_marks.is_recent(progress.durable);
            follower == id && progress.state == ProgressState::Replicate && is_close
        })
    }

    /// Changes the members to the replicas that the layout names. New ones, also those on a replaced disk, are learners
    /// until all of them have caught up.
    pub(crate) fn update_membership(&mut self, step: &mut StepContext<'_>) {
        step.services.end_move(self.partition);
        let Some(raft) = self.leading_raft() else {
            return;
        };
        let layout = step.layout();
        let wanted = layout.members(self.partition);
        // The keyspace is no longer in this region: the data is deleted later, and nobody gets it.
        if wanted.is_empty() {
            return;
        }
        let members = raft.membership();
        if members.is_joint() {
            return;
        }
        let mut target = BTreeSet::new();
        for &node in wanted {
            if let Some(id) = step.context.replica_on(node) {
                target.insert(id);
            } else if let Some(known) =
                (members.voters.iter()).find(|replica| node_of(**replica) == node)
            {
                // The node is down, so keep its last known disk.
                target.insert(*known);
            } else {
                // Without this node, the group would have fewer members than it should.
                return;
            }
        }
        if target == members.voters && members.learners.is_empty() {
            return;
        }
        let Membership {
            voters, learners, ..
        } = members.clone();

        // A replica that lacks room is no learner meanwhile, so it gets no entries.
        let has_room =
            |id: &ReplicaId| !step.services.room.is_lacking(self.partition, node_of(*id));
        let joining: BTreeSet<_> = target
            .difference(&voters)
            .copied()
            .filter(has_room)
            .collect();
        let is_ready = |id: &ReplicaId| {
            voters.contains(id) || joining.contains(id) && self.has_caught_up(*id, step.context)
        };
        let (ready, behind): (BTreeSet<_>, BTreeSet<_>) =
            target.iter().copied().partition(is_ready);
        // Without a majority of the new members, the group could neither complete the change nor undo it.
        let is_up = |node| node == layout.me || step.context.is_alive(node, step.clocks.time);
        if target.iter().filter(|id| is_up(node_of(**id))).count() * 2 <= target.len() {
            return;
        }

        // Such a move must not hold up those to other nodes.
        let is_paused = !behind.is_empty() && behind.is_disjoint(&joining) && joining == learners;
        if is_paused || !step.services.begin_move(self.partition, layout) {
            return;
        }
        let Some(raft) = &mut self.raft else { return };
        let result = if behind.is_empty() {
            raft.change_membership(ready, BTreeSet::new())
        } else if joining == learners {
            return;
        } else {
            for id in joining.difference(&learners) {
                step.report(Report::Replaced(self.partition, node_of(*id)));
            }
            // Those that have caught up stay learners until all have.
            raft.change_membership(voters, joining)
        };
        // If this fails, the next tick tries again.
        _ = result;
    }

    /// The surviving voters, if the group has lost its quorum for good because too many disks were replaced or removed. There may be
    /// none, if this replica has a log although its disk has a new id.
    fn remaining_voters(&self, now: Time, context: &Context) -> Option<Vec<ReplicaId>> {
        let raft = self.raft.as_ref()?;
        let voters = &raft.membership().voters;
        let current = |id: &ReplicaId| context.replica_on(node_of(*id));
        let is_alive = |id: &&ReplicaId| current(id) == Some(**id);
        let alive: Vec<ReplicaId> = voters.iter().filter(is_alive).copied().collect();

        // A removed node never returns. But these voters may be outdated, so the nodes that took its place must show their logs.
        let layout = &context.config.layout;
        let is_removed = |id: &ReplicaId| {
            let mut members = layout.members(self.partition).iter();
            !layout.nodes.contains_key(&node_of(*id))
                && layout.is_own(self.partition)
                && members.all(|node| context.replica_on(*node).is_some())
        };
        let are_all_known = voters
            .iter()
            .all(|id| current(id).is_some() || is_removed(id));

        let has_lost_quorum = raft.leader().is_none()
            && now.since(self.leaderless_since) >= QUORUM_LOST_AFTER
            && are_all_known
            && alive.len() * 2 <= voters.len();
        let has_log = !alive.is_empty() || !voters.is_empty() && layout.is_own(self.partition);
        (has_lost_quorum && has_log).then_some(alive)
    }

    pub(crate) fn has_lost_quorum(&self, now: Time, context: &Context) -> bool {
        self.remaining_voters(now, context).is_some()
    }

    /// Whether all nodes of a regional group's region run on old copies of their disks, which only other regions have known.
    ///
    /// The whole region was restored then. It would have gone on by itself, with a new incarnation, if its disks had not had to give up
    /// their votes in a strong keyspace. So its groups recover without an operator.
    fn is_region_restored(&self, context: &Context) -> bool {
        let layout = &context.config.layout;
        let is_restored = |node| {
            let neighbour = context.neighbours.get(&node);
            neighbour.is_some_and(|it| it.recollection.is_refuted_from_afar)
        };
        let mut others = layout.neighbours().filter(|it| !layout.out.contains(it));

        context.history.is_refuted_from_afar()
            && !layout.is_strong(self.partition.keyspace)
            && others.all(is_restored)
    }

    /// The end of the log, if this replica has long been without a leader. The log cannot change until it has one.
    pub(crate) fn log_end_without_leader(&self, now: Time) -> Option<Position> {
        let is_stuck =
            self.leader().is_none() && now.since(self.leaderless_since) >= QUORUM_LOST_AFTER;
        is_stuck.then(|| self.raft.as_ref().map(Raft::last).unwrap_or_default())
    }

    /// The only one of the remaining replicas that may recover the group: the first of those with the newest log. `None` until all have
    /// reported the end of their log.
    fn best_survivor(&self, now: Time, context: &Context) -> Option<ReplicaId> {
        let layout = &context.config.layout;
        let survivors = self.remaining_voters(now, context)?;

        // This replica's members may be outdated, and a node that it takes for lost may have a newer log on another disk.
        let members = layout.members(self.partition).iter();
        let others = members.filter_map(|node| context.replica_on(*node));
        let rank = |id: ReplicaId| {
            let end = match node_of(id) {
                node if node == layout.me => self.log_end_without_leader(now)?,
                node => *context.report_of(node)?.log_ends.get(&self.partition)?,
            };
            Some((end.term, end.index, Reverse(id)))
        };
        let ranks: Option<Vec<_>> = survivors.into_iter().chain(others).map(rank).collect();
        ranks?.into_iter().max().map(|(.., Reverse(id))| id)
    }

    /// Recovers a group that has lost its quorum for good, if the operator has allowed it: this replica becomes its
    /// only member, and the others join anew. Log entries that only the lost replicas had are gone, unless other
    /// regions have the changes.
    pub(crate) fn recover_without_quorum(&mut self, step: &mut StepContext<'_>) {
        let config = &step.context.config;
        let me = replica_id(config.layout.me, config.disk);
        let Some(raft) = &self.raft else { return };
        let is_allowed = config.recovers_without_quorum || self.is_region_restored(step.context);
        if !is_allowed
            || self.lacks_state()
            || self.best_survivor(step.clocks.time, step.context) != Some(me)
        {
            return;
        }

        // The new replica numbers its writes anew, and would take the sync of an old one for that of its own.
        if raft.has_unsynced_writes() {
            return;
        }

        // The log stays. One more entry makes this replica the only member, another one begins a new incarnation.
        let (start, last) = (raft.log_start(), raft.last());
        let Some(log_start) = raft.snapshot_at(start.index) else {
            return;
        };
        let term = raft.next_term();
        let mut entries: Vec<Entry> = (start.index + 1..=last.index)
            .filter_map(|index| raft.entry(index).cloned())
            .collect();
        let sole_member = Entry {
            term,
            payload: Payload::Membership(Membership::of([me])),
        };
        let coverage = &self.applied.state.coverage;
        let origin = coverage.new_origin(config.layout.group(self.partition), step.clocks.wall);
        let new_incarnation = Entry {
            term,
            payload: Payload::Command(encode(&Command::StartIncarnation { origin })),
        };
        let added = vec![sole_member, new_incarnation];
        entries.extend(added.iter().cloned());
        let hard_state = HardState {
            term,
            ..HardState::default()
        };
        let persist = Persist {
            id: 0,
            hard_state: Some(hard_state),
            log_start: None,
            log: Some(LogWrite {
                after: last.index,
                delete_to: 0,
                entries: added,
            }),
        };
        let saved = Saved {
            hard_state,
            log_start,
            entries,
            applied: self.given_to_applier,
        };
        match Raft::new(me, self.raft_config(step.context), saved) {
            Ok(raft) => {
                self.raft = Some(raft);
                self.disk.write_log(persist);
                step.report(Report::Recovered(self.partition));
            }
            Err(error) => self.report_diverged(&error, step),
        }
    }

    /// Follows the layout: a replica that should not be here asks the others whether it was removed from the group.
    pub(crate) fn leave(&mut self, step: &mut StepContext<'_>) {
        let layout = step.layout();
        if layout.is_own(self.partition) {
            self.past.was_copy = layout.is_copy(self.partition);
        }

        if self
            .leaving
            .follow(step.clocks.time, layout, self.partition)
        {
            for &node in layout.members(self.partition) {
                let message = Message::IsMember {
                    partition: self.partition,
                    disk: step.context.config.disk,
                };
                step.send(node, message);
            }
        }
    }

    pub(crate) fn on_removed(&mut self, now: Time) {
        self.leaving.on_removed(now);
        self.room.on_removed(now);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving != Leaving::No
    }

    /// Whether its group goes on without it.
    pub(crate) fn is_removed(&self) -> bool {
        matches!(self.leaving, Leaving::Removed(_))
    }

    /// Deletes the data if this replica was removed from its group long ago.
    pub(crate) fn delete_if_removed(&mut self, step: &mut StepContext<'_>) {
        let delay = if self.is_unsealed_copy() {
            DELETE_SOON
        } else {
            step.context.config.delete_after
        };
        self.delete_after(delay, step);
    }

    /// Deletes the data early if the group goes on elsewhere, since it would only save a copy if the move were undone. A replica of a
    /// dropped keyspace stays, because the undoing of the drop needs it.
    pub(crate) fn delete_if_moved(&mut self, step: &mut StepContext<'_>) {
        if self.is_removed() {
            self.delete_after(DELETE_SOON, step);
        }
    }

    fn delete_after(&mut self, delay: Duration, step: &mut StepContext<'_>) {
        if self.disk.is_clearing() || !self.leaving.is_over(step.clocks.time, delay) {
            return;
        }

        let deletion = match &mut self.raft {
            Some(raft) => Some(raft.forget_log()),
            None if self.is_uninitialized => None,
            // A replica that has diverged keeps its data, with its log.
            None => return,
        };
        if self.is_removed() {
            self.past.hard_state = deletion.as_ref().and_then(|it| it.hard_state);
        }
        self.leaving = Leaving::Deleting;
        self.raft = None;
        self.clear(deletion, step);
    }

    /// What is left of a replica whose log is deleted. Like each replica without a log, it clears its store.
    pub(crate) fn deleting(partition: PartitionId, step: &mut StepContext<'_>) -> Self {
        let mut replica = Self::new(None, Applied::empty(partition), step);
        replica.leaving = Leaving::Deleting;
        replica.past.hard_state = step.context.deleted.hard_state(partition);
        replica
    }

    /// The term, the vote and the end of the log of a deleted replica, if its group goes on.
    pub(crate) fn last_hard_state(&self) -> Option<HardState> {
        self.past.hard_state
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.leaving == Leaving::Deleting && !self.disk.is_clearing()
    }
}
