//! Commands on their way to the leaders, and the attempts that carry them.

use bytes::Bytes;
use sterna_core::evaluation::{ClientId, CommandBatch, Reply, Task, TrackingHints};
use sterna_core::{Duration, Feature, Operation, Time};
use sterna_evaluator::{Blocks, find, is_allowed};

use crate::blocking::{BlockTimeout, Blocked, Share, patience};
use crate::circumstances::Circumstances;
use crate::failure::Failure;
use crate::scripts::{Added, Scripts};
use crate::slots::Slots;

/// How long an attempt waits for a leader. Jedis, whose timeout is the shortest, waits for two seconds. It must get an error before, or it
/// closes the connection.
pub const TIMEOUT: Duration = Duration::from_millis(1900);

/// A command batch, until its first statements have their replies. A [`Dispatcher`](crate::Dispatcher) drives it.
#[derive(Debug)]
pub struct Call {
    pub(crate) batch: CommandBatch,
    pub(crate) kind: Kind,
    pub(crate) slots: Slots,
    /// `None` if its statements are for several partitions.
    pub(crate) partition: Option<u16>,
    /// Its client caches keys, and does not want to hear of its own writes.
    silent_client: Option<ClientId>,
    /// When its last attempts were sent, until their results have been looked at.
    pub(crate) sent_at: Option<Time>,
    /// Those of them that are under way.
    pub(crate) sent: Vec<Sent>,
    /// Those that have failed, by partition.
    pub(crate) failures: Vec<(u16, Failure)>,
    /// Whether it has paused since they failed.
    pub(crate) has_paused: bool,
    /// What its only partition has replied.
    pub(crate) replies: Vec<Reply>,
}

/// An attempt that is under way.
#[derive(Debug)]
pub(crate) struct Sent {
    pub(crate) partition: u16,
    /// The client's statements in it.
    pub(crate) batch: CommandBatch,
    /// The statements for scripts that it has besides.
    pub(crate) added: Option<Added>,
}

/// How a call is sent.
#[derive(Debug)]
pub(crate) enum Kind {
    /// Commands of the client that do not wait.
    Pipeline,
    /// What the endpoint itself asks. No library repeats it.
    Internal,
    /// It deletes page by page, and is sent again for each page.
    Flush {
        /// Whether it has deleted a page.
        has_begun: bool,
    },
    /// It waits for something to take.
    Blocking(Blocked),
}

/// A request to the leader of a partition.
#[derive(Clone, PartialEq, Debug)]
pub struct Attempt {
    /// The number of the partition.
    pub partition: u16,
    /// What its leader must do.
    pub operation: Operation,
    /// How long it may wait for something to take, beyond [`TIMEOUT`].
    pub wait: Duration,
}

impl Call {
    /// For the commands of a client. One that waits or flushes must be the only statement.
    pub fn new(mut batch: CommandBatch, slots: Slots, silent_client: Option<ClientId>) -> Self {
        let only = match &*batch.statements {
            [statement] if statement.watched.is_none() => statement.commands.first(),
            _ => None,
        };
        let kind = match only.map_or(BlockTimeout::None, |command| patience(command)) {
            BlockTimeout::None => Kind::Pipeline,
            BlockTimeout::Flush => Kind::Flush { has_begun: false },
            BlockTimeout::Endless => Kind::Blocking(Blocked::new(&batch, None)),
            BlockTimeout::Limited(timeout) => Kind::Blocking(Blocked::new(&batch, Some(timeout))),
        };
        batch.may_wait = matches!(kind, Kind::Flush { .. });
        Self {
            partition: slots.common_partition(&batch.statements),
            batch,
            kind,
            slots,
            silent_client,
            sent_at: None,
            sent: Vec::new(),
            failures: Vec::new(),
            has_paused: false,
            replies: Vec::new(),
        }
    }

    /// For a command of the endpoint itself. Without a partition, it is routed like that of a client.
    pub fn internal(batch: CommandBatch, slots: Slots, partition: Option<u16>) -> Self {
        let call = Self::new(batch, slots, None);
        Self {
            kind: Kind::Internal,
            partition: partition.or(call.partition),
            ..call
        }
    }

    /// Begins the attempt for the share of a partition.
    pub(crate) fn attempt(
        &mut self,
        partition: u16,
        share: Share,
        now: &Circumstances,
        scripts: &Scripts,
    ) -> Attempt {
        let Share {
            mut batch,
            since,
            wait,
        } = share;
        let hints = self.cache_hints(&batch);
        self.sent.push(Sent {
            partition,
            batch: batch.clone(),
            added: scripts.add_statements(&mut batch),
        });
        let operation = if Feature::Tasks.is_in(now.cluster_version) {
            Operation::Task(
                partition,
                Box::new(Task::Commands {
                    batch,
                    since,
                    hints,
                }),
            )
        } else {
            Operation::Evaluate(Box::new(batch))
        };
        Attempt {
            partition,
            operation,
            wait,
        }
    }

    /// What a share means for clients that cache keys.
    fn cache_hints(&self, batch: &CommandBatch) -> TrackingHints {
        let is_flush = |command: &Vec<Bytes>| {
            let found = command.first().and_then(|name| find(name));
            found.is_some_and(|found| found.blocks == Blocks::UntilFinished)
                && is_allowed(&batch.access, command)
        };
        let is_alone = matches!(self.kind, Kind::Flush { .. });
        let may_flush = batch.statements.iter();
        let may_flush = may_flush.filter(|statement| is_alone || statement.watched.is_some());
        TrackingHints {
            unless: self.silent_client.filter(|_| may_write(batch)),
            is_flush: may_flush
                .flat_map(|statement| &statement.commands)
                .any(is_flush),
        }
    }
}

/// Whether a command batch has more than commands that only read.
pub(crate) fn may_write(batch: &CommandBatch) -> bool {
    let commands = batch
        .statements
        .iter()
        .flat_map(|statement| &statement.commands);
    let mut names = commands.filter_map(|command| command.first());
    names.any(|name| find(name).is_none_or(|found| found.is_write || found.is_plain))
}
