//! The keyspace notifications of commands. They follow from the arguments, the reply, and the keys before and after, so the commands
//! themselves know nothing of them.

mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::WriteOp;
use sterna_core::evaluation::{KeyWrite, Reply};

use super::arguments::Arguments;
use super::{Command, Effect, Keys, Routing, find, permissions};
use crate::db::{Class, Classes, Db};
use crate::error::{Error, Result};
use crate::types::stream::Stream;

pub(super) const COMMANDS: &[Command] =
    &[
        Command::new("sterna.notify", -1, Effect::None, Keys::None, setting)
            .routed(Routing::Everywhere)
            .not_in_scripts(),
    ];

/// `STERNA.NOTIFY [classes]` reads or stores `notify-keyspace-events`.
fn setting(db: &mut Db<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    match arguments.rest() {
        [] => Ok(Reply::Bulk(db.classes().shown().into())),
        [text] => {
            let classes = Classes::parse(text).ok_or(Error::new(
                "ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - Invalid event class character. Use 'Ag$lshzxeKEtmdn'.",
            ))?;
            db.set_classes(classes).map(|()| Reply::OK)
        }
        _ => Err(Error::wrong_count("sterna.notify")),
    }
}

/// Evaluates a command with `run`, and publishes its events. `command` begins with its name.
pub(super) fn observe(
    db: &mut Db<'_>,
    found: &'static Command,
    command: &[Bytes],
    run: impl FnOnce(&mut Db<'_>) -> Result<Reply>,
) -> Result<Reply> {
    let keys: Vec<&Bytes> = found.keys.of(command).collect();
    for key in &keys {
        db.catch_up_on(key)?;
    }
    if !found.is_write() && !db.notifies_of(Class::Miss) {
        return run(db);
    }
    let mut call = Call::begin(db, command, keys)?;
    let misses = call.misses(found);
    call.measure(found.name)?;
    let reply = run(call.db);
    match &reply {
        Ok(reply) => {
            for key in misses {
                call.notify(Class::Miss, "keymiss", key);
            }
            rules::apply(&mut call, found.name, reply)?;
        }
        // It may have created its consumer.
        Err(Error::Wait(..)) => rules::apply(&mut call, found.name, &Reply::Null)?,
        Err(_) => {}
    }
    reply
}

/// Evaluates the write of an HTTP client with `run`, and publishes the events of the commands that would do the same.
pub(crate) fn observe_write<T>(
    db: &mut Db<'_>,
    write: &KeyWrite,
    run: impl FnOnce(&mut Db<'_>) -> Result<T>,
) -> Result<T> {
    let key = &write.key;
    db.begin_request();
    db.catch_up_on(key)?;
    let mut call = Call::begin(db, &[], vec![key])?;
    let answer = run(call.db)?;
    if !call.db.has_changed(key) {
        return Ok(answer);
    }
    let events = match &write.op {
        WriteOp::Put { .. } => vec![
            (true, Class::String, "set"),
            (write.ttl.is_some(), Class::Generic, "expire"),
        ],
        WriteOp::Add(_) => vec![(true, Class::String, "incrby")],
        WriteOp::ChangeSet { add, remove } => vec![
            (!remove.is_empty(), Class::Set, "srem"),
            (!add.is_empty(), Class::Set, "sadd"),
        ],
        WriteOp::ChangeMap { put, add, remove } => vec![
            (!add.is_empty(), Class::Hash, "hincrby"),
            (!put.is_empty(), Class::Hash, "hset"),
            (!remove.is_empty(), Class::Hash, "hdel"),
        ],
        WriteOp::Delete { .. }
        | WriteOp::ResetCounter
        | WriteOp::Clear(_)
        | WriteOp::Change(_)
        | WriteOp::Update(_)
        | WriteOp::LifeUpdate(..)
        | WriteOp::Flush(_) => Vec::new(),
    };
    for (_, class, event) in events.into_iter().filter(|(applies, ..)| *applies) {
        call.wrote(class, event, key);
    }
    call.check_deleted(key)?;
    Ok(answer)
}

/// A command that is being observed.
struct Call<'a, 'db> {
    db: &'a mut Db<'db>,
    /// It begins with its name.
    command: &'a [Bytes],
    keys: Vec<&'a Bytes>,
    /// Those of its keys that exist according to the events so far.
    existing: BTreeSet<&'a Bytes>,
    /// For some commands: the number of entries or consumers that each stream had before.
    counts: BTreeMap<&'a Bytes, usize>,
}

impl<'a, 'db> Call<'a, 'db> {
    fn begin(db: &'a mut Db<'db>, command: &'a [Bytes], keys: Vec<&'a Bytes>) -> Result<Self> {
        db.forget_changed();
        let mut existing = BTreeSet::new();
        for key in &keys {
            if db.exists(key)? {
                existing.insert(*key);
            }
        }
        Ok(Self {
            db,
            command,
            keys,
            existing,
            counts: BTreeMap::new(),
        })
    }

    /// The keys that the command reads, and that do not exist.
    fn misses(&self, found: &Command) -> Vec<&'a Bytes> {
        let read = match found.name {
            "memory" | "object" | "watch" => 0..0,
            "copy" | "georadius" | "georadiusbymember" | "getdel" | "getex" | "getset" | "sort"
            | "xack" | "xautoclaim" | "xclaim" => 0..1,
            "set" if permissions::set_has_get(self.command) => 0..1,
            "bitfield" if !self.has_option(2, &["set", "incrby"]) => 0..1,
            "pfmerge" => 0..usize::MAX,
            name if name == "bitop" || name.ends_with("store") && name != "restore" => {
                1..usize::MAX
            }
            _ if found.effect == Effect::Read => 0..usize::MAX,
            _ => 0..0,
        };
        let keys = self.keys.iter().take(read.end).skip(read.start).copied();
        keys.filter(|key| !self.existing.contains(key)).collect()
    }

    /// Counts what the reply of a command does not show.
    fn measure(&mut self, name: &str) -> Result<()> {
        for key in self.keys.clone() {
            if let Some(count) = self.count(name, key)? {
                self.counts.insert(key, count);
            }
        }
        Ok(())
    }

    /// For `XADD` the entries of a stream, and for commands of a group its consumers.
    fn count(&mut self, name: &str, key: &Bytes) -> Result<Option<usize>> {
        let group = match name {
            _ if !self.db.notifies_of(Class::Stream) => None,
            "xadd" => return unless_failed(self.db.len::<Stream>(key)),
            "xclaim" | "xautoclaim" => self.command.get(2),
            "xgroup" => self.command.get(3),
            "xreadgroup" => {
                let is_other = |word: &&Bytes| !word.eq_ignore_ascii_case(b"group");
                self.command.iter().skip_while(is_other).nth(1)
            }
            _ => None,
        };
        let (Some(group), Some(xinfo)) = (group, find(b"xinfo")) else {
            return Ok(None);
        };
        let arguments = ["consumers".into(), key.clone(), group.clone()];
        let reply = unless_failed((xinfo.run)(self.db, Arguments::new(&arguments)))?;
        let Some(Reply::Array(consumers)) = reply else {
            return Ok(None);
        };
        Ok(Some(consumers.len()))
    }

    /// Whether one of these words is among the arguments from a position on.
    fn has_option(&self, from: usize, words: &[&str]) -> bool {
        let is = |argument: &Bytes, word: &str| argument.eq_ignore_ascii_case(word.as_bytes());
        let mut arguments = self.command.iter().skip(from);
        arguments.any(|argument| words.iter().any(|word| is(argument, word)))
    }

    fn key(&self, index: usize) -> Result<&'a Bytes> {
        self.keys.get(index).copied().ok_or(Error::SYNTAX)
    }

    fn notify(&mut self, class: Class, event: &'static str, key: &Bytes) {
        self.db.notify(class, event, (self.db.database(), key));
    }

    /// The event of a write, which may have created its key.
    fn wrote(&mut self, class: Class, event: &'static str, key: &'a Bytes) {
        if self.existing.insert(key) {
            self.notify(Class::New, "new", key);
        }
        self.notify(class, event, key);
    }

    /// Publishes `del` if a key no longer exists.
    fn check_deleted(&mut self, key: &Bytes) -> Result<()> {
        if !self.db.exists(key)? && self.existing.remove(key) {
            self.notify(Class::Generic, "del", key);
        }
        Ok(())
    }
}

/// `None` instead of an error that the command itself will report.
fn unless_failed<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Reply(_) | Error::Refused(_)) => Ok(None),
        result => result.map(Some),
    }
}
