//! Keyspaces with the data types of Redis. Reads and writes become commands there, so that all clients follow the same rules.

mod answer;
mod page;
mod read;
mod write;

use bytes::Bytes;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use sterna_core::evaluation::{Access, Program, Step};
use sterna_core::{
    Consistency, Denied, Etag, Operation, Outcome, ReadWhat, Session, Unavailable, Wall,
};

use crate::metrics::Op;

use super::error::{Error, ErrorKind};
use super::node_handle::NodeHandle;
use super::operations::Api;
use super::request::RequestContext;
use super::sizes::check_sizes;

pub(super) use answer::Answer;

/// A command with its arguments.
type Command = Vec<Bytes>;

impl<N: NodeHandle> Api<N> {
    /// Does a command about a key. Also returns when the key expires.
    async fn command(
        &self,
        key: &Bytes,
        command: Command,
        request: &RequestContext<'_>,
    ) -> Result<(Answer, Option<Wall>), Error> {
        check_sizes(&self.topology.limits, key, 0)?;
        let expires = vec!["PEXPIRETIME".into(), key.clone()];
        let key_type = vec!["TYPE".into(), key.clone()];
        let commands = vec![command, expires, key_type];
        let answers = self.commands(commands, request).await?;
        match <[Answer; 3]>::try_from(answers) {
            Ok([Answer::Failed(text), _, key_type]) => {
                let key_type = key_type.into_text().unwrap_or_default();
                Err(self.failure(&text, &key_type, request))
            }
            Ok([answer, Answer::Number(expires), _]) => Ok((answer, expiry(expires))),
            Ok(_) | Err(_) => Err(Error::wrong_answer()),
        }
    }

    /// Does commands one after another, without any others between them. The caller's access must have been checked.
    async fn commands(
        &self,
        commands: Vec<Command>,
        request: &RequestContext<'_>,
    ) -> Result<Vec<Answer>, Error> {
        let steps = commands.into_iter().map(|command| Step {
            database: 0,
            watched: None,
            commands: vec![command],
        });
        let program = Program {
            protocol: 2,
            access: Access::default(),
            may_wait: false,
            steps: steps.collect(),
        };
        let request = RequestContext {
            consistency: Some(Consistency::Regional),
            ..request.clone()
        };
        let reply = self.evaluate(program, &request).await?;
        let mut reply = reply.replies().ok_or_else(Error::wrong_answer)?;
        Ok(std::iter::from_fn(|| Answer::take(&mut reply)).collect())
    }

    /// The session of a client that has seen what this region has now. With [`Consistency::AllRegions`], first waits until this region has
    /// what all others have now. If there is no other region, the client needs no session.
    async fn current_session(
        &self,
        level: Consistency,
        request: &RequestContext<'_>,
    ) -> Result<Session, Error> {
        let mut session = request.session.clone();
        if request.keyspace.regions.len() > 1 {
            let request = RequestContext {
                consistency: Some(level),
                ..request.clone()
            };
            // The answer to any read says what the region has.
            let (key, what) = (Bytes::from_static(b"-"), ReadWhat::Counter);
            let read = self.call(Op::Get, Operation::Read { key, what }, &request);
            let outcome = read.await;
            let Outcome::Read(_, latest) = outcome else {
                return Err(self.error(&outcome, &request));
            };
            session.see(self.own_region, latest);
        }
        Ok(session)
    }

    /// The error for a command that has failed.
    fn failure(&self, text: &[u8], key_type: &[u8], request: &RequestContext<'_>) -> Error {
        let text = String::from_utf8_lossy(text);
        if text.starts_with("WRONGTYPE") {
            wrong_type(key_type)
        } else if text.starts_with("OOM") {
            self.error(&Outcome::Unavailable(Unavailable::DiskFull), request)
        } else if text.contains("would overflow") {
            self.error(&Outcome::Denied(Denied::CounterRange), request)
        } else if text.contains("not an integer") {
            no_integer()
        } else {
            // Something is too large: the text says what.
            let message = text.split_once(' ').map_or("", |(_, message)| message);
            Error::new(ErrorKind::ValueSize, message.to_owned())
        }
    }
}

/// When a key expires, from the answer to `PEXPIRETIME`, which is negative if it does not.
fn expiry(answer: i64) -> Option<Wall> {
    let millis = u64::try_from(answer).ok()?;
    Some(Wall(millis.saturating_mul(1000)))
}

fn wrong_type(key_type: &[u8]) -> Error {
    let how = match key_type {
        b"string" => "a string: read it as a value, or with GET",
        b"hash" => "a hash: read it as a map, or with HGETALL",
        b"set" => "a set: read it as a set, or with SMEMBERS",
        b"zset" => "a sorted set: read it with ZRANGE, as a Redis client",
        b"list" => "a list: read it with LRANGE, as a Redis client",
        _ => "of another type: ask for it with TYPE, as a Redis client",
    };
    Error::new(ErrorKind::WrongType, format!("the key is {how}"))
}

fn no_integer() -> Error {
    let message = "the value is not a 64-bit integer, so it is no counter: read it as a value";
    Error::new(ErrorKind::WrongType, message)
}

fn unsupported(message: &'static str) -> Error {
    Error::new(ErrorKind::Unsupported, message)
}

/// Identifies a value. Scripts can compute it, too: the first 16 digits of `redis.sha1hex`.
fn etag(value: &[u8]) -> Etag {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, value);
    let start = hash.as_ref().first_chunk::<8>();
    Etag(start.map_or(0, |start| u64::from_be_bytes(*start)))
}

/// The integer that a text is, as `INCR` reads it.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}
