//! Serves a connection: reads commands, has them done, and writes the replies.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use sterna_core::evaluation::{Program, ProgramOutcome};
use sterna_core::{Session as Seen, WhenBehind};
use sterna_evaluator::find;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::{
    Api, Caller, Client, Error, ErrorKind, Need, NodeHandle, OptionNames, RequestContext,
    RequestOptions,
};
use crate::node::Subscriber;

use super::RedisServer;
use super::batch::{Batch, Next, Special};
use super::blocking;
use super::clients::Registration;
use super::memory::Memory;
use super::own;
use super::reply::{encoded, ends_with_array, error, error_text};
use super::request::{Parser, ProtocolError};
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
/// Jedis, whose timeout is the shortest, waits for two seconds. It must get an error before, or it closes the connection.
const TIMEOUT: Duration = Duration::from_millis(1900);
/// The leader lets a program wait for at most two seconds, so that the connection can look whether its client is still there.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a program waits for a node that has too much to do.
const OVERLOADED_MAX: Duration = Duration::from_secs(10);
const OVERLOADED_PAUSE: Duration = Duration::from_millis(20);

const OPTION_NAMES: OptionNames = OptionNames {
    session: "a session",
    staleness_max: "a limit of the staleness",
    regional: "`consistency = \"regional\"` for the keyspace",
    context: "context",
    idempotency_key: "idempotency key",
};

/// See the module.
pub(super) struct Connection<'a, N: NodeHandle, S> {
    server: &'a RedisServer<N>,
    stream: S,
    buffer: BytesMut,
    parser: Parser,
    /// A command that must begin the next batch.
    held: Option<Vec<Bytes>>,
    session: Session,
    memory: Memory,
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
                if !self.next(&api, close).await? {
                    return Ok(());
                }
                continue;
            }
            let (is_last, is_silent) = (batch.next == Next::Close, batch.is_silent);
            let pushes = batch.pushes.split().freeze();
            let replies = self.evaluate(batch, &api, close).await?;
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
            return Ok(written.await?);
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
        let subscriptions = self.session.subscriber.as_ref();
        let bytes = subscriptions.map_or(0, Subscriber::bytes);
        let bytes = bytes + self.buffer.len() + self.session.bytes();
        if self.memory.hold(&api.budget, bytes).await.is_err() {
            let text =
                "ERR the node has no memory for this command: try again later, or use another node";
            let reply = encoded(&error(text), self.session.protocol);
            self.write(&reply).await?;
            return Ok(false);
        }
        Ok(true)
    }

    /// Has the steps of a batch done, and returns all replies.
    async fn evaluate(
        &mut self,
        mut batch: Batch,
        api: &Api<N>,
        close: &CancellationToken,
    ) -> Result<Bytes, Gone> {
        let steps = std::mem::take(&mut batch.steps);
        let count = steps.len();
        let commands = u64::try_from(count).unwrap_or(0);
        self.server.commands.fetch_add(commands, Ordering::Relaxed);
        if count == 0 {
            return Ok(batch.join(Bytes::new()));
        }
        let program = self.session.program(steps);
        let sent = program.clone();
        let special = std::mem::take(&mut batch.special);
        let done = match special {
            Special::Block(timeout) => self.block(program, timeout, api, close).await?,
            Special::Nothing | Special::Watch(_) | Special::Select(_) => {
                call(&self.session, program, api).await
            }
        };
        let mut replies = done.unwrap_or_else(|why| {
            let text = if why.kind == ErrorKind::UnknownOutcome && !may_write(&sent) {
                "TRYAGAIN nobody answered in time: read again".to_owned()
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
            Special::Nothing | Special::Select(_) | Special::Block(_) => {}
        }
        Ok(batch.join(replies))
    }

    /// Sends a program until it has found something to take or its timeout has passed.
    async fn block(
        &mut self,
        mut program: Program,
        timeout: Option<Duration>,
        api: &Api<N>,
        close: &CancellationToken,
    ) -> Result<Result<Bytes, Error>, Gone> {
        let began = Instant::now();
        let last_ids = blocking::last_ids(&program);
        if !last_ids.is_empty() {
            match call(&self.session, blocking::query(&program, &last_ids), api).await {
                Ok(replies) => blocking::replace(&mut program, &last_ids, replies),
                Err(why) => return Ok(Err(why)),
            }
        }
        loop {
            let left = timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
            let wait = left.unwrap_or(WAIT_MAX).min(WAIT_MAX);
            if wait.is_zero() || close.is_cancelled() {
                return Ok(call(&self.session, program, api).await);
            }
            program.may_wait = true;
            let waited = self.wait(program.clone(), wait, api).await?;
            program.may_wait = false;
            match waited {
                Ok(ProgramOutcome::Replies(reply)) => return Ok(Ok(reply)),
                Ok(ProgramOutcome::SendAgain) => {}
                // Nothing was taken.
                Err(why)
                    if [ErrorKind::Unavailable, ErrorKind::Overloaded].contains(&why.kind)
                        && left.is_none_or(|left| left > OVERLOADED_PAUSE) =>
                {
                    tokio::time::sleep(OVERLOADED_PAUSE).await;
                }
                Err(why) => return Ok(Err(why)),
            }
        }
    }

    /// Sends a program that may wait, and watches whether its client leaves.
    async fn wait(
        &mut self,
        program: Program,
        wait: Duration,
        api: &Api<N>,
    ) -> Result<Result<ProgramOutcome, Error>, Gone> {
        let caller = self.session.caller.clone();
        let request = match request(api, &caller, wait) {
            Ok(request) => request,
            Err(why) => return Ok(Err(why)),
        };
        let _blocked = Blocked::new(&self.server.blocked);
        let call = api.evaluate(program, &request);
        tokio::pin!(call);
        loop {
            self.buffer.reserve(BUFFER_BYTES_IDLE);
            let has_room = self.buffer.len() < BUFFER_BYTES_IDLE;
            tokio::select! {
                biased;
                done = &mut call => return Ok(done),
                count = self.stream.read_buf(&mut self.buffer), if has_room => {
                    if count? == 0 {
                        return Err(Gone);
                    }
                }
            }
        }
    }
}

/// Sends a program that does not wait.
async fn call<N: NodeHandle>(
    session: &Session,
    program: Program,
    api: &Api<N>,
) -> Result<Bytes, Error> {
    let began = Instant::now();
    let request = request(api, &session.caller, Duration::ZERO)?;
    loop {
        let done = match api.rates.count_request(&session.caller) {
            Ok(()) => api.evaluate(program.clone(), &request).await,
            Err(why) => Err(why),
        };
        match done {
            Ok(reply) => {
                let reply = reply.replies().ok_or_else(Error::wrong_answer)?;
                let bytes = u64::try_from(program.size() + reply.len()).unwrap_or(u64::MAX);
                api.rates.count_bytes(&session.caller, bytes);
                return Ok(reply);
            }
            Err(why) if why.kind == ErrorKind::Overloaded && began.elapsed() < OVERLOADED_MAX => {
                tokio::time::sleep(OVERLOADED_PAUSE).await;
            }
            Err(why) => return Err(why),
        }
    }
}

/// The request for a program that may wait for so long.
fn request<'a, N: NodeHandle>(
    api: &'a Api<N>,
    caller: &'a Caller,
    wait: Duration,
) -> Result<RequestContext<'a>, Error> {
    let options = RequestOptions {
        consistency: None,
        timeout: Some(TIMEOUT + wait),
        session: Seen::default(),
        staleness_max: None,
        wait: Some(wait),
        when_behind: WhenBehind::Refuse,
        names: &OPTION_NAMES,
    };
    let keyspace = api.program_keyspace(caller)?;
    api.request(caller, Need::Known, keyspace, options)
}

/// Counts a client that waits, until it is dropped.
struct Blocked<'a>(&'a AtomicUsize);

impl<'a> Blocked<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Whether a program has more than commands that only read.
fn may_write(program: &Program) -> bool {
    let commands = program.steps.iter().flat_map(|step| &step.commands);
    let mut names = commands.filter_map(|command| command.first());
    names.any(|name| find(name).is_none_or(|found| found.is_write || found.is_plain))
}
