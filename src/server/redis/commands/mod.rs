//! The commands that the endpoint runs itself, because they concern the connection, the node or the cluster, or span all partitions.
//!
//! To add one, list it in [`LOCAL_COMMANDS`] and `command_docs.txt`, and run it in [`ClientState::run_local`], or in [`distributed`] if it
//! must wait for other nodes. Commands on the data of a key belong to `sterna_evaluator`.

pub(super) mod all_keys;
pub(super) mod auth;
mod client;
mod command_docs;
mod command_info;
pub(super) mod config;
pub(super) mod distributed;
mod health;
mod info;
pub(super) mod limits;
pub(super) mod pubsub;
mod region_clients;
mod regions;
pub(super) mod slowlog;
pub(super) mod tracking;

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use sterna_evaluator::{ByName, Reply, parse_integer};
use sterna_placement::Keyspace;

use crate::api::commands::wrong_arity;
use crate::api::{Api, NodeHandle};

use super::RedisServer;
use super::connection::client_state::ClientState;
use super::reply::{bulk, encoded, error, unknown_subcommand, verbatim};
use super::routing::cluster;

/// Where in a pipeline a command may be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PipelinePosition {
    Any,
    /// Before all commands on data, because the command changes how they run, or has an immediately visible effect.
    BeforeStatements,
    /// At the start, because the command changes which replies are sent, or blocks.
    First,
}

/// A command that the endpoint runs itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalCommand {
    /// Lowercase.
    pub(super) name: &'static str,
    /// The number of arguments, including the name. `-n` means at least `n`.
    pub(super) arity: i32,
    pub(super) position: PipelinePosition,
    /// Whether the command is allowed before authentication.
    pub(super) is_no_auth: bool,
}

const fn any(name: &'static str, arity: i32) -> LocalCommand {
    LocalCommand {
        name,
        arity,
        position: PipelinePosition::Any,
        is_no_auth: false,
    }
}

const fn before_data(name: &'static str, arity: i32) -> LocalCommand {
    LocalCommand {
        position: PipelinePosition::BeforeStatements,
        ..any(name, arity)
    }
}

const fn first(name: &'static str, arity: i32) -> LocalCommand {
    LocalCommand {
        position: PipelinePosition::First,
        ..any(name, arity)
    }
}

const fn no_auth(name: &'static str, arity: i32) -> LocalCommand {
    LocalCommand {
        is_no_auth: true,
        ..before_data(name, arity)
    }
}

pub(super) const LOCAL_COMMANDS: &[LocalCommand] = &[
    any("acl", -2),
    any("asking", 1),
    no_auth("auth", -2),
    any("bgrewriteaof", 1),
    any("bgsave", -1),
    first("client", -2),
    any("cluster", -2),
    any("command", -1),
    before_data("config", -2),
    any("debug", -2),
    any("discard", 1),
    any("echo", 2),
    any("exec", 1),
    any("failover", -1),
    any("function", -2),
    no_auth("hello", -1),
    any("info", -1),
    any("lastsave", 1),
    any("latency", -2),
    any("memory", -2),
    any("migrate", -6),
    any("module", -2),
    any("monitor", 1),
    any("multi", 1),
    any("ping", -1),
    before_data("psubscribe", -2),
    any("psync", -3),
    before_data("publish", 3),
    any("pubsub", -2),
    before_data("punsubscribe", -1),
    no_auth("quit", -1),
    any("readonly", 1),
    any("readwrite", 1),
    any("replicaof", 3),
    no_auth("reset", 1),
    any("role", 1),
    any("save", 1),
    any("select", 2),
    any("shutdown", -1),
    any("slaveof", 3),
    before_data("slowlog", -2),
    before_data("spublish", 3),
    before_data("ssubscribe", -2),
    first("sterna.session", -1),
    first("sterna.wait", -2),
    before_data("subscribe", -2),
    before_data("sunsubscribe", -1),
    any("swapdb", 3),
    any("sync", 1),
    before_data("unsubscribe", -1),
    any("unwatch", 1),
    any("wait", 3),
    any("waitaof", 4),
    before_data("watch", -2),
];

/// The commands that run immediately inside `MULTI`.
pub(super) const NOT_QUEUED: [&str; 6] = ["discard", "exec", "multi", "quit", "reset", "watch"];

/// The commands that a RESP2 subscriber may use.
pub(super) const WHILE_SUBSCRIBED: [&str; 9] = [
    "ping",
    "psubscribe",
    "punsubscribe",
    "quit",
    "reset",
    "ssubscribe",
    "subscribe",
    "sunsubscribe",
    "unsubscribe",
];

/// Looks up a local command, ignoring case.
pub(super) fn find(name: &[u8]) -> Option<&'static LocalCommand> {
    static BY_NAME: LazyLock<ByName<&LocalCommand>> = LazyLock::new(|| {
        LOCAL_COMMANDS
            .iter()
            .map(|local| (local.name, local))
            .collect()
    });
    BY_NAME.get(name).copied()
}

/// The lowercase name of a local or evaluator command, if it exists.
pub(super) fn known_name(name: &[u8]) -> Option<&'static str> {
    let found = sterna_evaluator::find(name).map(|found| found.name);
    found.or_else(|| Some(find(name)?.name))
}

/// The names of all local and evaluator commands.
pub(super) fn command_names() -> impl Iterator<Item = &'static str> {
    let local = LOCAL_COMMANDS.iter().map(|it| it.name);
    sterna_evaluator::commands().map(|it| it.name).chain(local)
}

impl LocalCommand {
    /// Checks the arity. `count` includes the name.
    pub(super) fn accepts(&self, count: usize) -> bool {
        let count = i32::try_from(count).unwrap_or(i32::MAX);
        count == self.arity || self.arity < 0 && count >= -self.arity
    }
}

/// What to use instead of a command that is deliberately unsupported.
fn alternative(name: &[u8]) -> Option<&'static str> {
    Some(match name {
        b"debug" => "it is for tests of Redis itself",
        b"shutdown" => "stop the node with SIGTERM",
        b"save" | b"bgsave" | b"bgrewriteaof" => "each write is on disk when it is acknowledged",
        b"replicaof" | b"slaveof" | b"failover" | b"psync" | b"sync" => {
            "the topology file says which nodes have copies"
        }
        b"migrate" => "all regions of the keyspace have all keys",
        b"monitor" => "see the metrics of the node, with `curl http://NODE/metrics`",
        b"swapdb" => "write to the other database, and then SELECT it",
        _ => return None,
    })
}

impl ClientState {
    /// Runs a local command, and returns the encoded reply.
    pub(super) fn run_local<N: NodeHandle>(
        &mut self,
        name: &[u8],
        command: &[Bytes],
        server: &RedisServer<N>,
        api: &Api<N>,
    ) -> Bytes {
        let arguments = command.get(1..).unwrap_or_default();
        let first = arguments.first();
        if let Some(alternative) = alternative(name) {
            let name = String::from_utf8_lossy(name).to_ascii_uppercase();
            let text = format!("ERR {name} is not available: {alternative}");
            return encoded(&error(text), self.protocol);
        }
        if let Some(help) = help(name, arguments) {
            return encoded(&help, self.protocol);
        }
        let earlier_login = matches!(name, b"auth" | b"hello")
            .then(|| (self.user().to_owned(), self.last_keyspace));
        let reply = match name {
            b"acl" => self.acl(arguments),
            b"auth" => self.auth(arguments, api),
            b"client" => return self.client_command(arguments, api),
            b"command" => command_info::command(arguments),
            b"asking" | b"cluster" | b"readonly" | b"readwrite" => {
                cluster::command(name, arguments, self.slots, api)
            }
            b"config" => server.config(arguments, &self.caller, api),
            b"echo" => first.map_or(Reply::Null, |echo| Reply::Bulk(echo.clone())),
            b"function" => function(arguments),
            b"hello" => self.hello(arguments, api),
            b"info" => verbatim(&server.info(arguments, "", self, api)),
            b"lastsave" => Reply::Integer(unix_seconds(api)),
            b"latency" => latency(arguments),
            b"memory" => memory(arguments),
            b"module" => module(arguments),
            b"ping" if self.protocol < 3 && self.is_subscribed() => {
                let echo = first.cloned().unwrap_or_default();
                Reply::Array(vec![Reply::Bulk("pong".into()), Reply::Bulk(echo)])
            }
            b"ping" => match arguments {
                [] => Reply::Status("PONG".into()),
                [echo] => Reply::Bulk(echo.clone()),
                _ => error(wrong_arity("ping")),
            },
            b"publish" | b"spublish" => self.publish(name, arguments, api),
            b"pubsub" => self.pubsub(arguments, api),
            b"reset" => {
                self.reset();
                self.authenticate(api);
                Reply::Status("RESET".into())
            }
            b"role" => Reply::Array(vec![bulk("master"), Reply::ZERO, Reply::Array(Vec::new())]),
            b"select" => first.map_or(Reply::Null, |database| self.select(database)),
            b"slowlog" => server.slow_log.command(arguments, self, api),
            b"subscribe" | b"psubscribe" | b"ssubscribe" => {
                return self.subscribe(name, arguments, api);
            }
            b"unsubscribe" | b"punsubscribe" | b"sunsubscribe" => {
                return self.unsubscribe(name, arguments, api);
            }
            b"unwatch" => {
                self.unwatch();
                Reply::OK
            }
            b"wait" => self.wait(arguments, api),
            b"waitaof" => self.wait_aof(arguments, api),
            _ => error("ERR unknown command"),
        };
        let reply = encoded(&limits::limited(reply, 0, &api.budget), self.protocol);
        if let Some((user, keyspace)) = earlier_login {
            if user != self.user() || keyspace != self.last_keyspace {
                self.restart_tracking(api);
            }
            return [reply, self.end_forbidden_subscriptions(api)]
                .concat()
                .into();
        }
        reply
    }

    fn select(&mut self, database: &Bytes) -> Reply {
        match sterna_evaluator::database(database) {
            Ok(database) => {
                self.database = database;
                Reply::OK
            }
            Err(text) => error(text),
        }
    }

    fn acl(&self, arguments: &[Bytes]) -> Reply {
        match arguments {
            [what] if what.eq_ignore_ascii_case(b"whoami") => bulk(self.user()),
            _ => error("ERR ACL has only WHOAMI here: manage access with `sterna token`"),
        }
    }

    /// `WAIT`. It never blocks, because every acknowledged write is already on the disks of a majority.
    fn wait<N: NodeHandle>(&self, arguments: &[Bytes], api: &Api<N>) -> Reply {
        let numbers = arguments.iter().map(|text| parse_integer(text));
        match numbers.collect::<Option<Vec<_>>>().as_deref() {
            None => error("ERR value is not an integer or out of range"),
            Some([_, timeout]) if *timeout < 0 => error("ERR timeout is negative"),
            Some(_) => match api.redis_keyspace(&self.caller) {
                Ok(keyspace) => Reply::count(replicas(keyspace, api) / 2),
                Err(_) => Reply::ZERO,
            },
        }
    }

    /// `WAITAOF`. One disk of the majority counts as the local one, and the others as replicas.
    fn wait_aof<N: NodeHandle>(&self, arguments: &[Bytes], api: &Api<N>) -> Reply {
        let number = |index: usize| parse_integer(arguments.get(index)?);
        match (number(0), number(1)) {
            (None, _) => error("ERR value is not an integer or out of range"),
            (Some(..0 | 2..), _) => error("ERR value is out of range, value must between 0 and 1"),
            (_, None | Some(..0)) => error("ERR value is out of range, must be positive"),
            _ => {
                let replicas = self.wait(arguments.get(1..).unwrap_or_default(), api);
                if matches!(replicas, Reply::Error(_)) {
                    return replicas;
                }
                Reply::Array(vec![Reply::ONE, replicas])
            }
        }
    }
}

/// The size of the Raft groups that take this node's writes to a keyspace.
fn replicas<N: NodeHandle>(keyspace: &Keyspace, api: &Api<N>) -> usize {
    if !keyspace.is_strong {
        return keyspace.replication_in(api.own_region).into();
    }

    let (topology, each) = (&api.topology, usize::from(keyspace.replication));
    let regions = keyspace
        .regions
        .iter()
        .filter_map(|id| topology.region(*id));
    regions.map(|region| region.nodes.len().min(each)).sum()
}

/// The reply to the subcommand `HELP`. `None` for any other command.
fn help(name: &[u8], arguments: &[Bytes]) -> Option<Reply> {
    let (first, rest) = arguments.split_first()?;
    let doc = first
        .eq_ignore_ascii_case(b"help")
        .then(|| command_docs::find(name))??;
    let help = doc.help()?;
    Some(match rest {
        [] => help,
        _ => error(wrong_arity(&format!("{}|help", doc.name))),
    })
}

pub(super) fn unix_seconds<N: NodeHandle>(api: &Api<N>) -> i64 {
    let now = Duration::from_micros(api.node.now().0).as_secs();
    i64::try_from(now).unwrap_or(i64::MAX)
}

fn memory(arguments: &[Bytes]) -> Reply {
    match arguments {
        [what] if what.eq_ignore_ascii_case(b"doctor") => {
            Reply::Bulk("The memory of the node is in INFO memory and in its metrics.".into())
        }
        [what] if what.eq_ignore_ascii_case(b"purge") => Reply::OK,
        _ => unknown_subcommand("MEMORY", arguments.first().unwrap_or(&Bytes::new())),
    }
}

/// `FUNCTION`. Sterna has no functions, but tools that clean up or list everything send these subcommands.
fn function(arguments: &[Bytes]) -> Reply {
    let subcommand = arguments.first().map(|name| name.to_ascii_lowercase());
    match subcommand.as_deref() {
        Some(b"flush") => Reply::OK,
        Some(b"list") => Reply::Array(Vec::new()),
        _ => error("ERR FUNCTION has only FLUSH and LIST here: use scripts, with EVAL"),
    }
}

fn latency(arguments: &[Bytes]) -> Reply {
    let subcommand = arguments.first().cloned().unwrap_or_default();
    match subcommand.to_ascii_lowercase().as_slice() {
        b"latest" | b"history" => Reply::Array(Vec::new()),
        b"histogram" => Reply::Map(Vec::new()),
        b"reset" => Reply::ZERO,
        b"doctor" => bulk("The latencies are in the metrics of the node: see GET /metrics."),
        _ => unknown_subcommand("LATENCY", &subcommand),
    }
}

fn module(arguments: &[Bytes]) -> Reply {
    match arguments {
        [what] if what.eq_ignore_ascii_case(b"list") => Reply::Array(Vec::new()),
        [what, ..] if what.eq_ignore_ascii_case(b"list") => error(wrong_arity("module|list")),
        _ => error("ERR MODULE is not available: there are no modules"),
    }
}
