//! Runs the commands of one request, for a client that has no connection. Only its session outlasts the request.
//!
//! [`steps`] decides whether and how a command runs, [`session`] waits for the client's earlier writes and notes its new ones, and
//! [`records`] feeds the metrics and the logs.

mod records;
mod session;
mod steps;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::Session;
use sterna_core::evaluation::{CommandBatch, Statement};
use sterna_core::node::Topic;
use sterna_dispatch::{
    Action, Call, DispatchContext, Dispatcher, Failure, FailureKind, Port, RETRY_DELAY, Slots,
};
use sterna_evaluator::Reply;
use sterna_placement::Keyspace;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::api::{Api, Budget, Error, NodeHandle};
use crate::node::ClientWrites;

use super::attempts::is_write;
use super::{
    BATCH_BYTES_FULL, BATCH_COMMANDS_MAX, KeyPager, KeysCommand, PageSource, Sender, failure, size,
    slots_of, wrong_arity,
};

use steps::Step;

/// How long attempts without effect are repeated. That outlasts an election, and is well within the time limit of an edge function.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// A command that begins with its name, or the error for one that the protocol could not read.
pub(crate) type Command = Result<Vec<Bytes>, Bytes>;

/// The state of one request.
#[derive(Debug)]
pub(crate) struct Runner<'a> {
    sender: Sender<'a>,
    /// The keyspace as it was when the request began.
    keyspace: &'a Keyspace,
    /// Cancelled when the node shuts down.
    shutdown: &'a CancellationToken,
    budget: Budget,
    session: Session,
    began: Instant,
    /// Chooses the partition for commands without keys.
    number: u64,
    dispatcher: Dispatcher,
    /// The partitions whose leaders have answered a command that may write.
    written: BTreeSet<u16>,
}

impl<'a> Runner<'a> {
    /// Fails if the caller cannot use its keyspace through this node now.
    pub(crate) fn new<N: NodeHandle>(
        sender: Sender<'a>,
        session: Session,
        shutdown: &'a CancellationToken,
        api: &'a Api<N>,
    ) -> Result<Self, Error> {
        let mut request = api.command_context(sender.caller, Duration::ZERO)?;
        request.session = session;
        api.refuse_if_full(&request)?;

        Ok(Self {
            sender,
            keyspace: request.keyspace,
            shutdown,
            budget: api.budget_for(&request),
            session: request.session,
            began: Instant::now(),
            number: fastrand::u64(..),
            dispatcher: Dispatcher::default(),
            written: BTreeSet::new(),
        })
    }

    /// The budget for the memory of the commands and their replies.
    pub(crate) fn budget(&self) -> Budget {
        self.budget.clone()
    }

    /// Runs commands in order, and passes on one reply for each. An error of one does not keep the others from running.
    pub(crate) async fn run_pipeline<N: NodeHandle>(
        &mut self,
        commands: Vec<Command>,
        on_reply: &mut impl FnMut(Reply),
        api: &Api<N>,
    ) {
        let caught_up = self.catch_up(&commands, api).await;
        let mut batch = Vec::new();
        let mut batch_bytes = 0;

        for command in commands {
            let step = caught_up.clone().and_then(|()| self.step(&command, api));
            let is_full = batch.len() >= BATCH_COMMANDS_MAX || batch_bytes >= BATCH_BYTES_FULL;
            if is_full || !matches!(step, Ok(Step::Batched)) {
                self.run_batch(std::mem::take(&mut batch), on_reply, api)
                    .await;
                batch_bytes = 0;
            }

            let command = command.unwrap_or_default();
            self.record_arrival(&command, step.as_ref().err(), api);
            let began = Instant::now();
            let reply = match step {
                Err(text) => {
                    on_reply(Reply::Error(text));
                    continue;
                }
                Ok(Step::Batched) => {
                    batch_bytes += size(command.iter());
                    batch.push(statement(command));
                    continue;
                }
                Ok(Step::Flush) => {
                    self.run_batch(vec![statement(command)], on_reply, api)
                        .await;
                    continue;
                }
                Ok(Step::Publish(name)) => self.publish(name, &command, api),
                Ok(Step::AllKeys(on_keys)) => Box::pin(self.run_on_all_keys(&on_keys, api)).await,
            };
            self.record_replies(
                &[statement(command)],
                std::slice::from_ref(&reply),
                began,
                api,
            );
            on_reply(reply);
        }
        self.run_batch(batch, on_reply, api).await;
    }

    /// Runs commands as a transaction, and passes on one reply for each. If it fails as a whole, each command gets that error.
    pub(crate) async fn run_transaction<N: NodeHandle>(
        &mut self,
        commands: Vec<Command>,
        on_reply: &mut impl FnMut(Reply),
        api: &Api<N>,
    ) {
        let count = commands.len();
        let caught_up = self.catch_up(&commands, api).await;
        let transaction = caught_up.and_then(|()| self.transaction(commands, api));
        self.record_arrival(&["EXEC".into()], transaction.as_ref().err(), api);

        let mut on_exec = |reply: Reply| {
            if let Reply::Array(replies) = reply {
                replies.into_iter().for_each(&mut *on_reply);
            } else {
                std::iter::repeat_n(reply, count).for_each(&mut *on_reply);
            }
        };
        match transaction {
            Ok(transaction) => self.run_batch(vec![transaction], &mut on_exec, api).await,
            Err(text) => on_exec(Reply::Error(text)),
        }
    }

    /// Sends statements until each has a reply. A leader may answer only some at a time.
    async fn run_batch<N: NodeHandle>(
        &mut self,
        statements: Vec<Statement>,
        on_reply: &mut impl FnMut(Reply),
        api: &Api<N>,
    ) {
        let mut rest = statements.as_slice();
        while !rest.is_empty() {
            let began = Instant::now();
            let replies = if self.dispatcher.is_retrying() && !self.dispatcher.buffers_replies() {
                // Otherwise each further batch would wait for a leader again.
                let text = "ERR nothing happened: an earlier command of this request could not be served: try again";
                vec![Reply::Error(text.into()); rest.len()]
            } else {
                let call = Call::new(self.batch(rest.to_vec()), self.slots(api), None);
                self.drive(call, api).await
            };

            self.record_replies(rest, &replies, began, api);
            rest = rest.get(replies.len()..).unwrap_or_default();
            replies
                .into_iter()
                .map(without_connection)
                .for_each(&mut *on_reply);
        }
    }

    async fn drive<N: NodeHandle>(&mut self, mut call: Call, api: &Api<N>) -> Vec<Reply> {
        let caller = self.sender.caller;
        let scripts = &*api.scripts(caller);
        loop {
            let refreshed = api.refreshed();
            let api = refreshed.as_ref().unwrap_or(api);
            call.follow(self.slots(api));

            let context = self.dispatch_context(api);
            let attempts = match self.dispatcher.next(&mut call, &context, scripts) {
                Action::Reply(replies) => return replies,
                Action::Pause => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Action::Send(attempts) => attempts,
            };
            api.count_cross_slot_commands(&call, caller);
            // Buffered replies are kept even if they exceed the budget, because their commands have run.
            let _reservation = self.budget.reserve(self.dispatcher.buffered_bytes());

            let writes = attempts.iter().filter(|attempt| is_write(attempt));
            let writes = BTreeSet::from_iter(writes.map(|attempt| attempt.partition));
            for (partition, result) in api.send_attempts(attempts, caller, None).await {
                if result.is_ok() && writes.contains(&partition) {
                    self.written.insert(partition);
                }
                self.dispatcher
                    .on_result(&mut call, partition, result, scripts);
            }
        }
    }

    fn dispatch_context<N: NodeHandle>(&self, api: &Api<N>) -> DispatchContext {
        DispatchContext {
            // The client repeats no command that gets an error. So the node must retry for it, as in the middle of a pipeline.
            has_more_input: true,
            has_given_up: self.began.elapsed() >= RETRY_TIMEOUT,
            is_stopping: self.shutdown.is_cancelled(),
            ..api.dispatch_context(self.sender.caller, &self.budget)
        }
    }

    async fn run_on_all_keys<N: NodeHandle>(
        &mut self,
        command: &KeysCommand,
        api: &Api<N>,
    ) -> Reply {
        loop {
            let refreshed = api.refreshed();
            let api = refreshed.as_ref().unwrap_or(api);
            let mut pager = KeyPager {
                api,
                caller: self.sender.caller.clone(),
                budget: self.budget(),
                database: 0,
                partitions: (0..self.slots(api).count).collect(),
                source: &mut *self,
            };
            let reply = pager.run(command).await;

            // Pages from before and after a growth do not fit together.
            let keyspace = api.find_redis_keyspace(self.sender.caller);
            if !keyspace.is_some_and(|it| api.has_switched(it)) {
                let context = self.dispatch_context(api);
                return reply
                    .unwrap_or_else(|why| self.dispatcher.error_reply(&failure(&why), &context));
            }
        }
    }

    fn publish<N: NodeHandle>(&self, name: &str, command: &[Bytes], api: &Api<N>) -> Reply {
        let [_, channel, message] = command else {
            return Reply::Error(wrong_arity(name));
        };
        if channel.len() > Topic::NAME_BYTES_MAX {
            let kib = Topic::NAME_BYTES_MAX >> 10;
            return Reply::Error(
                format!("ERR a channel in '{name}' may take at most {kib} KiB").into(),
            );
        }

        // The message must follow the client's writes to other regions. Its earlier requests may have written to any partition.
        let mut writes = ClientWrites::default();
        for partition in 0..self.slots(api).count {
            writes.on_request(partition, || true);
        }
        match api.publication(self.sender.caller, name.as_bytes(), channel, message) {
            Ok(publication) => Reply::count(api.node.publish(publication, &mut writes)),
            Err(refusal) => refusal,
        }
    }

    fn slots<N: NodeHandle>(&self, api: &Api<N>) -> Slots {
        let keyspace = api.find_redis_keyspace(self.sender.caller);
        slots_of(keyspace, Port::Standalone, self.number)
    }

    fn batch(&self, statements: Vec<Statement>) -> CommandBatch {
        CommandBatch {
            protocol: 2,
            access: self.sender.caller.command_access(),
            may_wait: false,
            statements: statements.into(),
        }
    }
}

impl<N: NodeHandle> PageSource<N> for Runner<'_> {
    async fn call_partition(&mut self, partition: u16, command: Vec<Bytes>, api: &Api<N>) -> Reply {
        let batch = self.batch(vec![statement(command)]);
        let call = Call::internal(batch, self.slots(api), Some(partition));
        self.drive(call, api).await.pop().unwrap_or(Reply::Null)
    }

    async fn wait_to_retry(&mut self, _: &Api<N>) -> bool {
        sleep(RETRY_DELAY).await;
        self.began.elapsed() < RETRY_TIMEOUT && !self.shutdown.is_cancelled()
    }
}

fn statement(command: Vec<Bytes>) -> Statement {
    Statement {
        database: 0,
        watched: None,
        commands: vec![command],
    }
}

/// Replaces the advice after an unknown outcome, which speaks of the client's connection.
fn without_connection(reply: Reply) -> Reply {
    let unknown = Failure {
        kind: FailureKind::Unknown,
        message: "".into(),
    };
    if !reply.is_error("UNKNOWN") || reply != Reply::Error(unknown.text().into()) {
        return reply;
    }

    let text =
        "UNKNOWN the command may have taken effect: read through this node before you repeat it";
    Reply::Error(text.into())
}
