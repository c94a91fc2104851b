//! Client requests: validating them, and passing them to the leader of their partition.

mod client_reports;
mod doubts;

use crate::model::time::micros;
use crate::node::Node;
use crate::node::cluster::{Layout, METADATA};
use crate::node::protocol::{
    Answer, ClockReading, DiskSpace, Fenced, Forward, ProcessId, ReadClaim,
};
use crate::node::replica::Replica;
use crate::node::requests::{
    Doubt, Effect, Hop, Outlook, Pending, Reason, ReplyTo, RequestStage, Ticket,
};
use crate::node::services::{Services, StepContext};
use crate::node::timing::{PAUSED_AFTER, RELAY_AFTER};
use crate::request::{Consistency, Operation, Outcome, Refusal, Request, Unavailable};
use crate::state::WriteOp;
use crate::{
    Dependency, Duration, KeyspaceKind, Limits, NodeId, PartitionId, RegionId, Timestamp, Wall,
};

impl Node {
    /// A client of this node has sent a request.
    pub(super) fn on_client_request(&mut self, clocks: ClockReading, pending: Pending) {
        // During a pause, callers give up by themselves. What they have given up must be fenced before their next request is stamped.
        if clocks.time.since(self.retried_at) > PAUSED_AFTER {
            self.expire_and_reroute(clocks);
        }
        self.on_request(clocks, pending);
    }

    /// Another node has forwarded a request.
    pub(super) fn on_forward(
        &mut self,
        clocks: ClockReading,
        from: NodeId,
        forward: Forward,
        sent: Option<Timestamp>,
    ) {
        self.services.requests.on_received(from, forward.id);
        let timeout = Duration::from_micros(forward.timeout_micros);
        let deadline = clocks.time.after(timeout);
        let reply_to = ReplyTo::Node(from, forward.id);
        let region = self.context.config.layout.region;
        let mut pending = Pending::new(reply_to, forward.request, clocks.time..deadline, region);
        pending.may_forward = forward.may_forward;
        pending.fence = forward.fence;
        pending.sent = sent;

        // A wrong clock must not get into the log.
        let step = StepContext::new(clocks, &self.context, &mut self.services);
        if sent > Some(step.timestamp_limit()) {
            return pending.send(Answer::ClockAhead, &mut self.services.outputs);
        }

        // The request is for an earlier process. Its sender retries it elsewhere when it learns that this process has ended.
        let own = self.context.config.process;
        if forward.process.is_some_and(|meant| meant != own) {
            return pending.send(Answer::NotLeader(None), &mut self.services.outputs);
        }
        self.on_request(clocks, pending);
    }

    /// A process stops, and has received no request of this node after number `last`.
    pub(super) fn on_goodbye(
        &mut self,
        clocks: ClockReading,
        from: NodeId,
        process: ProcessId,
        last: u64,
    ) {
        let unhandled = self.services.requests.find_forwarded(|ticket, it| {
            ticket.0 > last && it.to == from && it.process == Some(process)
        });
        self.services.requests.route_again(unhandled);

        let current = self.context.report_of(from).map(|report| report.process);
        if current.is_none_or(|it| it == process) {
            self.on_disconnected(clocks, from);
        }
    }

    /// Validates a new request and routes it.
    fn on_request(&mut self, clocks: ClockReading, pending: Pending) {
        if let Err(refusal) = self.validate(clocks, &pending) {
            return pending.reply(Outcome::Refused(refusal), &mut self.services.outputs);
        }
        self.route(clocks, pending);
    }

    fn validate(&self, clocks: ClockReading, pending: &Pending) -> Result<(), Refusal> {
        let request = &pending.request;
        let layout = &self.context.config.layout;
        let limits = &layout.limits;
        if is_too_far_in_future(request, clocks.wall, layout) {
            return Err(Refusal::SessionAhead);
        }
        if !layout.keyspaces.contains_key(&request.keyspace) && !layout.is_for_stranded(request) {
            return Err(Refusal::NoKeyspace);
        }
        let partition = layout.partition_of(request);
        let is_growth = matches!(request.operation, Operation::Growth(..));
        // The home region leads a growth or a purge even if it does not have the keyspace.
        let is_probe = pending.region != layout.region
            && matches!(
                request.operation,
                Operation::AwaitReplication { .. } | Operation::Purge(..)
            );
        if layout.members(partition).is_empty() && !is_growth && !is_probe {
            return Err(Refusal::KeyspaceElsewhere);
        }
        if pending.is_from_outside(layout) {
            return Err(Refusal::KeyspaceElsewhere);
        }
        let is_task = request.operation.is_task();
        if (is_task || request.operation.may_write()) && is_task != partition.is_evaluated() {
            return Err(Refusal::MergePolicy);
        }
        let has_tables = partition.kind() == KeyspaceKind::Tables;
        if is_task && request.operation.table_task().is_some() != has_tables {
            return Err(Refusal::MergePolicy);
        }
        // The evaluator checks what command batches change.
        if request.operation.batch().is_none()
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
        if write.op.elements() > limits.parts_max {
            return Err(Refusal::TooManyParts);
        }
        let name_bytes_max = write.op.name_bytes_max(limits.key_bytes_max);
        let is_name = |name: &bytes::Bytes| (1..=name_bytes_max).contains(&name.len());
        let is_value = |value: &bytes::Bytes| value.len() <= limits.value_bytes_max;
        let (names_fit, values_fit) = match &write.op {
            WriteOp::Put { value, .. } => (true, is_value(value)),
            WriteOp::PutSiblings { values, .. } => (true, values.iter().all(is_value)),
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
            | WriteOp::Update(_)
            | WriteOp::LifecycleUpdate(..)
            | WriteOp::CausalUpdate(..)
            | WriteOp::DependentUpdate(..)
            | WriteOp::PatchedUpdate(..)
            | WriteOp::Edit(_)
            | WriteOp::Tables(_)
            | WriteOp::SetCounter(..)
            | WriteOp::Flush(_) => (true, true),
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
    pub(super) fn route(&mut self, clocks: ClockReading, mut pending: Pending) {
        let partition = self.context.config.layout.partition_of(&pending.request);
        let region = self.context.config.layout.region;
        if pending.is_abandoned(clocks.time) {
            let outcome = pending.unserved(region);
            return pending.reply(outcome, &mut self.services.outputs);
        }
        if let Some(refusal) =
            pending.refusal_if_closed(partition, &self.context.config.layout, true)
        {
            return pending.reply(refusal, &mut self.services.outputs);
        }
        if pending.region != region {
            return self.forward_to_region(clocks, partition, pending);
        }
        self.dirty.insert(partition);
        pending.claim = None;
        self.stamp(partition, &mut pending);
        let leading = self.replicas.get_mut(&partition).and_then(Replica::leading);
        if let Some((mut leading, fence)) = leading.zip(pending.fence)
            && let Err(fenced) = leading.admit(fence, pending.sent)
        {
            return self.on_fenced(clocks, pending, fenced);
        }
        // Only the leader knows what other regions have.
        let needs_leader = pending.is_write()
            || pending.request.fresh_as_of.is_some()
            || pending.request.operation.is_task()
            || matches!(pending.request.operation, Operation::StopWaiting(..));
        let consistency = self.context.config.layout.consistency(&pending.request);
        let is_eventual = !needs_leader && consistency == Consistency::Eventual;

        let Some(replica) = self.replicas.get_mut(&partition) else {
            return self.pass_on(clocks, partition, is_eventual, pending);
        };
        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
        if is_eventual && replica.can_answer(&pending.request, &self.context) {
            return replica.read_local(pending, step);
        }

        // The cluster's metadata is small, and a change of the topology may bring space.
        let write = pending.request.operation.write();
        let needs_space =
            partition.keyspace != METADATA && write.is_some_and(|it| !it.op.frees_space());
        if self.context.disk_space >= DiskSpace::Low && needs_space && replica.is_leader() {
            return pending.fail(Unavailable::DiskFull, &mut step.services.outputs);
        }

        let unserved = match replica.leading() {
            Some(mut leading) => leading.submit(pending, step),
            None => Some(pending),
        };
        if let Some(pending) = unserved {
            self.pass_on(clocks, partition, is_eventual, pending);
        }
    }

    /// Forwards a request that this node cannot serve, sends it back to the node that it came from, or parks it.
    fn pass_on(
        &mut self,
        clocks: ClockReading,
        partition: PartitionId,
        is_eventual: bool,
        pending: Pending,
    ) {
        let Layout { me, region, .. } = self.context.config.layout;
        let leader = match self.own_replica(partition) {
            Some(replica) => self.leader_of(clocks, replica),
            None => self.leaders.get(&(region, partition)).copied(),
        };
        let leader = leader.filter(|leader| *leader != me);
        let is_reachable = |node: &NodeId| self.context.is_reachable(*node, clocks.time);
        if let ReplyTo::Node(..) = pending.reply_to {
            return match leader.filter(|leader| pending.may_forward && is_reachable(leader)) {
                Some(leader) => self.forward(clocks, leader, Hop::Direct, pending),
                None => pending.send(Answer::NotLeader(leader), &mut self.services.outputs),
            };
        }
        let near = is_eventual.then(|| self.near_replica(clocks, partition));
        let relay = || self.find_relay(clocks, partition, leader);
        if let Some(relay) = near.flatten().or_else(relay) {
            return self.forward(clocks, relay, Hop::Relay, pending);
        }
        // A node without a replica asks any replica, and learns from it who leads.
        let any_replica = || {
            let has_none = self.own_replica(partition).is_none();
            // A child that waits for its copier says that it has no leader.
            let is_growth = matches!(pending.request.operation, Operation::Growth(..));
            let layout = &self.context.config.layout;
            let mut members = layout.members(partition).iter().copied();
            let any = || members.find(|it| is_growth && is_reachable(it));
            has_none.then(|| self.replica_with_leader(clocks, partition).or_else(any))?
        };
        match leader.filter(is_reachable).or_else(any_replica) {
            Some(node) => self.forward(clocks, node, Hop::Direct, pending),
            None => self.services.requests.park(pending),
        }
    }

    /// Gives the request of a client of this node its fence, if it may write or is for the evaluator.
    fn stamp(&mut self, partition: PartitionId, pending: &mut Pending) {
        let layout = &self.context.config.layout;
        if matches!(pending.reply_to, ReplyTo::Client(_))
            && pending.region == layout.region
            && (pending.is_write() || pending.request.operation.is_task())
        {
            let term = self.own_replica(partition).and_then(Replica::leader_term);
            pending.fence = Some(self.services.requests.fences.stamp(partition, term));
            pending.sent = None;
        }
    }

    /// A leader has refused the fence of a request, which had no effect.
    fn on_fenced(&mut self, clocks: ClockReading, mut pending: Pending, fenced: Fenced) {
        if let ReplyTo::Node(..) = pending.reply_to {
            return pending.send(Answer::Fenced(fenced), &mut self.services.outputs);
        }
        let partition = self.context.config.layout.partition_of(&pending.request);
        self.services.requests.fences.on_refused(partition, fenced);
        let refused = pending.fence;
        self.stamp(partition, &mut pending);
        // The same fence would be refused again at once, in a loop.
        if pending.fence == refused || pending.deadline(Outlook::Served) <= clocks.time {
            self.services.requests.park(pending);
        } else {
            self.route(clocks, pending);
        }
    }

    fn forward_to_region(
        &mut self,
        clocks: ClockReading,
        partition: PartitionId,
        mut pending: Pending,
    ) {
        // A fence holds only for the Raft group of this region.
        pending.fence = None;
        pending.sent = None;
        let layout = &self.context.config.layout;
        let replicas = layout.replicas(partition, pending.region);
        if replicas.is_empty() {
            return pending.fail(Unavailable::Region, &mut self.services.outputs);
        }
        // Without a connection the request would be lost, and nobody would send it again.
        let is_connected = |node: &NodeId| self.context.connected.contains(node);
        let connected: Vec<NodeId> = replicas.iter().copied().filter(is_connected).collect();
        let leader = self.leaders.get(&(pending.region, partition)).copied();
        let leader = leader.filter(is_connected);
        match leader.or_else(|| self.services.requests.alternate(&connected)) {
            Some(node) => self.forward(clocks, node, Hop::Direct, pending),
            None => self.services.requests.park(pending),
        }
    }

    /// The leader of a replica's group.
    ///
    /// A new replica hears from the leader only when the partition's move has begun. Until then, a relay through another replica of the layout
    /// helps, unless the leader and its followers are all outside the layout. Only the leader's hint can tell then.
    pub(super) fn leader_of(&self, clocks: ClockReading, replica: &Replica) -> Option<NodeId> {
        let partition = replica.partition();
        let is_outside = |node| {
            !self
                .context
                .config
                .layout
                .members(partition)
                .contains(&node)
        };

        let hinted = || {
            let leader = self.leader_hints.leader(clocks.time, partition)?;
            (replica.is_uninitialized() || is_outside(leader)).then_some(leader)
        };
        replica.leader().or_else(hinted)
    }

    /// The replica here, unless it is about to be deleted: its group may go on without it.
    fn own_replica(&self, partition: PartitionId) -> Option<&Replica> {
        let replica = self.replicas.get(&partition);
        replica.filter(|_| self.context.config.layout.is_own(partition))
    }

    /// If this node has no replica of a strong partition: one in its region. The leader may be far away.
    fn near_replica(&self, clocks: ClockReading, partition: PartitionId) -> Option<NodeId> {
        let layout = &self.context.config.layout;
        let is_near =
            |node: &NodeId| layout.is_near(*node) && self.context.is_reachable(*node, clocks.time);
        let mut replicas = layout.replicas(partition, RegionId::ALL).iter().copied();
        replicas.find(is_near).filter(|_| !layout.is_own(partition))
    }

    /// If this node cannot reach a partition's leader, finds another replica that can.
    fn find_relay(
        &self,
        clocks: ClockReading,
        partition: PartitionId,
        leader: Option<NodeId>,
    ) -> Option<NodeId> {
        let is_cut_off = match self.own_replica(partition) {
            Some(replica) => {
                clocks.time.since(replica.leaderless_since()) > RELAY_AFTER
                    || leader.is_some_and(|leader| self.context.is_deaf(leader))
            }
            None => leader.is_some_and(|leader| !self.context.is_reachable(leader, clocks.time)),
        };
        is_cut_off.then(|| self.replica_with_leader(clocks, partition))?
    }

    /// Another node whose replica knows a leader.
    pub(super) fn replica_with_leader(
        &self,
        clocks: ClockReading,
        partition: PartitionId,
    ) -> Option<NodeId> {
        let layout = &self.context.config.layout;
        let has_leader = |node: &NodeId| {
            let neighbour = self.context.neighbours.get(node);
            self.context.is_reachable(*node, clocks.time)
                && neighbour
                    .is_some_and(|neighbour| !neighbour.hello.leaderless.contains(&partition))
        };
        layout.members(partition).iter().copied().find(has_leader)
    }

    fn forward(&mut self, clocks: ClockReading, to: NodeId, hop: Hop, mut pending: Pending) {
        if matches!(pending.reply_to, ReplyTo::Client(_))
            && pending.fence.is_some()
            && !pending.is_clock_ahead
        {
            pending.sent = Some(self.services.timestamp(clocks));
        }

        let requests = &mut self.services.requests;
        let message = requests.forward(clocks.time, to, hop, pending, &self.context);
        self.services.outputs.push(message);
    }

    pub(super) fn on_response(
        &mut self,
        clocks: ClockReading,
        from: NodeId,
        id: u64,
        answer: Answer,
    ) {
        let ticket = Ticket(id);
        let Some((pending, forwarded)) = self.services.requests.forwarded(ticket) else {
            return;
        };
        if answer == Answer::Waiting {
            forwarded.effect = Effect::Blocked;
            return pending.announce_waiting(&mut self.services.outputs);
        }

        // UNKNOWN from a relay may only mean that the relay has lost touch with the leader. The write may still be on its way, so it
        // must be fenced off, and a trace may show that it has not run. UNKNOWN from the leader itself means that the write is in the
        // log. A fence could not stop it there, and would make the leader refuse all queued requests of this node. That price is only
        // worth a logged reply, which the next leader may have.
        let is_trace = matches!(pending.reply_to, ReplyTo::Trace(_));
        let may_find_out =
            forwarded.hop == Hop::Relay || pending.request.operation.has_logged_reply();
        if may_find_out && answer == Answer::Done(Outcome::Unknown) && !is_trace {
            return self.on_doubt(clocks, ticket, Doubt::Gone);
        }

        let forwarded_at = forwarded.at;
        let mut pending = self.services.requests.take(ticket);
        let partition = self.context.config.layout.partition_of(&pending.request);
        match answer {
            Answer::Fenced(fenced) => self.on_fenced(clocks, pending, fenced),
            Answer::Waiting => {}
            Answer::ClockAhead if matches!(pending.reply_to, ReplyTo::Client(_)) => {
                pending.is_clock_ahead = true;
                self.route(clocks, pending);
            }
            Answer::ClockAhead => pending.send(answer, &mut self.services.outputs),
            Answer::Done(outcome) => {
                if let ReplyTo::Trace(write) = pending.reply_to {
                    return self.services.verdicts.push((write, outcome));
                }
                if let (ReplyTo::IncomingWait(partition, wait), Outcome::Replicated(applied)) =
                    (pending.reply_to, &outcome)
                {
                    self.with_leader(partition, clocks, |leading, _| {
                        leading.on_version_vector(wait, pending.region, applied);
                    });
                }
                pending.reply(outcome, &mut self.services.outputs);
            }
            Answer::Timed(outcome, times) => {
                let times = times.with_forwarding(pending.arrived, forwarded_at, clocks.time);
                let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
                step.reply_timed(pending, outcome, times);
            }
            Answer::Unconfirmed(outcome, claim) => {
                if self.confirm(clocks, partition, claim) {
                    pending.reply(outcome, &mut self.services.outputs);
                } else {
                    self.on_not_leader(clocks, from, None, pending);
                }
            }
            Answer::NotLeader(leader) => self.on_not_leader(clocks, from, leader, pending),
        }
    }

    /// Whether the replica here still follows the leader that has answered a read.
    fn confirm(&mut self, clocks: ClockReading, partition: PartitionId, claim: ReadClaim) -> bool {
        // Its next vote carries this time to the next leader, for which expired values then stay expired.
        self.services.see_timestamp(clocks, claim.clock);

        let raft = self.replicas.get(&partition).and_then(Replica::raft);
        raft.is_some_and(|raft| raft.confirms(claim.leadership))
    }

    /// A request has reached a node that does not lead. Nothing was appended, so it is safe to try again.
    fn on_not_leader(
        &mut self,
        clocks: ClockReading,
        from: NodeId,
        leader: Option<NodeId>,
        mut pending: Pending,
    ) {
        let partition = self.context.config.layout.partition_of(&pending.request);
        let group = (pending.region, partition);
        match leader {
            Some(leader) => self.leaders.insert(group, leader),
            None => self.leaders.remove(&group),
        };

        let layout = &self.context.config.layout;
        let is_here = pending.region == layout.region;
        let own_replica = self.own_replica(partition).filter(|_| is_here);
        if own_replica.is_some_and(Replica::is_leader) {
            return self.route(clocks, pending);
        }

        // Do not use a relay here: it could refuse the request at once, and the two nodes would repeat this in a loop.
        let next = own_replica.and_then(Replica::leader).or(leader);
        let is_reachable = |next: &NodeId| {
            *next != from && (!is_here || self.context.is_reachable(*next, clocks.time))
        };
        let next = next.filter(is_reachable);
        self.stamp(partition, &mut pending);
        match next {
            Some(next) => self.forward(clocks, next, Hop::Direct, pending),
            None => self.services.requests.park(pending),
        }
    }

    /// Gives up the requests whose deadline has passed, and routes those again for which no leader was known.
    pub(super) fn expire_and_reroute(&mut self, clocks: ClockReading) {
        self.retried_at = clocks.time;

        let Services {
            requests, outputs, ..
        } = &mut self.services;
        let will_answer = |partition, index| {
            let replica = self.replicas.get(&partition);
            replica.is_some_and(|it| it.will_answer(index))
        };
        if requests.expire(clocks.time, &self.context, will_answer, outputs) {
            for replica in self.replicas.values_mut() {
                replica.retain_requests(&mut |ticket, _| requests.contains(ticket));
            }
        }

        requests.unpark(&self.context.config.layout, |partition, stage| {
            let replica = self.replicas.get(&partition);
            let is_for_successor = matches!(stage, RequestStage::Queued(Reason::Successor));
            !(is_for_successor && replica.is_some_and(Replica::awaits_successor))
        });
        self.repeat_outcome_queries(clocks);
        self.route_returned(clocks);
    }
}

/// Whether a request names a timestamp that is further ahead of the clock than `max_offset`, and must wait for it or follow it.
///
/// After a clock error, the timestamps of a region stay ahead. A session that has seen them here waits for nothing.
fn is_too_far_in_future(request: &Request, wall: Wall, layout: &Layout) -> bool {
    let limit = wall.0.saturating_add(micros(layout.limits.max_offset));
    let operation = &request.operation;
    let after = if let Operation::AwaitReplication { after, .. } = operation {
        Some(*after)
    } else {
        operation.write().map(|write| write.after)
    };
    let is_here = |seen: &Dependency| {
        [layout.region, RegionId::ALL].contains(&seen.origin) || seen.at == layout.region
    };
    let elsewhere = request.session.dependencies().filter(|seen| !is_here(seen));
    let mut named = elsewhere.map(|seen| seen.timestamp).chain(after);
    named.any(|timestamp| timestamp.micros > limit)
}
