//! Writes as commands.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::{
    Collection, Condition, Consistency, Denied, Etag, Outcome, Session, Timestamp, WriteOp, Written,
};

use super::answer::Answer;
use super::{Command, etag, unsupported};
use crate::api::client_write::ClientWrite;
use crate::api::error::{Error, ErrorKind};
use crate::api::node_handle::NodeHandle;
use crate::api::operations::Api;
use crate::api::request::RequestContext;
use crate::api::sizes::check_sizes;

/// Does the command in the arguments if the value has the ETag before it. Otherwise returns a list with the ETag of the value.
const IF_MATCH: &str = "
local value = redis.call('GET', KEYS[1])
local etag = value and string.sub(redis.sha1hex(value), 1, 16)
if etag ~= ARGV[1] then return { etag } end
return redis.call(unpack(ARGV, 2))";

/// Deletes a key if the command in the arguments does not fail, as it does if the key has another type.
const CLEAR: &str = "
redis.call(unpack(ARGV))
return redis.call('DEL', KEYS[1])";

/// Does all of several changes, or none. Each is a command with two arguments. Only additions can fail after others, so they come first.
const CHANGE: &str = "
local old = {}
for i = 1, #ARGV, 3 do
  if ARGV[i] == 'HINCRBY' then old[i] = redis.call('HGET', KEYS[1], ARGV[i + 1]) end
  local reply = redis.pcall(ARGV[i], KEYS[1], ARGV[i + 1], ARGV[i + 2])
  if type(reply) == 'table' then
    for j = 1, i - 1, 3 do
      if old[j] then
        redis.pcall('HSET', KEYS[1], ARGV[j + 1], old[j])
      else
        redis.pcall('HDEL', KEYS[1], ARGV[j + 1])
      end
    end
    return reply
  end
end";

impl<N: NodeHandle> Api<N> {
    /// Executes a write in a keyspace with the data types of Redis.
    pub(in crate::api) async fn write_object(
        &self,
        write: ClientWrite,
        request: &RequestContext<'_>,
    ) -> Result<(Written, Session), Error> {
        self.check_write(&write, request)?;
        let new_etag = if let WriteOp::Put { value, .. } = &write.op {
            Some(etag(value))
        } else {
            None
        };
        let condition = write.condition;
        let key = write.key.clone();
        let command = command(write)?;
        let done = self.command(&key, command, request).await;
        let (answer, _) = done.map_err(|why| {
            if why.kind == ErrorKind::UnknownOutcome {
                let message = "the write may be seen later: read the key before you repeat it";
                return Error::new(why.kind, message);
            }
            why
        })?;
        if let Some(condition) = condition
            && let Some(denied) = denied(condition, &answer)
        {
            return Err(self.error(&Outcome::Denied(denied), request));
        }
        let written = Written {
            timestamp: Timestamp::ZERO,
            dot: None,
            etag: new_etag,
            counter: match answer {
                Answer::Number(number) => Some(number.into()),
                Answer::Null | Answer::Text(_) | Answer::List(_) | Answer::Failed(_) => None,
            },
        };
        let session = self.current_session(Consistency::Regional, request).await;
        let session = session.map_err(|_why| {
            let message = "the write was done, but the node could not find out what its session has seen: read the key";
            Error::new(ErrorKind::UnknownOutcome, message)
        })?;
        Ok((written, session))
    }

    fn check_write(&self, write: &ClientWrite, request: &RequestContext<'_>) -> Result<(), Error> {
        let level = request.consistency.unwrap_or(request.keyspace.consistency);
        if level == Consistency::AllRegions {
            let message = format!(
                "a write to a keyspace for Redis clients does not wait for other regions: write with {}, and wait for them after that",
                request.names.regional
            );
            return Err(Error::new(ErrorKind::BadLevel, message));
        }
        if write.idempotency_key.is_some() {
            return Err(unsupported(
                "a keyspace for Redis clients remembers no idempotency keys: nothing was written",
            ));
        }
        let limits = &self.topology.limits;
        let check = |value: &Bytes| check_sizes(limits, &write.key, value.len());
        if let WriteOp::Put { value, .. } = &write.op {
            return check(value);
        }
        if write.ttl.is_some() {
            return Err(unsupported(
                "in a keyspace for Redis clients, only whole keys expire: leave out the time to live, and use EXPIRE",
            ));
        }
        if let WriteOp::ChangeMap { put, .. } = &write.op {
            return put.iter().try_for_each(|(_, value)| check(value));
        }
        Ok(())
    }
}

/// Whether the answer says that the condition does not hold.
fn denied(condition: Condition, answer: &Answer) -> Option<Denied> {
    let current = match (condition, answer) {
        (Condition::Absent, Answer::Text(current)) => Some(etag(current)),
        (Condition::Matches(_), Answer::List(found)) => match found.first() {
            Some(Answer::Text(digits)) => {
                let digits = std::str::from_utf8(digits).ok()?;
                u64::from_str_radix(digits, 16).ok().map(Etag)
            }
            _ => None,
        },
        _ => return None,
    };
    Some(Denied::Condition(current))
}

fn command(write: ClientWrite) -> Result<Command, Error> {
    let key = write.key;
    let about_key = |name: &'static str| vec![name.into(), key.clone()];
    let script = |text: &'static str, arguments: Command| {
        let call = ["EVAL".into(), text.into(), "1".into(), key.clone()];
        call.into_iter().chain(arguments).collect::<Command>()
    };
    let if_match = |etag: Etag, command: Command| {
        let digits = Bytes::from(format!("{:016x}", etag.0));
        script(IF_MATCH, [vec![digits], command].concat())
    };
    Ok(match (write.op, write.condition) {
        (WriteOp::Put { value, .. }, condition) => {
            let mut set = vec!["SET".into(), key.clone(), value];
            if let Some(ttl) = write.ttl {
                set.push("PX".into());
                set.push(ttl.as_millis().to_string().into());
            }
            match condition {
                None => set,
                Some(Condition::Absent) => {
                    set.push("NX".into());
                    set.push("GET".into());
                    set
                }
                Some(Condition::Matches(etag)) => if_match(etag, set),
            }
        }
        (WriteOp::Delete { .. }, None) => about_key("DEL"),
        // There is nothing to delete, or it is denied.
        (WriteOp::Delete { .. }, Some(Condition::Absent)) => about_key("GET"),
        (WriteOp::Delete { .. }, Some(Condition::Matches(etag))) => {
            if_match(etag, about_key("DEL"))
        }
        (WriteOp::Add(number), _) => {
            vec!["INCRBY".into(), key.clone(), number.to_string().into()]
        }
        (WriteOp::ResetCounter, _) => script(CLEAR, vec!["INCRBY".into(), key.clone(), "0".into()]),
        (WriteOp::Clear(Collection::Set), _) => script(CLEAR, about_key("SCARD")),
        (WriteOp::Clear(Collection::Map), _) => script(CLEAR, about_key("HLEN")),
        (WriteOp::ChangeSet { add, remove }, _) => {
            let added: BTreeSet<Bytes> = add.iter().cloned().collect();
            let remove = remove.into_iter().filter(|name| !added.contains(name));
            let remove = twice("SREM", remove.collect());
            script(CHANGE, [twice("SADD", add), remove].concat())
        }
        (WriteOp::ChangeMap { put, add, remove }, _) => {
            let add = add.into_iter();
            let add = add.flat_map(|(name, n)| ["HINCRBY".into(), name, n.to_string().into()]);
            let put = put.into_iter();
            let put = put.flat_map(|(name, value)| ["HSET".into(), name, value]);
            let changes = add.chain(put).chain(twice("HDEL", remove));
            script(CHANGE, changes.collect())
        }
        (WriteOp::Change(_) | WriteOp::Update(_), _) => return Err(Error::wrong_answer()),
    })
}

/// Changes for [`CHANGE`] that need only one argument. A member may be named twice.
fn twice(command: &'static str, names: Vec<Bytes>) -> Command {
    let names = names.into_iter();
    names
        .flat_map(|name| [command.into(), name.clone(), name])
        .collect()
}
