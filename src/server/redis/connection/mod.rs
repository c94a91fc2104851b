//! One client connection: its buffers, its state, and the loop that reads commands, runs them and writes the replies.
//!
//! [`parser`] takes commands from the [`input`] buffer, and [`client_state`] collects them in a [`pipeline`], whose statements go to the
//! leaders as one batch. [`output`] writes the replies, and [`invalidations`] follow them.
//! The connection reads ahead only while a command waits, or while the client reads no replies. [`hang_up`] notices if it gives up.
//! For a strong keyspace, [`top_up`] reads until the pipeline is full.

pub(super) mod client_state;
mod hang_up;
mod input;
mod invalidations;
mod output;
pub(super) mod parser;
pub(super) mod pipeline;
mod top_up;

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::evaluation::Statement;
use sterna_dispatch::{COMMAND_BYTES_MAX, Dispatcher};
use sterna_evaluator::{Reply, find};
use tokio::io::{AsyncRead, AsyncWrite, WriteHalf};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::api::commands::{audited_name, stats};
use crate::api::{Api, Client, NO_MEMORY, NodeHandle};
use crate::node::{Account, Dependency, Permit, Subscriber, TIME_SLICE};

use super::clients::Registration;
use super::commands::distributed::DistributedCommand;
use super::commands::limits::limited;
use super::reply::{encoded, error};
use super::{Port, RedisServer, commands};
use client_state::{ClientState, ReplyMode};
use hang_up::HangUpWatch;
use input::Input;
use parser::{Parser, ProtocolError};
use pipeline::{NextAction, Pipeline, StatementKind};

/// Replies up to this size are not charged to the memory budget.
const UNRESERVED_REPLY_BYTES: usize = 4 << 10;
/// The read timeout in the middle of a command, and before authentication.
const READ_TIMEOUT: Duration = Duration::from_mins(1);
/// How often the token of an idle subscriber or tracking client is checked again.
const REAUTH_INTERVAL: Duration = Duration::from_secs(2);

/// An open connection of a Redis client.
pub(super) struct Connection<'a, N: NodeHandle, S> {
    pub(super) server: &'a RedisServer<N>,
    /// Cancelled when the node shuts down.
    pub(super) shutdown: &'a CancellationToken,
    pub(super) input: Input<S>,
    output: WriteHalf<S>,
    parser: Parser,
    /// The rest of a pipeline of which the leader has answered only a prefix.
    unfinished: Option<Pipeline>,
    /// A parsed command that must begin the next pipeline.
    pub(super) next_command: Option<Vec<Bytes>>,
    pub(super) state: ClientState,
    pub(super) dispatcher: Dispatcher,
    pub(super) hang_up: HangUpWatch,
    /// The memory reservation for the replies that the dispatcher buffers.
    pub(super) reply_reservation: Option<Permit>,
    _registration: Registration<'a>,
}

/// An error that closes the connection immediately.
#[derive(Debug)]
pub(super) struct Disconnect;

impl From<io::Error> for Disconnect {
    fn from(_: io::Error) -> Self {
        Self
    }
}

impl<'a, N: NodeHandle, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<'a, N, S> {
    pub(super) fn new(
        server: &'a RedisServer<N>,
        stream: S,
        client: Client,
        port: Port,
        shutdown: &'a CancellationToken,
    ) -> Self {
        let registration = server.clients.add(client.address);
        let (input, output) = tokio::io::split(stream);
        Self {
            server,
            shutdown,
            input: Input::new(input),
            output,
            parser: Parser::default(),
            unfinished: None,
            next_command: None,
            state: ClientState::new(Arc::clone(&registration.record), client, port),
            dispatcher: Dispatcher::default(),
            hang_up: HangUpWatch::default(),
            reply_reservation: None,
            _registration: registration,
        }
    }

    /// Serves the connection until it ends. Returns the stream if the client may still have replies to read.
    pub(super) async fn run(mut self) -> Option<S> {
        let kill = self.state.record.kill.clone();
        let ended = kill.run_until_cancelled(self.serve()).await;
        matches!(ended, Some(Ok(()))).then(|| self.input.stream.unsplit(self.output))
    }

    async fn serve(&mut self) -> Result<(), Disconnect> {
        loop {
            let api = self.server.api();
            if let received @ 1.. = std::mem::take(&mut self.input.uncounted_bytes) {
                api.metrics.redis.input_bytes.inc_by(received as u64);
            }
            let keyspace = self.state.last_keyspace;
            self.state.authenticate(&api);
            if keyspace.is_some()
                && keyspace != self.state.last_keyspace
                && !self.state.needs_auth()
            {
                // Another keyspace has taken the place of the client's. Its watches, subscriptions and cached values no longer hold.
                return Ok(());
            }
            let is_visible = || {
                let keyspace = api.find_redis_keyspace(&self.state.caller);
                keyspace.is_some_and(|it| it.is_visible_in(api.own_region))
            };
            if self.state.expects_pushes() && (self.state.needs_auth() || !is_visible()) {
                // The token is no longer valid, or the keyspace was dropped or confined to other regions. The client awaits no reply
                // that could carry an error.
                return Ok(());
            }
            if !self.dispatcher.buffers_replies() {
                self.invalidate(&api).await?;
            }
            // Commands that were read ahead do not overtake earlier messages.
            if let Some(waiting) = self.state.subscriber.as_ref().and_then(Subscriber::take) {
                self.write(&self.state.messages(waiting), &api).await?;
                continue;
            }
            let mut pipeline = match self.unfinished.take() {
                Some(rest) => rest,
                None => self.next_pipeline(&api).await,
            };
            if pipeline.is_empty() && pipeline.next == NextAction::Throttle {
                self.pause(&api).await;
                if self.input.is_disconnected || self.shutdown.is_cancelled() {
                    let text = "ERR the token has exceeded its rate: this command and those after it were not done";
                    let reply = encoded(&error(text), self.state.protocol);
                    return self.write(&reply, &api).await;
                }
                continue;
            }
            if pipeline.is_empty() {
                self.dispatcher.on_idle();
                (self.state.leaders, self.state.has_redirected) = (None, false);
                if !self.wait_for_input(&api).await? {
                    return Ok(());
                }
                continue;
            }
            let pushes = pipeline.pushes.split().freeze();
            let replies = self.run_pipeline(&mut pipeline, &api).await;
            let replies = if pipeline.suppresses_replies {
                pushes
            } else {
                replies
            };
            // Replies are written even if they exceed the budget, because their commands have run.
            let is_large = replies.len() > UNRESERVED_REPLY_BYTES;
            let _reservation = is_large.then(|| self.state.budget(&api).reserve(replies.len()));
            api.rates
                .count_bytes(&self.state.caller, replies.len() as u64);
            self.write(&replies, &api).await?;
            if !pipeline.statements.is_empty() {
                self.unfinished = Some(pipeline);
                continue;
            }
            // A client that has given up waiting for a leader may have resent its commands to another node: they must not run twice.
            if pipeline.next == NextAction::Close
                || self.input.is_disconnected && self.dispatcher.is_retrying()
            {
                return Ok(());
            }
        }
    }

    /// Builds a pipeline from the buffered commands that can run together.
    async fn next_pipeline(&mut self, api: &Api<N>) -> Pipeline {
        let mut pipeline = Pipeline::new(self.state.reply_mode != ReplyMode::On);
        let mut last = Bytes::new();
        let mut waited = Duration::ZERO;
        while !pipeline.is_full() {
            let needs_auth = self.state.needs_auth();
            let next = match self.next_command.take() {
                Some(command) => Ok(Some(command)),
                None => self.parser.next(&mut self.input.buffer, needs_auth),
            };
            let command = match next {
                Ok(None) if self.top_up(&pipeline, &mut waited, api).await => continue,
                Ok(None) => break,
                Ok(Some(command)) => without_alias(command),
                Err(why) => {
                    if let ProtocolError::Reply(text) = why {
                        pipeline.reply(encoded(&error(text), self.state.protocol));
                    }
                    pipeline.next = NextAction::Close;
                    break;
                }
            };
            if !self.state.fits(&command, &pipeline, api) {
                self.next_command = Some(command);
                break;
            }
            if api.rates.count_request(&self.state.caller).is_err() {
                (self.next_command, pipeline.next) = (Some(command), NextAction::Throttle);
                break;
            }
            let bytes = command.iter().map(|argument| argument.len() as u64);
            api.rates.count_bytes(&self.state.caller, bytes.sum());
            last = command.first().cloned().unwrap_or_default();
            let reply_mode = self.state.reply_mode;
            let audited = api
                .audit
                .as_ref()
                .map(|_log| audited_name(&command, commands::known_name));
            let first_statement = pipeline.statements.len();
            self.state
                .on_command(command, &mut pipeline, self.server, api);
            self.state.track(&last, first_statement, &mut pipeline);
            let reply = pipeline.last_reply();
            let refusal = reply.and_then(|reply| reply.strip_prefix(b"-"));
            stats::on_command(&api.metrics.redis, &last, refusal);
            if let (Some(name), Some(reply)) = (audited, reply)
                && !reply.starts_with(b"+QUEUED")
            {
                api.audit_command(self.state.sender(), &name, refusal);
            }
            if self.state.busy >= TIME_SLICE {
                self.state.busy = Duration::ZERO;
                yield_now().await;
            }
            if self.state.reply_mode != reply_mode || reply_mode == ReplyMode::Skip {
                pipeline.suppresses_replies = self.state.reply_mode != ReplyMode::On;
                self.state.reply_mode = match self.state.reply_mode {
                    ReplyMode::SkipNext => ReplyMode::Skip,
                    ReplyMode::Skip | ReplyMode::On => ReplyMode::On,
                    ReplyMode::Off => ReplyMode::Off,
                };
                break;
            }
            // The reply to a read may be long, and must count against the rate limit before the next command runs.
            if self.state.caller.has_byte_rate()
                && !pipeline.statements.is_empty()
                && find(&last).is_none_or(|found| !found.is_write)
            {
                break;
            }
        }
        if !last.is_empty() {
            self.state
                .update_info(commands::known_name(&last).unwrap_or("unknown"));
        }
        pipeline
    }

    /// Waits for input, Pub/Sub messages or invalidations, and writes the messages. Returns `false` if the connection must close.
    async fn wait_for_input(&mut self, api: &Api<N>) -> Result<bool, Disconnect> {
        if self.input.buffer.is_empty() {
            // Release the memory that a long pipeline has reserved.
            _ = self.reserve_memory(api).await;
        }
        let has_timeout = !self.input.buffer.is_empty() || self.state.needs_auth();
        let subscriber = self.state.subscriber.as_ref();
        let received = async {
            match subscriber {
                Some(subscriber) => subscriber.receive().await,
                None => pending().await,
            }
        };
        let must_reauthenticate = self.state.expects_pushes() && self.state.caller.name().is_some();
        let budget = self.state.budget(api);
        let count = tokio::select! {
            biased;
            received = received => {
                let received = received.map_err(|_too_slow| Disconnect)?;
                self.state.authenticate(api);
                if !self.state.needs_auth() {
                    self.write(&self.state.messages(received), api).await?;
                }
                return Ok(true);
            }
            () = self.state.wait_for_invalidations() => return Ok(true),
            count = self.input.read(&budget) => count?,
            () = self.shutdown.cancelled() => return Ok(false),
            () = async { sleep(READ_TIMEOUT).await }, if has_timeout => return Err(Disconnect),
            () = async { sleep(REAUTH_INTERVAL).await }, if must_reauthenticate && !has_timeout => return Ok(true),
        };
        if count == 0 {
            return Ok(false);
        }
        if self.reserve_memory(api).await.is_err() {
            let reply = encoded(&error(NO_MEMORY), self.state.protocol);
            self.write(&reply, api).await?;
            return Ok(false);
        }
        Ok(true)
    }

    async fn reserve_memory(&mut self, api: &Api<N>) -> Result<(), ()> {
        let state_bytes = self.state.bytes();
        self.input
            .reserve_memory(&self.state.budget(api), state_bytes)
            .await
    }

    /// If a command waits for other regions, moves the connection's memory out of the pool for local requests. The buffer may still
    /// hold the large values that were written before. Fails if the other pool has no room.
    fn charge_wait(&mut self, command: DistributedCommand, api: &Api<N>) -> Result<(), ()> {
        let dependency = match command {
            DistributedCommand::Wait => Dependency::Answer,
            DistributedCommand::Session => Dependency::Changes,
            DistributedCommand::Client
            | DistributedCommand::Config
            | DistributedCommand::HealthCheck => return Ok(()),
        };

        let account = Account {
            dependency,
            ..self.state.account
        };
        self.input.move_memory(&api.budget.charging(account))
    }

    /// Whether the client has sent more commands than those that run now, or has an open transaction.
    pub(super) fn has_more_input(&self) -> bool {
        !self.input.buffer.is_empty()
            || self.next_command.is_some()
            || self.state.is_in_transaction()
    }

    /// Reads while a command waits. Returns when the client disconnects, or when a full buffer would hide a disconnect.
    pub(super) async fn read_ahead(&mut self, api: &Api<N>) {
        self.input
            .read_ahead(
                &self.state.budget(api),
                self.state.bytes(),
                COMMAND_BYTES_MAX,
            )
            .await;
    }

    /// Runs a prefix of a pipeline's statements, removes it from the pipeline, and returns the encoded replies.
    async fn run_pipeline(&mut self, pipeline: &mut Pipeline, api: &Api<N>) -> Bytes {
        if pipeline.has_published {
            self.dispatcher.on_side_effect();
        }
        if pipeline.statements.is_empty() {
            return self.join_replies(pipeline, &[], api);
        }
        let batch = self.state.batch(std::mem::take(&mut pipeline.statements));
        let statements = Arc::clone(&batch.statements);
        let is_blocking = matches!(pipeline.last_kind, StatementKind::Blocking);
        if let Some(tracking) = &self.state.tracking
            && !is_blocking
            && !matches!(pipeline.last_kind, StatementKind::Distributed(_))
        {
            tracking.tracker.on_read(&pipeline.tracked_keys);
        }
        let began = Instant::now();
        let mut replies = match &pipeline.last_kind {
            StatementKind::AllKeys(command) => {
                let reply = Box::pin(self.run_on_all_keys(command, api)).await;
                // Pages from before and after a growth do not fit together. Without a reply, the command runs again.
                let has_grown = self.server.grown_api(api, &self.state.caller).is_some();
                Vec::from_iter(
                    (!has_grown).then(|| reply.unwrap_or_else(|why| self.error_reply(&why, api))),
                )
            }
            StatementKind::Distributed(kind) => {
                // The command may need no other node, and then never waits.
                yield_now().await;
                match self.charge_wait(*kind, api) {
                    Ok(()) => vec![Box::pin(self.run_distributed(*kind, &statements, api)).await],
                    Err(()) => vec![error(NO_MEMORY)],
                }
            }
            StatementKind::Plain if !pipeline.suppresses_replies => {
                let has_more_input = self.has_more_input();
                self.hang_up.begin(&batch, has_more_input);

                let replies = self.call(batch, is_blocking, api).await;
                self.hang_up.end();
                replies
            }
            StatementKind::Plain
            | StatementKind::Watch(_)
            | StatementKind::Select(_)
            | StatementKind::Blocking
            | StatementKind::Flush => self.call(batch, is_blocking, api).await,
        };
        if let Some(tracking) = self.state.tracking.as_ref().filter(|_| is_blocking) {
            // Invalidations may have overtaken the reply to a blocking command, so the client must not cache it.
            tracking.tracker.invalidate(&pipeline.tracked_keys);
        }
        let time = began.elapsed();
        self.observe(&statements, &replies, &pipeline.last_kind, time, api);
        pipeline.statements = statements.get(replies.len()..).unwrap_or_default().to_vec();
        if let Some(last) = replies.last_mut()
            && pipeline.statements.is_empty()
        {
            match (&pipeline.last_kind, &*last) {
                (StatementKind::Watch(keys), _) => self.state.on_watched(keys, last),
                (StatementKind::Select(database), Reply::Array(_)) => {
                    self.state.database = *database;
                }
                _ => {}
            }
            let mut local_bytes = 0;
            for (index, command) in &pipeline.after_exec {
                if let Reply::Array(results) = last
                    && let Some(result) = results.get_mut(*index)
                {
                    let reply = Box::pin(self.run_after_exec(command, api)).await;
                    *result = limited(reply, local_bytes, &self.state.budget(api));
                    local_bytes += result.size();
                    yield_now().await;
                }
            }
        }
        self.join_replies(pipeline, &replies, api)
    }

    fn join_replies(&mut self, pipeline: &mut Pipeline, replies: &[Reply], api: &Api<N>) -> Bytes {
        let publish = |publication| api.node.publish(publication, &mut self.state.writes);
        pipeline.join(replies, self.state.protocol, publish)
    }

    /// Runs one of the [`Pipeline::after_exec`] commands.
    async fn run_after_exec(&mut self, command: &[Bytes], api: &Api<N>) -> Reply {
        let arguments = command.get(1..).unwrap_or_default();
        match command.first().and_then(|name| commands::known_name(name)) {
            Some("pubsub") => self.state.pubsub(arguments, api),
            Some("slowlog") => self.server.slow_log.command(arguments, &self.state, api),
            Some("spublish") => {
                self.dispatcher.on_side_effect();
                self.state.publish(b"spublish", arguments, api)
            }
            _ => {
                let info = self.info(arguments, api).await;
                info.unwrap_or_else(|why| error(format!("ERR {}", why.message)))
            }
        }
    }

    /// Records answered statements in the metrics, the audit log and the slow log. `time` is their total duration.
    fn observe(
        &self,
        statements: &[Statement],
        replies: &[Reply],
        kind: &StatementKind,
        time: Duration,
        api: &Api<N>,
    ) {
        let keyspace = api.redis_keyspace(&self.state.caller).ok();
        let keyspace = keyspace.map(|keyspace| keyspace.id);
        stats::on_replies(&api.metrics, keyspace, statements, replies, time);
        api.audit_statements(
            self.state.sender(),
            statements,
            replies,
            commands::known_name,
        );
        // A command that is meant to wait is not slow.
        let time = if kind.waits() { Duration::ZERO } else { time };
        let done = statements.get(..replies.len()).unwrap_or(statements);
        // A refused command may have a password among its arguments.
        let is_refused = matches!(replies, [Reply::Error(_)]);
        if !(is_refused && matches!(kind, StatementKind::Distributed(_))) {
            let slow_log = &self.server.slow_log;
            slow_log.on_statements(done, time, &self.state, api);
        }
    }
}

/// Renames `RESTORE-ASKING`, which a node of a Redis Cluster sends for `MIGRATE`. Leaders know only `RESTORE`.
fn without_alias(mut command: Vec<Bytes>) -> Vec<Bytes> {
    if let Some(name) = command.first_mut()
        && name.eq_ignore_ascii_case(b"restore-asking")
    {
        *name = "RESTORE".into();
    }
    command
}
