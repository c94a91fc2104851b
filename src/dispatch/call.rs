//! A call is a command batch on its way to the leaders. An attempt is one request that carries all or part of it.

use bytes::Bytes;
use sterna_core::evaluation::{ClientId, CommandBatch, Reply, Task, TrackingHints};
use sterna_core::{Duration, Feature, Operation, Time};
use sterna_evaluator::{Blocks, find, is_allowed, needs_logged_reply};

use crate::blocking::{BlockTimeout, BlockingState, SubBatch, block_timeout};
use crate::context::DispatchContext;
use crate::dispatcher::leaderless_timeout;
use crate::failure::Failure;
use crate::scripts::{ScriptStatements, Scripts};
use crate::slots::Slots;

/// How long an attempt waits for a leader.
pub const TIMEOUT: Duration = sterna_core::node::COMMAND_TIMEOUT;

/// A command batch in progress, driven by a [`Dispatcher`](crate::Dispatcher). It ends when a prefix of its statements is answered.
#[derive(Debug)]
pub struct Call {
    pub(crate) batch: CommandBatch,
    pub(crate) kind: CallKind,
    pub(crate) slots: Slots,
    /// Replaces `slots` when the results of the latest attempts are handled.
    pub(crate) next_slots: Option<Slots>,
    /// `None` if the statements span several partitions.
    pub(crate) partition: Option<u16>,
    /// The client, if it uses `CLIENT TRACKING` with `NOLOOP`.
    noloop_client: Option<ClientId>,
    /// When the latest attempts were sent.
    pub(crate) sent_at: Option<Time>,
    pub(crate) in_flight: Vec<InFlightAttempt>,
    /// The failures of the latest attempts, by partition.
    pub(crate) failures: Vec<(u16, Failure)>,
    /// Whether the retry delay after `failures` has passed.
    pub(crate) has_paused: bool,
    /// The replies, if the call has a single partition.
    pub(crate) replies: Vec<Reply>,
}

/// An attempt that awaits its result.
#[derive(Debug)]
pub(crate) struct InFlightAttempt {
    pub(crate) partition: u16,
    /// The client's statements.
    pub(crate) batch: CommandBatch,
    /// The `SCRIPT` statements that were sent with `batch`.
    pub(crate) injected: Option<ScriptStatements>,
}

/// How a call is sent.
#[derive(Debug)]
pub(crate) enum CallKind {
    /// Non-blocking commands of the client.
    Pipeline,
    /// A command that the endpoint generates. No client library retries it.
    Internal,
    /// `FLUSHDB` or `FLUSHALL`, which takes one attempt for each page of keys.
    Flush {
        /// Whether any page is deleted.
        has_begun: bool,
    },
    Blocking(BlockingState),
}

/// A request to the leader of a partition.
#[derive(Clone, PartialEq, Debug)]
pub struct Attempt {
    /// The number of the partition.
    pub partition: u16,
    /// The operation for the leader.
    pub operation: Operation,
    /// How long the operation may block, in addition to [`TIMEOUT`].
    pub wait: Duration,
}

impl Call {
    /// Creates a call for a client's commands. A blocking command or a flush must be the only statement.
    pub fn new(mut batch: CommandBatch, slots: Slots, noloop_client: Option<ClientId>) -> Self {
        let only = match &*batch.statements {
            [statement] if statement.watched.is_none() => statement.commands.first(),
            _ => None,
        };
        let kind = match only.map_or(BlockTimeout::None, |command| block_timeout(command)) {
            BlockTimeout::None => CallKind::Pipeline,
            BlockTimeout::Flush => CallKind::Flush { has_begun: false },
            BlockTimeout::Unlimited => CallKind::Blocking(BlockingState::new(&batch, None)),
            BlockTimeout::Limited(timeout) => {
                CallKind::Blocking(BlockingState::new(&batch, Some(timeout)))
            }
        };
        batch.may_wait = matches!(kind, CallKind::Flush { .. });
        Self {
            partition: slots.common_partition(&batch.statements),
            batch,
            kind,
            slots,
            next_slots: None,
            noloop_client,
            sent_at: None,
            in_flight: Vec::new(),
            failures: Vec::new(),
            has_paused: false,
            replies: Vec::new(),
        }
    }

    /// Creates a call for a command that the endpoint generates. Without `partition`, it is routed like a client's command.
    pub fn internal(batch: CommandBatch, slots: Slots, partition: Option<u16>) -> Self {
        let call = Self::new(batch, slots, None);
        Self {
            kind: CallKind::Internal,
            partition: partition.or(call.partition),
            ..call
        }
    }

    /// The names of the statements that work only because the keyspace has a single partition.
    pub fn cross_slot_commands(&self) -> impl Iterator<Item = &'static str> {
        let statements = self.batch.statements.iter();
        statements
            .filter(|it| self.slots.count == 1 && !self.slots.suits_partitions(it))
            .map(|statement| {
                let command = statement
                    .commands
                    .first()
                    .filter(|_| statement.watched.is_none());
                command
                    .and_then(|it| find(it.first()?))
                    .map_or("exec", |it| it.name)
            })
    }

    /// Routes the call again after a growth, even if it was created for a specific partition.
    pub fn follow(&mut self, slots: Slots) {
        self.next_slots = Some(slots).filter(|it| it.count != self.slots.count);
    }

    /// Builds the attempt for a partition, and records it as in flight.
    pub(crate) fn attempt(
        &mut self,
        partition: u16,
        sub_batch: SubBatch,
        context: &DispatchContext,
        scripts: &Scripts,
    ) -> Attempt {
        let (mut batch, since) = (sub_batch.batch, sub_batch.since);
        let hints = self.tracking_hints(&batch);
        self.in_flight.push(InFlightAttempt {
            partition,
            batch: batch.clone(),
            injected: scripts.add_statements(&mut batch),
        });

        let is_logged = Feature::LoggedReplies.is_in(context.cluster_version)
            && batch.statements.iter().any(needs_logged_reply);
        let operation = if is_logged {
            // `refuse_after` does not shorten blocking commands.
            let is_blocking = matches!(self.kind, CallKind::Blocking(_));
            let task = Task::LoggedCommands {
                batch,
                since,
                hints,
                patience: leaderless_timeout(context.refuse_after.filter(|_| !is_blocking)),
            };
            Operation::Task(partition, Box::new(task))
        } else {
            let task = Task::Commands {
                batch,
                since,
                hints,
            };
            Operation::Task(partition, Box::new(task))
        };
        Attempt {
            partition,
            operation,
            wait: sub_batch.wait,
        }
    }

    /// Tells the leader how a batch affects client-side caches.
    fn tracking_hints(&self, batch: &CommandBatch) -> TrackingHints {
        let is_flush = |command: &Vec<Bytes>| {
            let found = command.first().and_then(|name| find(name));
            found.is_some_and(|found| found.blocks == Blocks::UntilFinished)
                && is_allowed(&batch.access, command)
        };
        let is_flush_call = matches!(self.kind, CallKind::Flush { .. });
        let may_flush = batch.statements.iter();
        let may_flush = may_flush.filter(|statement| is_flush_call || statement.watched.is_some());
        TrackingHints {
            noloop_client: self.noloop_client.filter(|_| may_write(batch)),
            is_flush: may_flush.flat_map(|it| &it.commands).any(is_flush),
        }
    }
}

/// Whether any command of a batch is not known to be read-only.
pub fn may_write(batch: &CommandBatch) -> bool {
    let commands = batch.statements.iter().flat_map(|it| &it.commands);
    let mut names = commands.filter_map(|command| command.first());
    names.any(|name| find(name).is_none_or(|found| found.is_write || found.is_plain))
}
