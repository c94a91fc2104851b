//! One client connection: its buffers, its state, and the loop that reads commands, runs them and writes the replies.
//!
//! [`parser`] takes commands from the [`input`] buffer, and [`client_state`] collects them in a [`pipeline`], whose statements go to the
//! leaders as one batch. [`output`] writes the replies, and [`invalidations`] follow them. [`stats`] and [`audit`] record the commands.
//! The connection reads ahead only while a command waits, or while the client reads no replies.

mod audit;
pub(crate) mod client_state;
mod input;
mod invalidations;
mod memory;
mod output;
pub(crate) mod parser;
pub(crate) mod pipeline;
pub(crate) mod stats;

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::evaluation::Statement;
use sterna_dispatch::{COMMAND_BYTES_MAX, Dispatcher};
use sterna_evaluator::{Reply, find};
use tokio::io::{AsyncRead, AsyncWrite, WriteHalf};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::api::{Api, Client, NodeHandle};
use crate::node::Subscriber;

use super::clients::Registration;
use super::commands::distributed::Remote;
use super::reply::{encoded, error};
use super::{Port, RedisServer, commands};
use client_state::{ClientState, Silence};
use input::Input;
use parser::{Parser, ProtocolError};
use pipeline::{Next, Pipeline, Special};

/// Replies up to this size are not charged to the memory budget.
const REPLY_BYTES_FREE: usize = 4 << 10;
/// The read timeout in the middle of a command, and before authentication.
const SILENCE_MAX: Duration = Duration::from_mins(1);
/// How often the token of an idle subscriber or tracking client is checked again.
const IDENTIFY_EVERY: Duration = Duration::from_secs(2);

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
    pub(super) held: Option<Vec<Bytes>>,
    pub(super) state: ClientState,
    pub(super) dispatcher: Dispatcher,
    /// The memory reservation for the replies that the dispatcher buffers.
    pub(super) held_replies: Option<OwnedSemaphorePermit>,
    _registration: Registration<'a>,
}

/// An error that closes the connection immediately.
#[derive(Debug)]
pub(super) struct Gone;

impl From<io::Error> for Gone {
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
            held: None,
            state: ClientState::new(Arc::clone(&registration.record), client, port),
            dispatcher: Dispatcher::default(),
            held_replies: None,
            _registration: registration,
        }
    }

    /// Serves the connection until it ends. Returns the stream if the client may still have replies to read.
    pub(super) async fn run(mut self) -> Option<S> {
        let kill = self.state.record.kill.clone();
        let ended = kill.run_until_cancelled(self.serve()).await;
        matches!(ended, Some(Ok(()))).then(|| self.input.stream.unsplit(self.output))
    }

    async fn serve(&mut self) -> Result<(), Gone> {
        loop {
            let api = self.server.api();
            if let received @ 1.. = std::mem::take(&mut self.input.uncounted_bytes) {
                api.metrics.redis.input_bytes.inc_by(received as u64);
            }
            self.state.identify(&api);
            if self.state.is_stranger() && self.state.is_listening() {
                // The token is no longer valid, and the client awaits no reply that could carry an error.
                return Ok(());
            }
            if !self.dispatcher.holds_replies() {
                self.invalidate(&api).await?;
            }
            // Commands that were read ahead do not overtake earlier messages.
            if let Some(waiting) = self.state.subscriber.as_ref().and_then(Subscriber::take) {
                self.write(&self.state.messages(waiting), &api).await?;
                continue;
            }
            let mut pipeline = self.unfinished.take().unwrap_or_else(|| self.collect(&api));
            if pipeline.is_empty() && pipeline.next == Next::Throttle {
                self.pause(&api).await;
                if self.input.has_left || self.shutdown.is_cancelled() {
                    let text = "ERR the token has exceeded its rate: this command and those after it were not done";
                    let reply = encoded(&error(text), self.state.protocol);
                    return self.write(&reply, &api).await;
                }
                continue;
            }
            if pipeline.is_empty() {
                self.dispatcher.on_idle();
                (self.state.leaders, self.state.has_moved) = (None, false);
                if !self.next(&api).await? {
                    return Ok(());
                }
                continue;
            }
            let pushes = pipeline.pushes.split().freeze();
            let replies = self.evaluate(&mut pipeline, &api).await;
            let replies = if pipeline.is_silent { pushes } else { replies };
            // Replies are written even if they exceed the budget, because their commands have run.
            let is_counted = replies.len() > REPLY_BYTES_FREE;
            let _counted = is_counted.then(|| api.budget.reserve(replies.len()));
            api.rates
                .count_bytes(&self.state.caller, replies.len() as u64);
            self.write(&replies, &api).await?;
            if !pipeline.statements.is_empty() {
                self.unfinished = Some(pipeline);
                continue;
            }
            // A client that has given up waiting for a leader may have sent its commands elsewhere.
            if pipeline.next == Next::Close || self.input.has_left && self.dispatcher.is_unserved()
            {
                return Ok(());
            }
        }
    }

    /// Builds a pipeline from the buffered commands that can run together.
    fn collect(&mut self, api: &Api<N>) -> Pipeline {
        let mut pipeline = Pipeline::new(self.state.silence != Silence::None);
        let mut last = Bytes::new();
        while !pipeline.is_full() {
            let is_stranger = self.state.is_stranger();
            let next = match self.held.take() {
                Some(command) => Ok(Some(command)),
                None => self.parser.next(&mut self.input.buffer, is_stranger),
            };
            let command = match next {
                Ok(None) => break,
                Ok(Some(command)) => command,
                Err(why) => {
                    if let ProtocolError::Reply(text) = why {
                        pipeline.reply(encoded(&error(text), self.state.protocol));
                    }
                    pipeline.next = Next::Close;
                    break;
                }
            };
            if !self.state.fits(&command, &pipeline, api) {
                self.held = Some(command);
                break;
            }
            if api.rates.count_request(&self.state.caller).is_err() {
                (self.held, pipeline.next) = (Some(command), Next::Throttle);
                break;
            }
            let bytes = command.iter().map(|argument| argument.len() as u64);
            api.rates.count_bytes(&self.state.caller, bytes.sum());
            last = command.first().cloned().unwrap_or_default();
            let silence = self.state.silence;
            let audited = api.audit.as_ref().map(|_log| audit::name(&command));
            let first_statement = pipeline.statements.len();
            self.state.take(command, &mut pipeline, self.server, api);
            self.state.track(&last, first_statement, &mut pipeline);
            stats::on_command(&api.metrics.redis, &last, pipeline.last_reply());
            if let (Some(name), Some(reply)) = (audited, pipeline.last_reply())
                && !reply.starts_with(b"+QUEUED")
            {
                self.state.audit(&name, reply, api);
            }
            if self.state.silence != silence {
                pipeline.is_silent = self.state.silence != Silence::None;
                break;
            }
            if silence == Silence::Once {
                self.state.silence = Silence::None;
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
                .show(commands::known_name(&last).unwrap_or("unknown"));
        }
        pipeline
    }

    /// Waits for input, Pub/Sub messages or invalidations, and writes the messages. Returns `false` if the connection must close.
    async fn next(&mut self, api: &Api<N>) -> Result<bool, Gone> {
        if self.input.buffer.is_empty() {
            // Release the memory that a long pipeline has reserved.
            _ = self.count_memory(api).await;
        }
        let is_limited = !self.input.buffer.is_empty() || self.state.is_stranger();
        let subscriber = self.state.subscriber.as_ref();
        let received = async {
            match subscriber {
                Some(subscriber) => subscriber.receive().await,
                None => pending().await,
            }
        };
        let may_end = self.state.is_listening() && self.state.caller.name().is_some();
        let count = tokio::select! {
            biased;
            received = received => {
                let received = received.map_err(|_too_slow| Gone)?;
                self.state.identify(api);
                if !self.state.is_stranger() {
                    self.write(&self.state.messages(received), api).await?;
                }
                return Ok(true);
            }
            () = self.state.invalidated() => return Ok(true),
            count = self.input.read(&api.budget) => count?,
            () = self.shutdown.cancelled() => return Ok(false),
            () = async { sleep(SILENCE_MAX).await }, if is_limited => return Err(Gone),
            () = async { sleep(IDENTIFY_EVERY).await }, if may_end && !is_limited => return Ok(true),
        };
        if count == 0 {
            return Ok(false);
        }
        if self.count_memory(api).await.is_err() {
            let text =
                "ERR the node has no memory for this command: try again later, or use another node";
            let reply = encoded(&error(text), self.state.protocol);
            self.write(&reply, api).await?;
            return Ok(false);
        }
        Ok(true)
    }

    async fn count_memory(&mut self, api: &Api<N>) -> Result<(), ()> {
        let state_bytes = self.state.bytes();
        self.input.count_memory(&api.budget, state_bytes).await
    }

    /// Reads while a command waits. Returns when the client disconnects, or when a full buffer would hide a disconnect.
    pub(super) async fn read_ahead(&mut self, api: &Api<N>) {
        self.input
            .read_ahead(&api.budget, self.state.bytes(), COMMAND_BYTES_MAX)
            .await;
    }

    /// Runs a prefix of a pipeline's statements, removes it from the pipeline, and returns the encoded replies.
    async fn evaluate(&mut self, pipeline: &mut Pipeline, api: &Api<N>) -> Bytes {
        let publish = |publication| api.node.publish(publication);
        if pipeline.has_published {
            self.dispatcher.on_effect();
        }
        if pipeline.statements.is_empty() {
            return pipeline.join(&[], self.state.protocol, publish);
        }
        let batch = self.state.batch(std::mem::take(&mut pipeline.statements));
        let statements = Arc::clone(&batch.statements);
        let is_blocking = matches!(pipeline.special, Special::Block);
        if let Some(tracking) = &self.state.tracking
            && !is_blocking
            && !matches!(pipeline.special, Special::Remote(_))
        {
            tracking.tracker.on_read(&pipeline.cached);
        }
        let began = Instant::now();
        let mut replies = match &pipeline.special {
            Special::OnAllKeys(command) => {
                let reply = Box::pin(self.on_all_keys(command, api)).await;
                vec![reply.unwrap_or_else(|why| self.error_reply(&why, api))]
            }
            Special::Remote(kind) => {
                vec![Box::pin(self.remote(*kind, &statements, api)).await]
            }
            Special::Nothing
            | Special::Watch(_)
            | Special::Select(_)
            | Special::Block
            | Special::Flush => self.call(batch, is_blocking, api).await,
        };
        if let Some(tracking) = self.state.tracking.as_ref().filter(|_| is_blocking) {
            // Invalidations may have overtaken the reply to a blocking command, so the client must not cache it.
            tracking.tracker.invalidate(&pipeline.cached);
        }
        let time = began.elapsed();
        self.observe(&statements, &replies, &pipeline.special, time, api);
        pipeline.statements = statements.get(replies.len()..).unwrap_or_default().to_vec();
        if let Some(last) = replies.last_mut()
            && pipeline.statements.is_empty()
        {
            match (&pipeline.special, &*last) {
                (Special::Watch(keys), _) => self.state.on_watched(keys, last),
                (Special::Select(database), Reply::Array(_)) => self.state.database = *database,
                _ => {}
            }
            for (index, command) in &pipeline.postponed {
                if let Reply::Array(results) = last
                    && let Some(result) = results.get_mut(*index)
                {
                    *result = Box::pin(self.postponed(command, api)).await;
                }
            }
        }
        pipeline.join(&replies, self.state.protocol, publish)
    }

    /// Runs one of the [`Pipeline::postponed`] commands.
    async fn postponed(&mut self, command: &[Bytes], api: &Api<N>) -> Reply {
        let arguments = command.get(1..).unwrap_or_default();
        match command.first().and_then(|name| commands::known_name(name)) {
            Some("pubsub") => self.state.pubsub(arguments, api),
            Some("slowlog") => self.server.slow_log.command(arguments, &self.state, api),
            Some("spublish") => {
                self.dispatcher.on_effect();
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
        special: &Special,
        time: Duration,
        api: &Api<N>,
    ) {
        let keyspace = api.keyspace_for_commands(&self.state.caller).ok();
        let keyspace = keyspace.map(|keyspace| keyspace.id);
        stats::on_replies(&api.metrics, keyspace, statements, replies, time);
        self.state.audit_statements(statements, replies, api);
        // A command that is meant to wait is not slow.
        let waits = matches!(
            special,
            Special::Block | Special::Remote(Remote::Wait | Remote::Session)
        );
        let time = if waits { Duration::ZERO } else { time };
        let done = statements.get(..replies.len()).unwrap_or(statements);
        // A refused command may have a password among its arguments.
        if !matches!((special, replies), (Special::Remote(_), [Reply::Error(_)])) {
            let slow_log = &self.server.slow_log;
            slow_log.on_statements(done, time, &self.state, api);
        }
    }
}
