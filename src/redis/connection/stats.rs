//! Command metrics: calls, errors, durations, keyspace hits and misses, and hot keys.

use std::time::Duration;

use bytes::Bytes;
use sterna_core::KeyspaceId;
use sterna_core::evaluation::Statement;
use sterna_evaluator::{Reply, find, keys, stored_key};

use crate::metrics::{Lookups, Metrics, RedisStats};

/// Commands that reply 0 if the key does not exist.
const LENGTHS: [&str; 6] = ["hlen", "llen", "scard", "strlen", "xlen", "zcard"];

/// Counts a received command. `reply` is set if the command was answered locally.
pub(super) fn on_command(stats: &RedisStats, name: &[u8], reply: Option<&Bytes>) {
    if let Some(counters) = stats.command(name) {
        counters.calls.inc_by(1);
        if reply.is_some_and(|reply| reply.starts_with(b"-")) {
            counters.failed.inc_by(1);
        }
    }
}

/// Counts the replies to statements that took `time` together.
pub(super) fn on_replies(
    metrics: &Metrics,
    keyspace: Option<KeyspaceId>,
    statements: &[Statement],
    replies: &[Reply],
    time: Duration,
) {
    let stats = &metrics.redis;
    let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX) / replies.len().max(1) as u64;
    let (mut hits, mut misses) = (0, 0);
    for (statement, reply) in statements.iter().zip(replies) {
        let first = statement.commands.first().and_then(|it| it.first());
        let (name, results) = match (&statement.watched, reply) {
            (None, _) => (
                first.map_or(&[][..], |name| name),
                std::slice::from_ref(reply),
            ),
            (Some(_), Reply::Array(results)) => (&b"exec"[..], results.as_slice()),
            (Some(_), _) => (&b"exec"[..], &[][..]),
        };
        if let Some(counters) = stats.command(name) {
            counters.micros.inc_by(micros);
            if matches!(reply, Reply::Error(_)) {
                counters.failed.inc_by(1);
            }
        }
        for (command, reply) in statement.commands.iter().zip(results) {
            // A failed command may name a key that its token does not allow.
            if matches!(reply, Reply::Error(_)) {
                continue;
            }
            if let Some(keyspace) = keyspace {
                let stored = || keys(command).map(|key| stored_key(statement.database, key));
                metrics.busiest.count(keyspace, stored);
            }
            let (found, wanted) = lookups(command, reply);
            (hits, misses) = (hits + found, misses + wanted.saturating_sub(found));
        }
    }
    if let Some(keyspace) = keyspace.filter(|_| hits + misses > 0) {
        let (hits, misses) = (hits as u64, misses as u64);
        stats.on_lookups(keyspace, Lookups { hits, misses });
    }
}

/// How many keys a command has found, and how many it has read, as far as its reply shows that.
fn lookups(command: &[Bytes], reply: &Reply) -> (usize, usize) {
    let found = command.first().and_then(|name| find(name));
    let Some(found) = found.filter(|found| !found.is_write && !found.is_plain && found.keys.0 > 0)
    else {
        return (0, 0);
    };
    let is_missing = match (found.name, reply) {
        ("watch", _) => return (0, 0),
        ("mget", Reply::Array(values)) => {
            let hits = values.iter().filter(|value| **value != Reply::Null);
            return (hits.count(), values.len());
        }
        ("exists" | "touch", Reply::Integer(count)) => {
            return (usize::try_from(*count).unwrap_or(0), command.len() - 1);
        }
        ("hmget", Reply::Array(values)) => values.iter().all(|value| *value == Reply::Null),
        ("type", Reply::Status(name)) => name == "none",
        ("ttl" | "pttl" | "expiretime" | "pexpiretime", Reply::Integer(time)) => *time == -2,
        (name, Reply::Integer(0)) => LENGTHS.contains(&name),
        (_, Reply::Array(items) | Reply::Set(items)) => items.is_empty(),
        (_, Reply::Map(pairs)) => pairs.is_empty(),
        (_, reply) => matches!(reply, Reply::Null | Reply::NullArray),
    };
    (usize::from(!is_missing), 1)
}
