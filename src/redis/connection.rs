//! Serves a connection: reads commands, has them done, and writes the replies.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use sterna_evaluator::find;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::{Api, Client, NodeHandle};
use crate::node::Subscriber;

use super::RedisServer;
use super::batch::{Batch, Next, Special};
use super::calls::{is_passing, may_write};
use super::clients::Registration;
use super::memory::Memory;
use super::own;
use super::reply::{encoded, ends_with_array, error, error_text};
use super::request::{COMMAND_BYTES_MAX, Parser, ProtocolError};
use super::session::{Session, Silence, lowercase};
use super::subscribe::messages;

/// The read buffer of an idle connection.
const BUFFER_BYTES_IDLE: usize = 1 << 10;
/// A client that has sent more gets its replies before more is read.
const BUFFER_BYTES_FULL: usize = 1 << 20;
/// Shorter replies are not counted.
const REPLY_BYTES_FREE: usize = 4 << 10;
/// The longest pause within a command, and the time to log in.
const SILENCE_MAX: Duration = Duration::from_mins(1);

/// See the module.
pub(super) struct Connection<'a, N: NodeHandle, S> {
    pub(super) server: &'a RedisServer<N>,
    stream: S,
    buffer: BytesMut,
    parser: Parser,
    /// A command that must begin the next batch.
    held: Option<Vec<Bytes>>,
    pub(super) session: Session,
    memory: Memory,
    /// Whether a command of this connection may have had an effect.
    pub(super) has_written: bool,
    /// The client has closed the connection, or only its own direction: that looks the same.
    pub(super) has_left: bool,
    /// Since when the commands that have arrived together wait in vain for a leader.
    pub(super) unserved_since: Option<Instant>,
    _registration: Registration<'a>,
}

/// The client has closed the connection.
#[derive(Debug)]
struct Gone;

impl From<io::Error> for Gone {
    fn from(_: io::Error) -> Self {
        Self
    }
}

impl<'a, N: NodeHandle, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<'a, N, S> {
    pub(super) fn new(server: &'a RedisServer<N>, stream: S, client: Client) -> Self {
        let registration = server.clients.add(client.address);
        Self {
            server,
            stream,
            buffer: BytesMut::new(),
            parser: Parser::default(),
            held: None,
            session: Session::new(Arc::clone(&registration.record), client),
            memory: Memory::default(),
            has_written: false,
            has_left: false,
            unserved_since: None,
            _registration: registration,
        }
    }

    /// Serves it until it ends. Returns the stream if the client may still have to read replies.
    pub(super) async fn run(mut self, close: &CancellationToken) -> Option<S> {
        let kill = self.session.record.kill.clone();
        let ended = kill.run_until_cancelled(self.serve(close)).await;
        matches!(ended, Some(Ok(()))).then_some(self.stream)
    }

    async fn serve(&mut self, close: &CancellationToken) -> Result<(), Gone> {
        loop {
            let api = self.server.api();
            self.session.identify(&api);
            if self.session.is_stranger() && self.session.subscriber.is_some() {
                // Its token was revoked, and it does not expect a reply.
                return Ok(());
            }
            let mut batch = self.collect(&api);
            if batch.is_empty() {
                self.unserved_since = None;
                if !self.next(&api, close).await? {
                    return Ok(());
                }
                continue;
            }
            let (is_last, is_silent) = (batch.next == Next::Close, batch.is_silent);
            let pushes = batch.pushes.split().freeze();
            let replies = self.evaluate(batch, &api, close).await;
            let replies = if is_silent { pushes } else { replies };
            // What is too much for the budget is written, too: the commands were done.
            let is_counted = replies.len() > REPLY_BYTES_FREE;
            let _counted = is_counted.then(|| api.budget.reserve(replies.len()));
            self.write(&replies).await?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// Takes the commands that have arrived and can be done together.
    fn collect(&mut self, api: &Api<N>) -> Batch {
        let mut batch = Batch::new(self.session.silence != Silence::None);
        let mut last = Bytes::new();
        while !batch.is_full() {
            let is_stranger = self.session.is_stranger();
            let next = match self.held.take() {
                Some(command) => Ok(Some(command)),
                None => self.parser.next(&mut self.buffer, is_stranger),
            };
            let command = match next {
                Ok(None) => break,
                Ok(Some(command)) => command,
                Err(why) => {
                    if let ProtocolError::Reply(text) = why {
                        batch.reply(encoded(&error(text), self.session.protocol));
                    }
                    batch.next = Next::Close;
                    break;
                }
            };
            if !self.session.fits(&command, &batch) {
                self.held = Some(command);
                break;
            }
            last = command.first().cloned().unwrap_or_default();
            let silence = self.session.silence;
            self.session.take(command, &mut batch, self.server, api);
            if self.session.silence != silence {
                batch.is_silent = self.session.silence != Silence::None;
                break;
            }
            if silence == Silence::Once {
                self.session.silence = Silence::None;
                break;
            }
        }
        if !last.is_empty() {
            let mut buffer = [0; 24];
            let name = lowercase(&[last], &mut buffer);
            let own = own::find(name).map(|own| own.name);
            let known = own.or_else(|| Some(find(name)?.name));
            self.session.show(known.unwrap_or("unknown"));
        }
        batch
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Gone> {
        let written = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        let Some(subscriber) = &self.session.subscriber else {
            use io::ErrorKind::{BrokenPipe, ConnectionReset};
            return match written.await {
                // What it has sent is done all the same.
                Err(why) if [BrokenPipe, ConnectionReset].contains(&why.kind()) => {
                    self.has_left = true;
                    Ok(())
                }
                written => Ok(written?),
            };
        };
        tokio::select! {
            written = written => Ok(written?),
            why = subscriber.too_slow() => {
                tracing::info!(client = %self.session.record.address, "{why}");
                Err(Gone)
            }
        }
    }

    /// Reads more, and writes messages of channels. `false` if nothing will come, or nothing more may be taken.
    async fn next(&mut self, api: &Api<N>, close: &CancellationToken) -> Result<bool, Gone> {
        let is_halfway = !self.buffer.is_empty();
        if !is_halfway {
            // An idle connection needs little memory.
            self.buffer = BytesMut::new();
        }
        self.buffer.reserve(BUFFER_BYTES_IDLE);
        let is_limited = is_halfway || self.session.is_stranger();
        let received = async {
            match &self.session.subscriber {
                Some(subscriber) => subscriber.receive().await,
                None => pending().await,
            }
        };
        let too_long = async {
            if is_limited {
                tokio::time::sleep(SILENCE_MAX).await;
            } else {
                pending::<()>().await;
            }
        };
        let count = tokio::select! {
            biased;
            received = received => {
                let received = received.map_err(|_too_slow| Gone)?;
                self.write(&messages(received, self.session.protocol)).await?;
                return Ok(true);
            }
            count = self.stream.read_buf(&mut self.buffer) => count?,
            () = close.cancelled() => return Ok(false),
            () = too_long => return Err(Gone),
        };
        if count == 0 {
            return Ok(false);
        }
        while self.buffer.len() == self.buffer.capacity()
            && self.buffer.len() < BUFFER_BYTES_FULL
            && !api.budget.is_scarce()
        {
            self.buffer.reserve(3 * self.buffer.len());
            // An error or the end comes again with the next read.
            match self.stream.read_buf(&mut self.buffer).now_or_never() {
                Some(Ok(1..)) => {}
                _ => break,
            }
        }
        if self.count_memory(api).await.is_err() {
            let text =
                "ERR the node has no memory for this command: try again later, or use another node";
            let reply = encoded(&error(text), self.session.protocol);
            self.write(&reply).await?;
            return Ok(false);
        }
        Ok(true)
    }

    async fn count_memory(&mut self, api: &Api<N>) -> Result<(), ()> {
        let subscriptions = self.session.subscriber.as_ref();
        let bytes = subscriptions.map_or(0, Subscriber::bytes);
        let bytes = bytes + self.buffer.len() + self.session.bytes();
        self.memory.hold(&api.budget, bytes).await
    }

    /// Reads while a command waits. Returns when the client has left, or has sent so much that nobody would notice that.
    pub(super) async fn read_ahead(&mut self, api: &Api<N>) {
        while !self.has_left
            && self.buffer.len() < COMMAND_BYTES_MAX
            && self.count_memory(api).await.is_ok()
        {
            self.buffer.reserve(BUFFER_BYTES_IDLE);
            let read = self.stream.read_buf(&mut self.buffer).await;
            self.has_left = !matches!(read, Ok(1..));
        }
    }

    /// Whether the client may get an error after which libraries repeat a whole pipeline. Nobody sees where a pipeline begins, so no
    /// earlier command may have had an effect. And no later one may follow.
    pub(super) fn may_repeat(&self) -> bool {
        let has_more = !self.buffer.is_empty() || self.held.is_some();
        !self.has_written && !has_more && !self.session.is_in_transaction()
    }

    /// Has the steps of a batch done, and returns all replies.
    async fn evaluate(
        &mut self,
        mut batch: Batch,
        api: &Api<N>,
        close: &CancellationToken,
    ) -> Bytes {
        self.has_written |= batch.has_published;
        let steps = std::mem::take(&mut batch.steps);
        let count = steps.len();
        let commands = u64::try_from(count).unwrap_or(0);
        self.server.commands.fetch_add(commands, Ordering::Relaxed);
        if count == 0 {
            return batch.join(Bytes::new());
        }
        let special = std::mem::take(&mut batch.special);
        let program = self.session.program(steps);
        let is_first_write = !self.has_written && may_write(&program);
        let done = match special {
            Special::Block(timeout) => self.block(program, timeout, api, close).await,
            Special::Flush => self.flush(program, api, close).await,
            Special::Nothing | Special::Watch(_) | Special::Select(_) => {
                self.call(program, api, close).await
            }
        };
        self.has_written |= is_first_write && !done.as_ref().is_err_and(is_passing);
        let mut replies = done.unwrap_or_else(|why| {
            let text = if is_passing(&why) && !self.may_repeat() {
                format!("ERR {}", why.message)
            } else {
                error_text(&why)
            };
            let reply = encoded(&error(text), self.session.protocol);
            reply.repeat(count).into()
        });
        match special {
            Special::Watch(keys) => replies = self.session.on_watched(&keys, replies),
            Special::Select(database) if ends_with_array(&replies) => {
                self.session.database = database;
            }
            Special::Nothing | Special::Select(_) | Special::Block(_) | Special::Flush => {}
        }
        batch.join(replies)
    }
}
