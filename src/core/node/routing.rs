//! Client requests: validating them, and passing them to the leader of their partition.

use crate::node::Node;
use crate::node::event::{DiskSpace, Present};
use crate::node::layout::METADATA;
use crate::node::message::Answer;
use crate::node::pending::{Pending, ReplyTo};
use crate::node::replica::Replica;
use crate::node::services::Turn;
use crate::request::{Consistency, Operation, Outcome, Refusal, Request, Unavailable, WriteOp};
use crate::{Duration, KeyspaceKind, Limits, NodeId, PartitionId, RegionId, Time, Wall};

/// If a node cannot reach a leader for this long, it sends requests through another replica. Most elections take less.
const RELAY_AFTER: Duration = Duration::from_millis(500);

impl Node {
    /// Validates a new request and routes it.
    pub(super) fn on_request(&mut self, present: Present, pending: Pending) {
        if let Err(refusal) = self.validate(present, &pending) {
            return pending.reply(Outcome::Refused(refusal), &mut self.services.outputs);
        }
        if self.requests.len() >= self.context.config.layout.limits.requests_max {
            return pending.fail(Unavailable::Overloaded, &mut self.services.outputs);
        }
        self.route(present, pending);
    }

    fn validate(&self, present: Present, pending: &Pending) -> Result<(), Refusal> {
        let request = &pending.request;
        let layout = &self.context.config.layout;
        let limits = &layout.limits;
        if is_too_far_in_future(request, present.wall, limits.max_offset) {
            return Err(Refusal::SessionAhead);
        }
        if !layout.keyspaces.contains_key(&request.keyspace) {
            return Err(Refusal::NoKeyspace);
        }
        let partition = layout.partition_of(request);
        if layout.members(partition).is_empty() {
            return Err(Refusal::KeyspaceElsewhere);
        }
        let is_task = request.operation.is_task();
        if (is_task || request.operation.may_write())
            && is_task != (partition.kind() == KeyspaceKind::Redis)
        {
            return Err(Refusal::MergePolicy);
        }
        // The evaluator checks what programs change.
        if request.operation.program().is_none()
            && pending.size() > Limits::STRONG_WRITE_BYTES_MAX
            && layout.is_strong(request.keyspace)
        {
            return Err(Refusal::ValueSize);
        }
        let Some(write) = request.operation.write() else {
            return Ok(());
        };
        if request.keyspace == METADATA {
            return Ok(());
        }
        if write.op.parts() > limits.parts_max {
            return Err(Refusal::TooManyParts);
        }
        let is_name = |name: &bytes::Bytes| (1..=limits.key_bytes_max).contains(&name.len());
        let is_value = |value: &bytes::Bytes| value.len() <= limits.value_bytes_max;
        let (names_fit, values_fit) = match &write.op {
            WriteOp::Put { value, .. } => (true, is_value(value)),
            WriteOp::ChangeSet { add, remove } => (add.iter().chain(remove).all(is_name), true),
            WriteOp::ChangeMap { put, add, remove } => {
                let put_names = put.iter().map(|(name, _)| name);
                let add_names = add.iter().map(|(name, _)| name);
                (
                    put_names.chain(add_names).chain(remove).all(is_name),
                    put.iter().all(|(_, value)| is_value(value)),
                )
            }
            WriteOp::Delete { .. }
            | WriteOp::Add(_)
            | WriteOp::ResetCounter
            | WriteOp::Clear(_)
            | WriteOp::Change(_)
            | WriteOp::Update(_) => (true, true),
        };
        if !names_fit || !is_name(&write.key) {
            return Err(Refusal::KeySize);
        }
        if !values_fit {
            return Err(Refusal::ValueSize);
        }
        if write.condition.is_some() && layout.consistency(request) == Consistency::AllRegions {
            return Err(Refusal::Consistency);
        }
        Ok(())
    }

    /// Passes a request to this node's replica if that can serve it. Otherwise forwards it to another node.
    pub(super) fn route(&mut self, present: Present, mut pending: Pending) {
        let partition = self.context.config.layout.partition_of(&pending.request);
        let (me, region) = (
            self.context.config.layout.me,
            self.context.config.layout.region,
        );
        if pending.region != region {
            return self.forward_to_region(present, partition, pending);
        }
        self.dirty.insert(partition);
        // Only the leader knows what other regions have.
        let needs_leader = pending.is_write()
            || pending.request.fresh_as_of.is_some()
            || pending.request.operation.is_task();
        let consistency = self.context.config.layout.consistency(&pending.request);
        let is_eventual = !needs_leader && consistency == Consistency::Eventual;
        if let Some(replica) = self.replicas.get_mut(&partition) {
            let turn = &mut Turn::new(present, &self.context, &mut self.services);
            let request = &pending.request;
            if is_eventual && replica.can_answer(request, &self.context) {
                let now = Wall(turn.timestamp().micros);
                return replica.read_local(now, pending, turn);
            }
            // The cluster's metadata is small, and a change of the topology may bring space.
            let needs_space = request.keyspace != METADATA
                && (request.operation.write()).is_some_and(|write| !write.op.frees_space());
            let is_space_low = self.context.disk_space > DiskSpace::Enough;
            if is_space_low && needs_space && replica.leader() == Some(me) {
                return pending.fail(Unavailable::DiskFull, &mut turn.services.outputs);
            }
            match replica.submit(pending, turn) {
                None => return,
                Some(returned) => pending = returned,
            }
        }
        let leader = match self.own_replica(partition) {
            Some(replica) => replica.leader(),
            None => self.leaders.get(&(region, partition)).copied(),
        };
        let leader = leader.filter(|leader| *leader != me);
        let is_alive = |node: &NodeId| self.context.is_alive(*node, present.time);
        if let ReplyTo::Node(..) = pending.reply_to {
            return match leader.filter(|leader| pending.may_forward && is_alive(leader)) {
                Some(leader) => self.forward(present.time, leader, false, pending),
                None => pending.send(Answer::NotLeader(leader), &mut self.services.outputs),
            };
        }
        let near = is_eventual.then(|| self.near_replica(present, partition));
        let relay = || self.find_relay(present, partition, leader);
        if let Some(relay) = near.flatten().or_else(relay) {
            return self.forward(present.time, relay, true, pending);
        }
        // A node without a replica asks any replica, and learns from it who leads.
        let any_replica = || {
            let has_none = self.own_replica(partition).is_none();
            has_none.then(|| self.replica_with_leader(present, partition))?
        };
        match leader.filter(is_alive).or_else(any_replica) {
            Some(node) => self.forward(present.time, node, false, pending),
            None => self.requests.park(pending),
        }
    }

    fn forward_to_region(&mut self, present: Present, partition: PartitionId, pending: Pending) {
        let replicas = self
            .context
            .config
            .layout
            .replicas(partition, pending.region);
        if replicas.is_empty() {
            return pending.fail(Unavailable::Region, &mut self.services.outputs);
        }
        // Without a connection the request would be lost, and nobody would send it again.
        let is_connected = |node: &NodeId| self.context.connected.contains(node);
        let connected: Vec<NodeId> = replicas.iter().copied().filter(is_connected).collect();
        let leader = self.leaders.get(&(pending.region, partition)).copied();
        let leader = leader.filter(is_connected);
        match leader.or_else(|| self.requests.alternate(&connected)) {
            Some(node) => self.forward(present.time, node, false, pending),
            None => self.requests.park(pending),
        }
    }

    /// The replica here, unless it is about to be deleted: its group may go on without it.
    fn own_replica(&self, partition: PartitionId) -> Option<&Replica> {
        let replica = self.replicas.get(&partition);
        replica.filter(|_| self.context.config.layout.is_own(partition))
    }

    /// If this node has no replica of a strong partition: one in its region. The leader may be far away.
    fn near_replica(&self, present: Present, partition: PartitionId) -> Option<NodeId> {
        let layout = &self.context.config.layout;
        let is_near =
            |node: &NodeId| layout.is_near(*node) && self.context.is_alive(*node, present.time);
        let mut replicas = layout.replicas(partition, RegionId::ALL).iter().copied();
        replicas.find(is_near).filter(|_| !layout.is_own(partition))
    }

    /// If this node cannot reach a partition's leader, finds another replica that can.
    fn find_relay(
        &self,
        present: Present,
        partition: PartitionId,
        leader: Option<NodeId>,
    ) -> Option<NodeId> {
        let is_cut_off = match self.own_replica(partition) {
            Some(replica) => present.time.since(replica.leaderless_since()) > RELAY_AFTER,
            None => leader.is_some_and(|leader| !self.context.is_alive(leader, present.time)),
        };
        is_cut_off.then(|| self.replica_with_leader(present, partition))?
    }

    /// Another node whose replica knows a leader.
    fn replica_with_leader(&self, present: Present, partition: PartitionId) -> Option<NodeId> {
        let layout = &self.context.config.layout;
        let has_leader = |node: &NodeId| {
            let neighbour = self.context.neighbours.get(node);
            self.context.is_alive(*node, present.time)
                && neighbour.is_some_and(|neighbour| !neighbour.leaderless.contains(&partition))
        };
        layout.members(partition).iter().copied().find(has_leader)
    }

    fn forward(&mut self, now: Time, to: NodeId, may_forward: bool, pending: Pending) {
        let message = self.requests.forward(now, to, may_forward, pending);
        self.services.outputs.push(message);
    }

    pub(super) fn on_response(&mut self, present: Present, from: NodeId, id: u64, answer: Answer) {
        let Some((forwarded, pending)) = self.requests.take(id) else {
            return;
        };
        let partition = self.context.config.layout.partition_of(&pending.request);
        let group = (pending.region, partition);
        match answer {
            Answer::Done(outcome) => {
                if let (ReplyTo::IncomingWait(partition, wait), Outcome::Replicated(applied)) =
                    (pending.reply_to, &outcome)
                    && let Some(replica) = self.replicas.get_mut(&partition)
                {
                    self.dirty.insert(partition);
                    replica.on_region_version_vector(wait, pending.region, applied);
                }
                pending.reply(outcome, &mut self.services.outputs);
            }
            Answer::Timed(outcome, times) => {
                let times = times.with_forwarding(pending.arrived, forwarded, present.time);
                let turn = &mut Turn::new(present, &self.context, &mut self.services);
                turn.reply_timed(pending, outcome, times);
            }
            // Nothing was appended, so it is safe to try again.
            Answer::NotLeader(leader) => {
                match leader {
                    Some(leader) => self.leaders.insert(group, leader),
                    None => self.leaders.remove(&group),
                };
                let layout = &self.context.config.layout;
                let is_here = pending.region == layout.region;
                let own_replica = self.own_replica(partition).filter(|_| is_here);
                if own_replica.is_some_and(Replica::is_leader) {
                    return self.route(present, pending);
                }
                // Do not use a relay here: it could refuse the request at once, and the two nodes would repeat this in a loop.
                let next = own_replica.and_then(Replica::leader).or(leader);
                let is_reachable = |next: &NodeId| {
                    *next != from && (!is_here || self.context.is_alive(*next, present.time))
                };
                match next.filter(is_reachable) {
                    Some(next) => self.forward(present.time, next, false, pending),
                    None => self.requests.park(pending),
                }
            }
        }
    }

    /// A node is gone or does not answer. It may have carried out the writes that were forwarded to it.
    pub(super) fn on_node_lost(&mut self, present: Present, node: NodeId) {
        // In this region, requests may still reach it through another node.
        let own_region = self.context.config.layout.region;
        self.leaders
            .retain(|(region, _), leader| *region == own_region || *leader != node);
        for pending in self.requests.take_after(node, 0) {
            if pending.is_write() {
                pending.reply_unknown(&mut self.services.outputs);
            } else {
                self.route(present, pending);
            }
        }
    }

    /// Routes the requests that wait for this partition's leader.
    pub(super) fn route_parked(&mut self, partition: PartitionId) {
        let layout = &self.context.config.layout;
        let waits = |pending: &Pending| layout.partition_of(&pending.request) == partition;
        let waiting = self.requests.take_parked(waits);
        self.services.to_route.extend(waiting);
    }

    /// Retries the requests for which no leader was known, and answers those whose deadline has passed.
    pub(super) fn retry(&mut self, present: Present) {
        let own = self.context.config.layout.region;
        let mut retried = self.requests.take_parked(|_| true);
        for replica in self.replicas.values_mut() {
            replica.expire(present.time, &mut self.services.outputs);
            retried.extend(replica.take_unserved());
        }
        for pending in retried {
            if pending.deadline <= present.time {
                pending.time_out(own, &mut self.services.outputs);
            } else {
                self.route(present, pending);
            }
        }
        let is_alive = |node| self.context.is_alive(node, present.time);
        for pending in self.requests.take_late(present.time, own, is_alive) {
            if pending.is_write() {
                pending.reply_unknown(&mut self.services.outputs);
            } else {
                pending.time_out(own, &mut self.services.outputs);
            }
        }
    }
}

/// Whether a request names a timestamp that is further ahead of the clock than `max_offset`.
fn is_too_far_in_future(request: &Request, wall: Wall, max_offset: Duration) -> bool {
    let limit = u64::try_from(max_offset.as_micros()).unwrap_or(u64::MAX);
    let session = request.session.latest();
    let latest = match &request.operation {
        Operation::AwaitReplication { after, .. } => session.max(*after),
        Operation::Write(write) | Operation::WriteWithTtl(write, _) => session.max(write.after),
        Operation::Read { .. }
        | Operation::List { .. }
        | Operation::ListConflicts { .. }
        | Operation::ListKeys { .. }
        | Operation::Feed { .. }
        | Operation::FeedWithKeyExpiry(_)
        | Operation::SlotFeed(..)
        | Operation::Inspect(..)
        | Operation::Evaluate(_)
        | Operation::Task(..) => session,
    };
    latest.micros > wall.0.saturating_add(limit)
}
