//! Simulated Redis connections. As in the server, their pipelines pass through a [`Dispatcher`] and their node to the evaluator.

mod checker;
mod commands;
mod leases;
mod scenarios;
mod store;

use std::collections::{BTreeMap, VecDeque};

use sterna_core::evaluation::{Access, CommandBatch, Reply, WatchedKey};
use sterna_core::node::{Changed, Input, Invalidation, RequestId};
use sterna_core::{
    NodeId, Outcome, PartitionId, Refusal, RegionId, Request, Session, Unavailable, WhenBehind,
};
use sterna_dispatch::{
    Action, Attempt, Call, DispatchContext, Dispatcher, Failure, FailureKind, Port, RETRY_DELAY,
    Scripts, Slots, TIMEOUT, replies_of,
};
use sterna_evaluator::Evaluator;
use sterna_test_support::history::SimResult;

use crate::layout::{QUEUES, partition_count, partitions_of};
use crate::simulation::{MILLISECOND, Simulation};

use checker::Checker;
use commands::{Command, Semantics};

/// The number of connections that send random commands.
const RANDOM_COUNT: usize = 5;
/// The requests of other clients have lower numbers.
const FIRST_REQUEST: u64 = 1 << 40;

/// A client's connection, with a private database. It reconnects after a restart of its node.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Connection {
    node: u32,
    dispatcher: Dispatcher,
    call: Option<Call>,
    /// The commands without a reply.
    pipeline: VecDeque<Command>,
    /// The last pipeline was sent after the faults had ended.
    must_succeed: bool,
    is_random: bool,
    is_disconnected: bool,
    /// The connection is no longer driven, as after `CLIENT KILL`.
    is_killed: bool,
    in_flight: usize,
    /// Whether any of its attempts has ended.
    has_result: bool,
    /// How many pipelines it has sent, and how many rounds of attempts for the last one.
    pipelines: usize,
    attempts: usize,
    last_reply: Option<Reply>,
    /// The register that it has watched for its next transaction, with its partition.
    watched: Option<(u16, WatchedKey)>,
    /// Event numbers by partition: of the last attempt, of the last invalidation of the cached key that reached the node, and of the last
    /// invalidation that was delivered to the client.
    last_attempt: BTreeMap<u16, u64>,
    last_invalidation: BTreeMap<u16, u64>,
    last_delivered: BTreeMap<u16, u64>,
}

/// All connections of a run.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Connections {
    all: Vec<Connection>,
    /// The connection and the partition of each attempt that is in flight.
    attempts: BTreeMap<RequestId, (usize, u16)>,
    /// The counter for request ids, event numbers and unique values.
    last_number: u64,
    scripts: Scripts,
    checker: Checker,
    /// Reads disks as a new leader would.
    inspector: Evaluator,
    is_healthy: bool,
    is_paused: bool,
    /// A scripted scenario is running, which depends on timing.
    pub(crate) is_in_scenario: bool,
    /// The extra evaluation time of the next round with a blocking command, and of every other round, in microseconds.
    slow_script: u64,
    slow_rounds: u64,
}

impl Connections {
    pub(crate) fn has_attempt(&self, id: RequestId) -> bool {
        self.attempts.contains_key(&id)
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn get(&mut self, number: usize) -> SimResult<&mut Connection> {
        let found = self.all.get_mut(number);
        found.ok_or_else(|| format!("there is no connection {number}"))
    }

    /// Whether all pipelines are answered.
    pub(crate) fn are_idle(&self) -> bool {
        let mut open = self.all.iter().filter(|it| !it.is_killed);
        open.all(|it| it.pipeline.is_empty())
    }

    /// Whether a trim is unanswered.
    pub(crate) fn are_trimming(&self) -> bool {
        let mut next = self.all.iter().filter_map(|it| it.pipeline.front());
        next.any(|command| matches!(command.semantics, Semantics::Trim))
    }

    pub(crate) fn expect_success(&mut self) {
        self.is_healthy = true;
    }

    /// Pauses or resumes the random workload.
    pub(crate) fn pause(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }
}

impl Simulation {
    /// Opens the connections that send random commands. Some share a node.
    pub(crate) fn open_connections(&mut self) {
        let nodes = self.nodes();
        let shared = self.rng.choice(&nodes).copied();
        for number in 0..RANDOM_COUNT {
            let random = self.rng.choice(&nodes).copied();
            if let Some(node) = if number < 2 { shared } else { random } {
                self.connections.all.push(Connection {
                    node: node.0,
                    is_random: true,
                    ..Connection::default()
                });
            }
        }
    }

    /// Starts the random connections of a node that has started.
    pub(crate) fn connect(&mut self, node: NodeId) -> SimResult {
        let all = self.connections.all.iter().enumerate();
        let local = all.filter(|(_, it)| it.node == node.0 && it.is_random);
        let local: Vec<usize> = local.map(|(number, _)| number).collect();
        for &number in &local {
            self.drive_within(100 * MILLISECOND, node, number);
        }
        self.track_keys(node)
    }

    /// Tells a node the keyspace whose keys its connections cache. A growth changes its id.
    pub(crate) fn track_keys(&mut self, node: NodeId) -> SimResult {
        if !self
            .connections
            .all
            .iter()
            .any(|it| it.node == node.0 && it.is_random)
        {
            return Ok(());
        }
        let keyspace = self.machine(node)?.layout.current_id(QUEUES);
        self.input(node, Input::Tracked([keyspace].into()))
    }

    /// Whether a partition serves connections, or did so before a growth.
    pub(crate) fn has_queues(&self, partition: PartitionId) -> bool {
        [QUEUES, self.layout.current_id(QUEUES)].contains(&partition.keyspace)
    }

    /// Resets the connections of a node whose process has ended. Their unanswered commands have unknown outcomes.
    pub(crate) fn end_connections(&mut self, node: NodeId) -> SimResult {
        for number in 0..self.connections.all.len() {
            let connection = self.connections.get(number)?;
            if connection.node != node.0 {
                continue;
            }
            let new = Connection {
                node: node.0,
                is_random: connection.is_random,
                ..Connection::default()
            };
            let unknown = Reply::Error("UNKNOWN the connection has ended".into());
            for command in std::mem::replace(connection, new).pipeline {
                self.connections
                    .checker
                    .on_reply(number, &command, &unknown)?;
            }
            let attempts = &mut self.connections.attempts;
            attempts.retain(|_, (of, _)| *of != number);
        }
        Ok(())
    }

    /// The node of some connection, and another node to which it sends commands.
    pub(crate) fn draw_route_to_leader(&mut self) -> Option<(NodeId, NodeId)> {
        let node = NodeId(self.rng.choice(&self.connections.all)?.node);
        let partition = self.rng.choice(partitions_of(&self.layout, QUEUES))?;
        let leader = *self.view_of(node)?.leaders.get(&partition)?;
        (leader != node).then_some((node, leader))
    }

    fn group_of_connection(&self, number: usize) -> RegionId {
        let node = self.connections.all.get(number).map_or(0, |it| it.node);
        self.group_of(self.region_of(NodeId(node)))
    }

    fn send_pipeline(&mut self, number: usize, commands: Vec<Command>) -> SimResult {
        let node = NodeId(self.connections.get(number)?.node);
        let is_steady = !self.regions.is_changing(self.region_of(node));
        let must_succeed = self.connections.is_healthy && is_steady;
        self.trace(|| format!("connection {number} at {} sends {commands:?}", node.0));
        for command in &commands {
            self.connections.checker.on_sent(command);
        }
        let connection = self.connections.get(number)?;
        (connection.pipeline, connection.must_succeed) = (commands.into(), must_succeed);
        (connection.is_disconnected, connection.attempts) = (false, 0);
        connection.pipelines += 1;
        self.drive_connection(number)
    }

    /// Does what the dispatcher of a connection decides, until it has to wait.
    pub(crate) fn drive_connection(&mut self, number: usize) -> SimResult {
        let node = NodeId(self.connections.get(number)?.node);
        let present = self.present(node);
        let cluster_version = self.machine(node)?.layout.cluster_version;
        let first = partitions_of(&self.machine(node)?.layout, QUEUES)
            .first()
            .copied();
        let slots = Slots::new(first, Port::Standalone, 0);
        let Connections {
            all,
            scripts,
            is_paused,
            ..
        } = &mut self.connections;
        let Some(connection) = all.get_mut(number).filter(|it| !it.is_killed) else {
            return Ok(());
        };
        if connection.call.is_none() && !connection.dispatcher.buffers_replies() {
            connection
                .last_delivered
                .clone_from(&connection.last_invalidation);
        }
        if connection.pipeline.is_empty() {
            connection.dispatcher.on_idle();
            if !connection.is_random {
                return Ok(());
            }
            if *is_paused {
                self.drive_within(500 * MILLISECOND, node, number);
                return Ok(());
            }
            let commands = self.draw_pipeline(number);
            return self.send_pipeline(number, commands);
        }
        let call = connection.call.get_or_insert_with(|| {
            let statements = connection.pipeline.iter().map(|it| it.statement.clone());
            let batch = CommandBatch {
                protocol: 2,
                access: Access::default(),
                may_wait: false,
                statements: statements.collect(),
            };
            Call::new(batch, slots, None)
        });
        call.follow(slots);

        // Some clients of random connections leave while they wait.
        let next = connection.pipeline.front();
        connection.is_disconnected |= connection.is_random
            && connection.attempts > 0
            && next.is_some_and(|it| matches!(it.semantics, Semantics::Pop(_)))
            && self.rng.u8(0..4) == 0;
        let context = DispatchContext {
            now: present.time,
            wall: present.wall,
            cluster_version,
            free_bytes: usize::MAX,
            is_disconnected: connection.is_disconnected,
            unblock_reply: connection.is_disconnected.then_some(Reply::NullArray),
            ..DispatchContext::default()
        };
        match connection.dispatcher.next(call, &context, scripts) {
            Action::Pause => {
                let pause = u64::try_from(RETRY_DELAY.as_micros()).unwrap_or(0);
                self.drive_at(self.now + pause, node, number);
                Ok(())
            }
            Action::Send(attempts) => {
                connection.in_flight = attempts.len();
                connection.attempts += 1;
                let mut attempts = attempts.into_iter();
                attempts.try_for_each(|attempt| self.send_attempt(node, number, attempt))
            }
            Action::Reply(replies) => {
                connection.call = None;
                self.on_replies(node, number, replies)
            }
        }
    }

    fn send_attempt(&mut self, node: NodeId, number: usize, attempt: Attempt) -> SimResult {
        let event = self.connections.next_number();
        let layout = &self.machine(node)?.layout;
        let keyspace = layout.current_id(QUEUES);
        let count = partition_count(layout, QUEUES);
        for child in self.final_numbers(QUEUES, attempt.partition, count) {
            self.connections
                .get(number)?
                .last_attempt
                .insert(child, event);
        }

        let id = RequestId(FIRST_REQUEST + event);
        let attempts = &mut self.connections.attempts;
        attempts.insert(id, (number, attempt.partition));
        let arrived = self.present(node).time;
        let request = Box::new(Request {
            region: None,
            keyspace,
            operation: attempt.operation,
            consistency: None,
            session: Session::default(),
            fresh_as_of: None,
            wait: attempt.wait,
            when_behind: WhenBehind::Refuse,
        });
        let deadline = arrived.after(TIMEOUT + attempt.wait);
        let input = Input::Request {
            id,
            request,
            arrived,
            deadline,
        };
        self.input(node, input)
    }

    /// Passes the outcome of an attempt to its dispatcher.
    pub(crate) fn on_attempt_ended(&mut self, node: NodeId, id: RequestId, mut outcome: Outcome) {
        self.trace(|| format!("{} answers {id:?}: {outcome:?}", node.0));
        // Nodes that have switched no longer know the old keyspace.
        if outcome == Outcome::Refused(Refusal::NoKeyspace) && self.growths.concern(QUEUES) {
            outcome = Outcome::Unavailable(Unavailable::Growing);
        }
        if outcome == Outcome::Unavailable(Unavailable::Growing) {
            self.count("attempts during a switch");
        }

        let connections = &mut self.connections;
        let Some((number, partition)) = connections.attempts.remove(&id) else {
            return;
        };
        let Some(connection) = connections.all.get_mut(number) else {
            return;
        };
        let result = replies_of(outcome).map_err(|outcome| Failure {
            kind: FailureKind::of(&outcome),
            message: format!("{outcome:?}").into(),
        });
        if let Some(call) = &mut connection.call {
            connection
                .dispatcher
                .on_result(call, partition, result, &connections.scripts);
        }
        connection.has_result = true;
        connection.in_flight -= 1;
        if connection.in_flight == 0 {
            self.drive_within(200, node, number);
        }
    }

    /// Checks the replies to a prefix of a connection's pipeline.
    fn on_replies(&mut self, node: NodeId, number: usize, replies: Vec<Reply>) -> SimResult {
        self.trace(|| format!("connection {number} gets {replies:?}"));
        for reply in replies {
            let connection = self.connections.get(number)?;
            let command = connection
                .pipeline
                .pop_front()
                .ok_or("a reply without a command")?;
            let has_failed = matches!(&reply, Reply::Error(text) if !command.may_be_refused(text));
            if has_failed && connection.must_succeed && !connection.is_disconnected {
                return Err(format!(
                    "a healthy cluster answers {command:?} with {reply:?}"
                ));
            }
            if let Semantics::Cache(partition) = command.semantics
                && !has_failed
                && connection.last_delivered.get(&partition)
                    > connection.last_attempt.get(&partition)
            {
                return Err("a client caches a value after its invalidation".to_owned());
            }
            if let Semantics::Watch(partition) = command.semantics {
                connection.watched = command.watched_key(&reply).map(|key| (partition, key));
            }
            connection.last_reply = Some(reply.clone());
            let what = self
                .connections
                .checker
                .on_reply(number, &command, &reply)?;
            self.count(what);
        }
        let connection = self.connections.get(number)?;
        let is_done = connection.pipeline.is_empty();
        if !is_done {
            self.drive_within(200, node, number);
        } else if connection.is_random {
            self.drive_within(200 * MILLISECOND, node, number);
        }
        Ok(())
    }

    /// Records an invalidation for all connections of a node.
    pub(crate) fn on_invalidation(&mut self, node: NodeId, invalidation: &Invalidation) {
        let Invalidation::Changed(Changed::Keys(keys, _)) = invalidation else {
            return;
        };
        let event = self.connections.next_number();
        let count = self.final_count(QUEUES);
        for partition in 0..count {
            let cached = commands::key(partition, count, "cached");
            if keys.iter().any(|key| *key == cached) {
                let all = self.connections.all.iter_mut();
                for connection in all.filter(|it| it.node == node.0) {
                    connection.last_invalidation.insert(partition, event);
                }
            }
        }
    }
}
