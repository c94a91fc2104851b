//! `SLOWLOG`: the most recent slow commands of this node's clients.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sterna_core::KeyspaceId;
use sterna_core::evaluation::Statement;
use sterna_evaluator::{Reply, parse_integer};

use crate::api::{Api, NodeHandle, Privilege};
use crate::redis::connection::client_state::ClientState;
use crate::redis::reply::{error, unknown_subcommand, wrong_arity};

use super::{known_name, unix_seconds};

/// The upper bound of `slowlog-max-len`.
const ENTRIES_MAX: usize = 1_024;
/// An entry is truncated to this many arguments, as in Redis.
const ARGUMENTS_MAX: usize = 32;
/// An argument is truncated to this size, as in Redis.
const ARGUMENT_BYTES_MAX: usize = 128;
/// The arguments of these commands may be passwords.
const SECRET: [&str; 4] = ["acl", "auth", "hello", "migrate"];

/// The slow log that all connections of a node share.
#[derive(Debug, Default)]
pub(crate) struct SlowLog {
    /// `slowlog-log-slower-than`. A negative value disables the log.
    threshold_micros: AtomicI64,
    entries_max: AtomicUsize,
    log: Mutex<Log>,
}

#[derive(Debug, Default)]
struct Log {
    next_id: i64,
    /// Newest first.
    entries: VecDeque<Entry>,
}

#[derive(Debug)]
struct Entry {
    issuer: Issuer,
    reply: Reply,
}

/// The user who sent a command, and the keys that this user could access.
#[derive(Debug)]
struct Issuer {
    user: String,
    keyspace: Option<KeyspaceId>,
    prefix: Bytes,
}

impl Issuer {
    fn of<N: NodeHandle>(state: &ClientState, api: &Api<N>) -> Self {
        let keyspace = api.redis_keyspace(&state.caller).ok();
        Self {
            user: state.user().to_owned(),
            keyspace: keyspace.map(|keyspace| keyspace.id),
            prefix: state.caller.command_access().prefix.unwrap_or_default(),
        }
    }
}

impl SlowLog {
    pub(super) fn configure(&self, threshold_micros: i64, entries_max: usize) {
        let entries_max = entries_max.min(ENTRIES_MAX);
        self.threshold_micros
            .store(threshold_micros, Ordering::Relaxed);
        self.entries_max.store(entries_max, Ordering::Relaxed);
        self.lock().entries.truncate(entries_max);
    }

    /// Logs the commands of statements if they were slow. `time` is their total duration.
    pub(crate) fn on_statements<N: NodeHandle>(
        &self,
        statements: &[Statement],
        time: Duration,
        state: &ClientState,
        api: &Api<N>,
    ) {
        if !self.is_slow(time) {
            return;
        }
        let commands = statements.iter().flat_map(|statement| &statement.commands);
        let count = commands.clone().count();
        let each = time / u32::try_from(count.max(1)).unwrap_or(u32::MAX);
        if !self.is_slow(each)
            && let Some(first) = commands.clone().next()
        {
            // It is unknown which command was slow, so the first one represents the batch.
            return self.on_command(first, time, state, api);
        }
        for command in commands.skip(count.saturating_sub(ENTRIES_MAX)) {
            self.on_command(command, each, state, api);
        }
    }

    /// Logs a command if it was slow.
    pub(crate) fn on_command<N: NodeHandle>(
        &self,
        command: &[Bytes],
        time: Duration,
        state: &ClientState,
        api: &Api<N>,
    ) {
        if !self.is_slow(time) {
            return;
        }
        // An unknown command name may be a password.
        let Some(name) = command.first().and_then(|name| known_name(name)) else {
            return;
        };
        let issuer = Issuer::of(state, api);
        let mut log = self.lock();
        let reply = Reply::Array(vec![
            Reply::Integer(log.next_id),
            Reply::Integer(unix_seconds(api)),
            Reply::Integer(micros(time)),
            Reply::bulks(truncated(command, SECRET.contains(&name))),
            Reply::Bulk(state.record.address.to_string().into()),
            Reply::Bulk(state.record.info().name.clone()),
        ]);
        log.next_id += 1;
        log.entries.push_front(Entry { issuer, reply });
        log.entries
            .truncate(self.entries_max.load(Ordering::Relaxed));
    }

    /// `SLOWLOG`. A client sees its token's commands, and an administrator everybody's, but only for keys that they may read.
    pub(crate) fn command<N: NodeHandle>(
        &self,
        arguments: &[Bytes],
        state: &ClientState,
        api: &Api<N>,
    ) -> Reply {
        let Some((subcommand, rest)) = arguments.split_first() else {
            return error(wrong_arity("slowlog"));
        };
        let (reader, caller) = (Issuer::of(state, api), &state.caller);
        let may = |privilege| caller.check(privilege, None).is_ok();
        let (may_read, is_admin) = (may(Privilege::Read), may(Privilege::Admin));
        let is_visible = |Entry { issuer, .. }: &Entry| {
            may_read
                && (is_admin || issuer.user == reader.user)
                && issuer.keyspace == reader.keyspace
                && issuer.prefix.starts_with(&reader.prefix)
        };
        let entries = &mut self.lock().entries;
        match (subcommand.to_ascii_lowercase().as_slice(), rest) {
            (b"get", [] | [_]) => {
                let count = rest.first().map_or(Some(10), |text| parse_integer(text));
                let Some(count @ -1..) = count else {
                    return error("ERR count should be greater than or equal to -1");
                };
                let visible = entries.iter().filter(|entry| is_visible(entry));
                let wanted = visible.take(usize::try_from(count).unwrap_or(usize::MAX));
                Reply::Array(wanted.map(|entry| entry.reply.clone()).collect())
            }
            (b"len", []) => Reply::count(entries.iter().filter(|it| is_visible(it)).count()),
            (b"reset", []) => {
                entries.retain(|entry| !is_visible(entry));
                Reply::OK
            }
            (b"len", _) => error(wrong_arity("slowlog|len")),
            (b"reset", _) => error(wrong_arity("slowlog|reset")),
            _ => unknown_subcommand("SLOWLOG", subcommand),
        }
    }

    fn is_slow(&self, time: Duration) -> bool {
        (0..=micros(time)).contains(&self.threshold_micros.load(Ordering::Relaxed))
    }

    fn lock(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn micros(time: Duration) -> i64 {
    i64::try_from(time.as_micros()).unwrap_or(i64::MAX)
}

/// A truncated copy of a command. Secret arguments are redacted.
fn truncated(command: &[Bytes], is_secret: bool) -> Vec<Bytes> {
    let kept = if command.len() > ARGUMENTS_MAX {
        ARGUMENTS_MAX - 1
    } else {
        command.len()
    };
    let arguments = command.iter().take(kept).enumerate();
    let arguments =
        arguments.map(
            |(index, argument)| match argument.split_at_checked(ARGUMENT_BYTES_MAX) {
                _ if is_secret && index > 0 => "(redacted)".into(),
                Some((start, rest @ [_, ..])) => {
                    let more = format!("... ({} more bytes)", rest.len());
                    [start, more.as_bytes()].concat().into()
                }
                Some(_) | None => Bytes::copy_from_slice(argument),
            },
        );
    let more = command.len() - kept;
    let more = (more > 0).then(|| format!("... ({more} more arguments)").into());
    arguments.chain(more).collect()
}
