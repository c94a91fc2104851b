//! Which member of a Raft group leads: the first that the layout names. So leaders are spread over the nodes, unless they are
//! colocated (`cluster/colocation.rs`).
//!
//! For a strong partition the whole order counts: while its first region is away, the second one leads.

use sterna_consensus::{Raft, ReplicaId};

use crate::node::cluster::{METADATA, node_of, replica_id};
use crate::node::context::Context;
use crate::node::replica::Replica;
use crate::node::services::StepContext;
use crate::node::timing::{STABLE_AFTER, SUCCESSOR_WITHIN};
use crate::{Duration, NodeId, RegionId, Time};

/// The pause after a failed transfer of a strong partition to a region. That region may reach the leader, but no majority.
const RETRY_AFTER: Duration = Duration::from_mins(1);

/// What a replica remembers about its leaderships.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// The last time at which this replica did not lead.
    followed_at: Time,
    /// When a planned transfer began. Cleared after [`SUCCESSOR_WITHIN`].
    began_at: Option<Time>,
    /// For a strong partition: the regions to which it has handed over, and when, unless it has seen them lead.
    failed: Vec<(RegionId, Time)>,
}

impl Replica {
    /// Whether this replica has handed over, and its chosen successor is being elected.
    pub(crate) fn awaits_successor(&self) -> bool {
        self.handover.began_at.is_some() && self.leader().is_none()
    }

    /// Whether this replica leads and another one could take over.
    pub(crate) fn has_successor(&self, context: &Context) -> bool {
        let mut followers = self.raft.iter().flat_map(Raft::followers);
        followers.any(|(id, _)| {
            let neighbour = context.neighbours.get(&node_of(id));
            neighbour.is_some_and(|neighbour| neighbour.hello.may_lead)
        })
    }

    /// Hands over because this node is not fit to lead.
    pub(crate) fn transfer_leadership(&mut self, now: Time, context: &Context) {
        let layout = &context.config.layout;
        let is_strong = layout.is_strong(self.partition.keyspace);
        let mut members = layout.members(self.partition).iter().filter(|_| is_strong);
        let successor = members.find_map(|node| self.fit_to_lead(*node, now, context));
        if let Some(raft) = &mut self.raft {
            // This fails if there is no other voter.
            _ = raft.transfer_leadership(successor);
        }
    }

    /// Hands over if a voter with a clearly faster store is fit.
    pub(crate) fn transfer_to_faster_voter(&mut self, now: Time, context: &Context) {
        self.transfer_to_any_of(|node| context.is_outpaced_by(node), now, context);
    }

    /// Hands over if one of the wanted voters is fit.
    fn transfer_to_any_of(
        &mut self,
        is_wanted: impl Fn(NodeId) -> bool,
        now: Time,
        context: &Context,
    ) {
        if self.leading_raft().is_none_or(Raft::is_transferring) {
            return;
        }

        let members = context.config.layout.members(self.partition).iter();
        let mut wanted = members.filter(|node| is_wanted(**node));
        let successor = wanted.find_map(|node| self.fit_to_lead(*node, now, context));

        if let (Some(raft), Some(_)) = (&mut self.raft, successor)
            && raft.transfer_leadership(successor).is_ok()
        {
            self.handover.began_at = Some(now);
        }
    }

    /// Hands over if a replica that the layout prefers is fit. A node that [must hand over](Context::must_hand_over) prefers all others:
    /// it may have been elected in that state, or have found no successor at first.
    pub(crate) fn transfer_to_preferred_leader(&mut self, step: &mut StepContext<'_>) {
        let (now, context, leader) = (step.clocks.time, step.context, self.leader());
        let layout = &context.config.layout;
        let region_of = |node: NodeId| layout.nodes.get(&node).copied();
        // This node's own region may have failed, too.
        let leading = leader.filter(|node| *node != layout.me).and_then(region_of);
        let is_recent = |(region, at): &(RegionId, Time)| {
            Some(*region) != leading && now.since(*at) < RETRY_AFTER
        };
        self.handover.failed.retain(is_recent);
        self.handover
            .began_at
            .take_if(|at| now.since(*at) > SUCCESSOR_WITHIN);
        if !self.is_leader() {
            self.handover.followed_at = now;
            return;
        }
        if context.is_export_only && self.partition.keyspace == METADATA {
            return self.transfer_to_any_of(|_| true, now, context);
        }
        let is_strong = layout.is_strong(self.partition.keyspace);
        let is_fresh = is_strong && now.since(self.handover.followed_at) < STABLE_AFTER;
        // Only this leader knows that data is missing, or what is left of a large removal.
        let is_removing = self
            .as_leader()
            .is_some_and(|it| it.is_removing(&self.rounds));
        let must_stay = self.readiness.is_new() || is_removing;
        if is_fresh || must_stay || !step.services.may_transfer() {
            return;
        }
        let must_hand_over = context.must_hand_over();
        let is_stable = |node: &NodeId| {
            let neighbour = context.neighbours.get(node);
            neighbour.is_some_and(|neighbour| now.since(neighbour.stable_since) > STABLE_AFTER)
                && (must_hand_over || !context.disk_delay(*node).is_slow())
                && self
                    .handover
                    .failed
                    .iter()
                    .all(|(failed, _)| Some(*failed) != region_of(*node))
        };

        let host = step
            .services
            .colocation
            .host_of(self.partition, now, layout);
        let members = layout.members(self.partition).iter().copied();
        let considers_all = is_strong || must_hand_over;
        let mut preferred = host
            .into_iter()
            .chain(members)
            .take(if considers_all { usize::MAX } else { 1 })
            .take_while(|node| must_hand_over || *node != layout.me)
            .filter(is_stable);
        let Some(successor) = preferred.find_map(|node| self.fit_to_lead(node, now, context))
        else {
            return;
        };

        if let Some(mut leading) = self.leading()
            && leading.has_writes_for_regions(step)
        {
            // Under steady load, some write always waits. To relieve a node is worth a delay of the next ones, but larger batches are not.
            let is_joining = host == Some(node_of(successor));
            if !is_joining && leading.drain(step) {
                // Otherwise all partitions would hold back their writes, although only some may move in this tick.
                step.services.count_transfer();
            }
            return;
        }

        if let Some(raft) = &mut self.raft
            && raft.transfer_leadership(Some(successor)).is_ok()
        {
            step.services.count_transfer();
            self.handover.began_at = Some(now);
            if is_strong {
                self.handover
                    .failed
                    .extend(region_of(node_of(successor)).zip(Some(now)));
                self.handover.followed_at = now;
            }
        }
    }

    /// The replica on another node, if it could take over now.
    fn fit_to_lead(&self, node: NodeId, now: Time, context: &Context) -> Option<ReplicaId> {
        let neighbour = context.neighbours.get(&node)?;
        let id = replica_id(node, neighbour.hello.disk);
        let is_voter = self.raft.as_ref()?.membership().voters.contains(&id);
        // The node may have lost its leadership because it hangs. Then it has not answered this leader.
        let is_fit = neighbour.hello.may_lead
            && context.is_alive(node, now)
            && self.has_caught_up(id, context);
        (is_voter && is_fit).then_some(id)
    }
}
