//! Sends the programs of a connection to the leaders: again and again while they wait, or while nobody serves them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use sterna_core::evaluation::{CacheHints, ClientId, Program};
use sterna_core::{Session as Seen, Wall, WhenBehind};
use sterna_evaluator::{Reply, find, is_allowed};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::api::{
    Api, Caller, Error, ErrorKind, Need, NodeHandle, OptionNames, RequestContext, RequestOptions,
};

use super::blocking;
use super::clients::{Blocking, ClientRecord, Unblock};
use super::connection::Connection;
use super::division::Division;
use super::reply::error;

/// How long a program waits for a leader. Jedis, whose timeout is the shortest, waits for two seconds. It must get an error before, or it
/// closes the connection.
const TIMEOUT: Duration = Duration::from_millis(1900);
/// The leader lets a program wait for at most two seconds, so that the connection can look whether its client is still there.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a program waits for a node that has too much to do.
const OVERLOADED_MAX: Duration = Duration::from_secs(10);
/// How long a program waits to be served if its client must not repeat it.
pub(super) const UNSERVED_MAX: Duration = Duration::from_secs(30);
/// The time between two attempts, in which the rest of a pipeline can arrive.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

const OPTION_NAMES: OptionNames = OptionNames {
    session: "a session",
    staleness_max: "a limit of the staleness",
    regional: "`consistency = \"regional\"` for the keyspace",
    context: "context",
    idempotency_key: "idempotency key",
};

impl<N: NodeHandle, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<'_, N, S> {
    /// Has the first steps of a program done that does not wait, and returns their replies. `division` keeps what the next call needs
    /// if they are for several partitions.
    pub(super) async fn call_any(
        &mut self,
        program: Program,
        division: &mut Division,
        api: &Api<N>,
        close: &CancellationToken,
    ) -> Result<Vec<Reply>, Error> {
        if division.is_empty() {
            if let Some(partition) = self.session.slots.common_partition(&program.steps) {
                return self.call((partition, program), api, close).await;
            }
            *division = Division::new(&program.steps, self.session.slots);
        }
        Ok(Box::pin(self.call_divided(&program, division, api, close)).await)
    }

    /// Sends the shares of a program to their partitions, until its first step has all replies.
    async fn call_divided(
        &mut self,
        program: &Program,
        division: &mut Division,
        api: &Api<N>,
        close: &CancellationToken,
    ) -> Vec<Reply> {
        // Whichever partition fails, another one may write.
        self.has_written |= may_write(program);
        let wait = if program.may_wait {
            WAIT_MAX
        } else {
            Duration::ZERO
        };
        loop {
            let (round, began) = (division.next_round(&api.budget), Instant::now());
            if round.is_empty() {
                return division.take_replies();
            }
            let (scripts, caller) = (&self.server.scripts, &self.session.caller);
            let calls = round.into_iter().map(|(partition, steps)| {
                let mut share = Program {
                    steps,
                    ..program.clone()
                };
                let hints = self.cache_hints(&share, api);
                async move {
                    let added = scripts.add_steps(&mut share);
                    let done = send((partition, &share), (wait, None, hints), caller, api).await;
                    (
                        partition,
                        done.map(|replies| scripts.take_replies(added, replies)),
                    )
                }
            });
            let calls: Vec<_> = calls.collect();
            let mut failures = Vec::new();
            for (partition, done) in join_all(calls).await {
                match done {
                    Ok(replies) => division.on_replies(partition, replies),
                    Err(why) => failures.push((partition, why)),
                }
            }
            let tries_again = match failures.iter().find(|(_, why)| is_passing(why)) {
                Some((_, why)) => self.is_patient((program, why), began, api, close).await,
                None => {
                    self.unserved_since = None;
                    false
                }
            };
            for (partition, mut why) in failures {
                if is_passing(&why) && tries_again {
                    continue;
                }
                if is_passing(&why) && program.may_wait {
                    // The flush may have deleted its first pages.
                    why.kind = ErrorKind::UnknownOutcome;
                }
                division.on_failure(partition, self.error_reply(&why));
            }
        }
    }

    /// Has the first steps of a program done by one partition, and returns their replies.
    pub(super) async fn call(
        &mut self,
        (partition, mut program): (u16, Program),
        api: &Api<N>,
        close: &CancellationToken,
    ) -> Result<Vec<Reply>, Error> {
        let added = self.server.scripts.add_steps(&mut program);
        let replies = self
            .persist((partition, &program), Duration::ZERO, api, close)
            .await?;
        Ok(self.server.scripts.take_replies(added, replies))
    }

    /// Sends a flush until it has deleted its last page, also if its client leaves.
    pub(super) async fn flush(
        &mut self,
        mut program: Program,
        api: &Api<N>,
        close: &CancellationToken,
    ) -> Result<Vec<Reply>, Error> {
        program.may_wait = true;
        if self.session.slots.count > 1 {
            return self
                .call_any(program, &mut Division::default(), api, close)
                .await;
        }
        let mut has_begun = false;
        loop {
            match self.persist((0, &program), WAIT_MAX, api, close).await {
                Ok(none) if none.is_empty() => (has_begun, self.has_written) = (true, true),
                Ok(reply) => return Ok(reply),
                Err(why) if has_begun && is_passing(&why) => {
                    return Err(Error::new(ErrorKind::UnknownOutcome, why.message));
                }
                Err(why) => return Err(why),
            }
        }
    }

    /// Sends a program until it has found something to take, its timeout has passed, its token has ended, another client has unblocked
    /// it, or its client has left.
    pub(super) async fn block(
        &mut self,
        mut program: Program,
        timeout: Option<Duration>,
        api: &Api<N>,
        close: &CancellationToken,
    ) -> Result<Vec<Reply>, Error> {
        let (began, since) = (Instant::now(), Some(api.node.now()));
        // Its keys have one slot.
        let partition = self
            .session
            .slots
            .common_partition(&program.steps)
            .unwrap_or(0);
        let last_ids = blocking::last_ids(&program);
        let mut replies = Vec::new();
        while let Some(left @ [_, ..]) = last_ids.get(replies.len()..) {
            let query = blocking::query(&program, left);
            replies.append(&mut self.call((partition, query), api, close).await?);
        }
        if !last_ids.is_empty() {
            blocking::replace(&mut program, &last_ids, &replies);
        }
        let (mut is_there, mut has_waited) = (!self.input.has_left, false);
        let hints = self.cache_hints(&program, api);
        let blocked = Blocked::new(&self.server.blocked, &self.session.record);
        while is_there && blocked.ended().is_none() {
            self.session.identify(api);
            let caller = self.session.caller.clone();
            let left = timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
            let wait = left.unwrap_or(WAIT_MAX).min(WAIT_MAX);
            program.may_wait = !wait.is_zero() && !close.is_cancelled();
            if !program.may_wait {
                return send(
                    (partition, &program),
                    (Duration::ZERO, since, hints),
                    &caller,
                    api,
                )
                .await;
            }
            let call = send((partition, &program), (wait, since, hints), &caller, api);
            tokio::pin!(call);
            let waited = loop {
                let invalidated = self.session.invalidated_meanwhile();
                tokio::select! {
                    biased;
                    () = self.read_ahead(api) => {
                        is_there = false;
                        // It may have taken something.
                        break call.await;
                    }
                    waited = &mut call => break waited,
                    () = invalidated => self.invalidate_meanwhile(api).await,
                }
            };
            match waited {
                Ok(none) if none.is_empty() => has_waited = true,
                Ok(reply) if has_waited => return Ok(blocking::after_wait(&program, reply)),
                Ok(reply) => return Ok(reply),
                Err(why) if is_passing(&why) => is_there &= self.pause(api).await,
                Err(why) => return Err(why),
            }
        }
        Ok(vec![match blocked.ended() {
            Some(Unblock::Error) => error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
            Some(Unblock::Timeout) | None => Reply::NullArray,
        }])
    }

    /// What a program of this connection means for clients that cache keys.
    fn cache_hints(&self, program: &Program, api: &Api<N>) -> CacheHints {
        let tracking = self.session.tracking.as_ref();
        let is_silent =
            tracking.is_some_and(|it| it.options.skips_own_writes && may_write(program));
        let is_flush = |command: &Vec<_>| {
            let is_named = |name: &Bytes| {
                name.eq_ignore_ascii_case(b"flushall") || name.eq_ignore_ascii_case(b"flushdb")
            };
            command.first().is_some_and(is_named) && is_allowed(&program.access, command)
        };
        let mut commands = program.steps.iter().flat_map(|step| &step.commands);
        CacheHints {
            unless: is_silent.then(|| ClientId {
                node: api.node.node(),
                number: self.session.record.id,
            }),
            is_flush: commands.any(is_flush),
        }
    }

    /// Sends a program until it is served, its client has left, or it is better to tell its client that it was not.
    async fn persist(
        &mut self,
        (partition, program): (u16, &Program),
        wait: Duration,
        api: &Api<N>,
        close: &CancellationToken,
    ) -> Result<Vec<Reply>, Error> {
        let (began, hints) = (Instant::now(), self.cache_hints(program, api));
        loop {
            let why = match send(
                (partition, program),
                (wait, None, hints),
                &self.session.caller,
                api,
            )
            .await
            {
                Err(why) if is_passing(&why) => why,
                done => {
                    self.unserved_since = None;
                    return done;
                }
            };
            if !self.is_patient((program, &why), began, api, close).await {
                return Err(why);
            }
        }
    }

    /// Pauses after a program was not served. Returns whether to send it again.
    async fn is_patient(
        &mut self,
        (program, why): (&Program, &Error),
        began: Instant,
        api: &Api<N>,
        close: &CancellationToken,
    ) -> bool {
        self.pause(api).await;
        self.session.identify(api);
        // A client that has left may send its commands elsewhere, if they have no leader here. A flush goes on all the same.
        let is_overloaded = why.kind == ErrorKind::Overloaded;
        let patience = if self.input.has_left && !program.may_wait && !is_overloaded {
            Duration::ZERO
        } else if !self.may_repeat() {
            UNSERVED_MAX
        } else if is_overloaded {
            OVERLOADED_MAX
        } else {
            Duration::ZERO
        };
        self.unserved_since.get_or_insert(began).elapsed() < patience && !close.is_cancelled()
    }

    /// Reads ahead between two attempts. Returns whether the client is known to be there.
    pub(super) async fn pause(&mut self, api: &Api<N>) -> bool {
        let end = Instant::now() + PAUSE;
        let is_there = timeout_at(end, self.read_ahead(api)).await.is_err();
        sleep_until(end).await;
        is_there
    }
}

/// Sends a program once. It may wait for so long, and its client has since then.
async fn send<N: NodeHandle>(
    (partition, program): (u16, &Program),
    (wait, since, hints): (Duration, Option<Wall>, CacheHints),
    caller: &Caller,
    api: &Api<N>,
) -> Result<Vec<Reply>, Error> {
    let request = request(api, caller, wait)?;
    let done = api.evaluate((partition, program.clone()), (since, hints), &request);
    done.await.map_err(|why| {
        if why.kind == ErrorKind::UnknownOutcome && !may_write(program) {
            Error::new(ErrorKind::NotYet, "nobody answered in time: read again")
        } else {
            why
        }
    })
}

/// Whether nothing was done, and another attempt may succeed.
pub(super) fn is_passing(why: &Error) -> bool {
    use ErrorKind::{NotYet, Overloaded, Unavailable};
    [Unavailable, Overloaded, NotYet].contains(&why.kind)
}

/// The request for a program that may wait for so long.
pub(super) fn request<'a, N: NodeHandle>(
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

/// Counts and shows a client that waits, until it is dropped.
struct Blocked<'a>(&'a AtomicUsize, Arc<ClientRecord>);

impl<'a> Blocked<'a> {
    fn new(count: &'a AtomicUsize, record: &Arc<ClientRecord>) -> Self {
        record.shown().blocking = Blocking::Yes;
        count.fetch_add(1, Ordering::Relaxed);
        Self(count, Arc::clone(record))
    }

    /// How another client has ended the wait, if one has.
    fn ended(&self) -> Option<Unblock> {
        match self.1.shown().blocking {
            Blocking::Ended(how) => Some(how),
            Blocking::No | Blocking::Yes => None,
        }
    }
}

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        self.1.shown().blocking = Blocking::No;
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Whether a program has more than commands that only read.
pub(super) fn may_write(program: &Program) -> bool {
    let commands = program.steps.iter().flat_map(|step| &step.commands);
    let mut names = commands.filter_map(|command| command.first());
    names.any(|name| find(name).is_none_or(|found| found.is_write || found.is_plain))
}
