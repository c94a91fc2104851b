//! The random workload of Redis connections.

use std::fmt;

use bytes::Bytes;
use sterna_core::evaluation::{Reply, Statement, WatchedKey};

use crate::layout::QUEUES;
use crate::simulation::Simulation;
use crate::tasks;

use super::leases::{self, LeaseOp};

/// Trims a list to one item, and stores the new length.
const TRIM: &str =
    "redis.call('RPUSH',KEYS[1],'x');redis.call('LTRIM',KEYS[1],-1,-1);redis.call('SET',KEYS[2],1)";
/// Does what [`TRIM`] does, but removes each item by itself.
const REMOVE: &str = "redis.call('LREM',KEYS[1],redis.call('RPUSH',KEYS[1],'x','x')-1,'x');redis.call('SET',KEYS[2],1)";

/// Increments a register. Unlike that of a plain `INCR`, its reply is logged.
const INCREMENT: &str = "return(redis.call('INCR',KEYS[1]))";

/// A command or transaction, and its meaning for the checker.
pub(super) struct Command {
    pub(super) statement: Statement,
    pub(super) semantics: Semantics,
}

/// Each connection has a *register* in each partition: a number in its own database. Queues are named by their keys.
#[derive(Clone, Debug)]
pub(super) enum Semantics {
    /// Sets the registers of these partitions, or deletes them.
    Set(Vec<u16>, Option<i64>),
    Increment(u16),
    Get(u16),
    Push(String, u64),
    Pop(String),
    /// Watches the register of a partition.
    Watch(u16),
    /// A transaction that depends on the last `Watch`.
    Exec,
    Lease(String, LeaseOp),
    /// Reads the key that clients cache in a partition.
    Cache(u16),
    /// Trims a list. May be refused as too large.
    Trim,
    /// Only the store is checked.
    Other,
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let commands = self.statement.commands.iter();
        let lines: Vec<Vec<u8>> = commands.map(|words| words.join(&b' ')).collect();
        write!(f, "`{}`", String::from_utf8_lossy(&lines.join(&b'|')))
    }
}

impl Command {
    /// Parses a command, or a transaction whose commands are separated by `|`.
    pub(super) fn new(text: &str, semantics: Semantics) -> Self {
        let words = |line: &str| {
            line.split(' ')
                .map(|word| Bytes::from(word.to_owned()))
                .collect()
        };
        let statement = Statement {
            database: 0,
            watched: text.contains('|').then(Vec::new),
            commands: text.split('|').map(words).collect(),
        };
        Self {
            statement,
            semantics,
        }
    }

    pub(super) fn other(text: &str) -> Self {
        Self::new(text, Semantics::Other)
    }

    /// Moves the command to the private database of a connection.
    pub(super) fn private(mut self, connection: usize) -> Self {
        self.statement.database = u8::try_from(connection + 1).unwrap_or(u8::MAX);
        self
    }

    /// What the reply to a `WATCH` of one key says about it.
    pub(super) fn watched_key(&self, reply: &Reply) -> Option<WatchedKey> {
        let Reply::Array(versions) = reply else {
            return None;
        };

        let key = self.statement.commands.first()?.get(1)?;
        WatchedKey::from_reply(self.statement.database, key, versions.first()?)
    }

    /// Whether a healthy cluster may answer the command with this error.
    pub(super) fn may_be_refused(&self, error: &[u8]) -> bool {
        let text = String::from_utf8_lossy(error);
        matches!(self.semantics, Semantics::Trim) && text.contains("too much at once")
            || matches!(self.semantics, Semantics::Exec) && text.contains("cannot tell")
    }
}

/// A key in one of `count` partitions.
pub(super) fn key(partition: u16, count: u16, name: &str) -> String {
    format!("{{{}}}{name}", tasks::tag(partition, count))
}

/// The keys that a connection trims: a list, its length, and a sorted set.
pub(super) fn trimmed_keys(partition: u16, count: u16, connection: usize) -> [String; 3] {
    ["list", "length", "scores"].map(|name| key(partition, count, &format!("{name}:{connection}")))
}

impl Simulation {
    pub(super) fn draw_pipeline(&mut self, connection: usize) -> Vec<Command> {
        let count = self.final_count(QUEUES);
        let state = self.connections.all.get(connection);
        let last = state.and_then(|it| it.last_reply.as_ref());
        if last.is_some_and(|reply| reply.is_error("UNKNOWN")) {
            // Read after an unknown outcome, as the manual advises.
            let get = |it| {
                let register = key(it, count, "register");
                Command::new(&format!("GET {register}"), Semantics::Get(it))
            };
            return (0..count).map(|it| get(it).private(connection)).collect();
        }
        let state = self.connections.all.get_mut(connection);
        if let Some((partition, watched)) = state.and_then(|it| it.watched.take()) {
            return self.draw_exec(connection, partition, watched);
        }

        let partition = self.rng.u16(..count);
        let [list, length, scores] = trimmed_keys(partition, count, connection);
        match self.rng.u8(0..30) {
            0..4 => vec![self.draw_pop(connection, partition)],
            4 => {
                let all = Semantics::Set((0..count).collect(), None);
                vec![Command::new("FLUSHDB", all).private(connection)]
            }
            5..7 => {
                let items = self.rng.usize(8..16);
                let fill = format!("RPUSH {list}{}|INCRBY {length} {items}", " x".repeat(items));
                vec![Command::other(&fill), Command::other(&fill)]
            }
            7..9 => {
                let text = match self.rng.u8(0..5) {
                    0 => format!("DEL {list}|DEL {length}"),
                    1 => format!("EVAL {TRIM} 2 {list} {length}"),
                    2 => format!("EVAL {REMOVE} 2 {list} {length}"),
                    3 => format!("RPUSH {list} y|LREM {list} 0 x|LSET {list} 0 x|SET {length} 1"),
                    _ => format!("RPUSH {list} x|LTRIM {list} -1 -1|SET {length} 1"),
                };
                vec![Command::new(&text, Semantics::Trim)]
            }
            9 => {
                // A member with the score 2 is stored as two elements. The member `last` keeps the key from becoming empty.
                let members = [(); 3].map(|()| self.connections.next_number());
                let [plain, raised @ ..] = members;
                let added = members.map(|member| format!("1 {member}")).join(" ");
                let mut all = vec![format!("ZADD {scores} {added} 9 last")];
                all.extend(raised.map(|member| format!("ZADD {scores} XX INCR 1 {member}")));
                all.push(format!("ZSCORE {scores} {plain}"));
                all.iter().map(|text| Command::other(text)).collect()
            }
            10 => {
                // With tiny sizes, each write fills a round. So the read is done before the commands that precede it.
                let [busy, cached] =
                    [self.rng.u16(..count), partition].map(|it| key(it, count, "cached"));
                let write = |key| Command::other(&format!("SET {key} {}", self.now));
                let read = Command::new(&format!("GET {cached}"), Semantics::Cache(partition));
                vec![write(&busy), write(&busy), read, write(&cached)]
            }
            11 => vec![Command::other(&format!("ZREMRANGEBYSCORE {scores} 1 2"))],
            12..14 => {
                let text = format!("WATCH {}", key(partition, count, "register"));
                vec![Command::new(&text, Semantics::Watch(partition)).private(connection)]
            }
            _ => (0..self.rng.u8(1..7))
                .map(|_| self.draw_short(connection, count))
                .collect(),
        }
    }

    /// A transaction with a watched register. In half of the cases, its own connection changes that first.
    fn draw_exec(
        &mut self,
        connection: usize,
        partition: u16,
        watched: WatchedKey,
    ) -> Vec<Command> {
        let register = key(partition, self.final_count(QUEUES), "register");
        let increment = Command::new(&format!("INCR {register}"), Semantics::Increment(partition));

        let mut exec = Command::new("PING|PING", Semantics::Exec);
        exec.statement.watched = Some(vec![watched]);

        let commands = self
            .rng
            .bool()
            .then_some(increment)
            .into_iter()
            .chain([exec]);
        commands.map(|it| it.private(connection)).collect()
    }

    /// The key of a consumer's queue. Only one Raft group pops from each queue.
    fn queue(&self, consumer: usize, partition: u16) -> String {
        let name = format!("jobs:{}", self.group_of_connection(consumer).0);
        key(partition, self.final_count(QUEUES), &name)
    }

    fn draw_pop(&mut self, connection: usize, partition: u16) -> Command {
        let queue = self.queue(connection, partition);
        let timeout = self.rng.choice(["0.01", "0.3", "1"]).unwrap_or("1");
        let text = match self.rng.u8(0..6) {
            0..2 => format!("BLPOP {queue} {timeout}"),
            2..4 => format!("BLMOVE {queue} {queue}:taken LEFT RIGHT {timeout}"),
            4 => format!("LPOP {queue}"),
            _ => format!("PING|LPOP {queue}"),
        };
        Command::new(&text, Semantics::Pop(queue))
    }

    fn draw_short(&mut self, connection: usize, count: u16) -> Command {
        let partition = self.rng.u16(..count);
        let [register, cached] = ["register", "cached"].map(|name| key(partition, count, name));
        let unique = self.connections.next_number();
        let value = unique.cast_signed() * 1000;
        if self.has_expiry && self.rng.u8(..4) == 0 {
            let lease = key(partition, count, &format!("lease:{connection}"));
            return leases::draw(&mut self.rng, lease, value);
        }

        let private = |text: String, semantics| Command::new(&text, semantics).private(connection);
        match self.rng.u8(0..14) {
            0..2 => private(
                format!("SET {register} {value}"),
                Semantics::Set(vec![partition], Some(value)),
            ),
            2 => {
                let pairs = (0..count).map(|it| format!("{} {value}", key(it, count, "register")));
                let text = format!("MSET {}", Vec::from_iter(pairs).join(" "));
                private(text, Semantics::Set((0..count).collect(), Some(value)))
            }
            3..5 => private(format!("INCR {register}"), Semantics::Increment(partition)),
            5 => private(
                format!("EVAL {INCREMENT} 1 {register}"),
                Semantics::Increment(partition),
            ),
            6..8 => private(format!("GET {register}"), Semantics::Get(partition)),
            8..10 => {
                let consumer = self.rng.usize(..super::RANDOM_COUNT);
                let queue = self.queue(consumer, partition);
                Command::new(
                    &format!("RPUSH {queue} {unique}"),
                    Semantics::Push(queue, unique),
                )
            }
            10..12 => Command::other(&format!("SET {cached} {unique}")),
            _ => Command::new(&format!("GET {cached}"), Semantics::Cache(partition)),
        }
    }
}
