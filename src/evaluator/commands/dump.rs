//! `DUMP` and `RESTORE`. They read and write a key through the commands of its type.

use std::ops::ControlFlow;

use bytes::Bytes;
use sterna_core::evaluation::Reply;
use sterna_core::state::KeyType;
use sterna_wire::rdb::{
    self, Element as RdbElement, ExpiringHash, Kind, Omitted, Problem, Rebuild, StreamWriter,
};

use super::arguments::Arguments;
use super::{Command, Keys, find};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::types::hash::Hash;
use crate::types::value::element_bytes;
use crate::{REPLY_BYTES_MAX, REPLY_TOO_LARGE};

pub(super) const COMMANDS: &[Command] = &[
    Command::read("dump", 2, Keys::FIRST, dump),
    Command::write("restore", -4, Keys::FIRST, restore),
];

const BAD_DATA: Error = Error::new("ERR Bad data format");

fn dump(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    if db.key_type(key)? == Some(KeyType::Hash)
        && let Some(hash) = db.read::<Hash>(key)?
        && let Some(earliest) = hash.next_deadline()
    {
        return dump_expiring(hash, earliest);
    }

    let mut read = |before: &[&'static str], after: &[&'static str]| {
        let mut command: Vec<Bytes> = before.iter().copied().map(Bytes::from).collect();
        command.push(key.clone());
        command.extend(after.iter().copied().map(Bytes::from));
        run(db, &command)
    };
    let Some(kind) = Kind::of(&read(&["type"], &[])?) else {
        return Ok(Reply::Null);
    };
    let reply = match kind {
        Kind::String => read(&["get"], &[]),
        Kind::List => read(&["lrange"], &["0", "-1"]),
        Kind::Set => read(&["smembers"], &[]),
        Kind::Hash => read(&["hgetall"], &[]),
        Kind::SortedSet => read(&["zrange"], &["0", "-1", "withscores"]),
        Kind::Stream => read(&["xinfo", "stream"], &["full", "count", "0"]),
    }?;
    let mut elements = Vec::new();
    let count = if kind == Kind::Stream {
        put_stream(&reply, &mut elements)
    } else {
        kind.put_elements(&reply, &mut elements)
    };
    if elements.len() > REPLY_BYTES_MAX {
        return Err(REPLY_TOO_LARGE);
    }
    let count = count.ok_or(Error::new("ERR the key cannot be serialized"))?;
    Ok(Reply::Bulk(rdb::payload(kind, count, &elements)))
}

fn dump_expiring(hash: &Hash, earliest: u64) -> Result<Reply> {
    let encoding = ExpiringHash { earliest };
    let mut fields = Vec::new();
    for (name, value) in hash.iter() {
        encoding.put_field(name, &value, hash.deadline(name), &mut fields);
        if fields.len() > REPLY_BYTES_MAX {
            return Err(REPLY_TOO_LARGE);
        }
    }
    Ok(Reply::Bulk(encoding.payload(hash.len() as u64, &fields)))
}

fn put_stream(info: &Reply, out: &mut Vec<u8>) -> Option<u64> {
    let Reply::Array(entries) = rdb::field(info, "entries")? else {
        return None;
    };
    let mut writer = StreamWriter::default();
    writer.put_entries(entries, out)?;
    writer.finish(info, out)
}

/// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency]`. The last two have no effect.
fn restore(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let mut ttl = arguments;
    let (_, payload) = (arguments.next()?, arguments.next()?);
    let (mut replaces, mut since) = (false, db.now);
    let (mut has_idle_time, mut has_frequency) = (false, false);
    while !arguments.is_empty() {
        let has_value = arguments.len() > 1;
        if arguments.accept("replace") {
            replaces = true;
        } else if arguments.accept("absttl") {
            since = 0;
        } else if has_value && !has_frequency && arguments.accept("idletime") {
            has_idle_time = true;
            if arguments.integer()? < 0 {
                return Err(Error::new("ERR Invalid IDLETIME value, must be >= 0"));
            }
        } else if has_value && !has_idle_time && arguments.accept("freq") {
            has_frequency = true;
            if u8::try_from(arguments.integer()?).is_err() {
                return Err(Error::new(
                    "ERR Invalid FREQ value, must be >= 0 and <= 255",
                ));
            }
        } else {
            return Err(Error::SYNTAX);
        }
    }
    if !replaces && db.exists(key)? {
        return Err(Error::new("BUSYKEY Target key name already exists."));
    }
    let ttl = u64::try_from(ttl.integer()?).ok();
    let ttl = ttl.ok_or(Error::new("ERR Invalid TTL value, must be >= 0"))?;
    let mut commands = commands_of(key, payload, db.effects_bytes_max)?;
    let expires = (ttl > 0).then(|| (since + ttl).min(i64::MAX.unsigned_abs()));
    if expires.is_some_and(|expires| expires <= db.now) {
        commands.clear();
    } else if let Some(expires) = expires {
        let expires = expires.to_string().into();
        commands.push(vec!["pexpireat".into(), key.clone(), expires]);
    }
    db.delete(key)?;
    let before = db.effects_bytes();
    for command in commands {
        db.end_command();
        // Each pending entry repeats the names of its group and consumer, so the key can be far larger than the payload.
        db.check_effects(db.effects_bytes().saturating_sub(before))?;
        // The key has changed already, so a failure must undo that.
        if let Err(error) = run(db, &command) {
            let (Error::Reply(text) | Error::Refused(text)) = error else {
                return Err(error);
            };
            return Err(Error::Aborted(text));
        }
    }
    db.discard_events();
    if db.notifies() && db.exists(key)? {
        db.emit(Class::New, "new", key);
        db.emit(Class::Generic, "restore", key);
    }
    Ok(Reply::OK)
}

/// The commands that build the value in a payload, unless they change more than `bytes_max`.
fn commands_of(key: &Bytes, payload: &[u8], bytes_max: usize) -> Result<Vec<Vec<Bytes>>> {
    let (mut commands, mut bytes, mut omitted) = (Vec::new(), 0, None);
    let (mut rebuild, mut words) = (Rebuild::new(key.clone()), 0);
    let read = rdb::read_payload(payload, &mut |element| {
        match element {
            RdbElement::Omitted(Omitted::Producers) => {}
            RdbElement::Omitted(what) => omitted = Some(what),
            element @ (RdbElement::Text(_)
            | RdbElement::Item(_)
            | RdbElement::Member(_)
            | RdbElement::Scored(..)
            | RdbElement::Field(..)
            | RdbElement::ExpiringField(..)
            | RdbElement::Entry(..)
            | RdbElement::History(_)
            | RdbElement::Group(_)) => {
                // A lower bound. The exact size is checked when the key is built.
                bytes += element_bytes(element.bytes());
                if let RdbElement::Entry(_, fields) = &element {
                    words += fields.len();
                }
                // An empty field counts as one byte, but takes 32 in memory.
                if bytes > bytes_max || words > bytes_max / 4 {
                    return ControlFlow::Break(());
                }
                rebuild.add(element, &mut |command| commands.push(command));
            }
        }
        ControlFlow::Continue(())
    });
    rebuild.flush(&mut |command| commands.push(command));
    match (read, omitted) {
        (Err(Problem::Checksum), _) => {
            Err(Error::new("ERR DUMP payload version or checksum are wrong"))
        }
        (Err(Problem::Stopped), _) => Err(Error::effects_too_large(bytes_max)),
        (Ok(()), Some(what)) => Err(Error::refused(format!(
            "ERR the key cannot be restored: {what}"
        ))),
        (Ok(()), None) if !commands.is_empty() => Ok(commands),
        (Ok(()) | Err(_), _) => Err(BAD_DATA),
    }
}

/// Evaluates a nested command, without checking permissions or publishing its events.
fn run(db: &mut Db<'_>, command: &[Bytes]) -> Result<Reply> {
    let (name, arguments) = command.split_first().ok_or(Error::SYNTAX)?;
    (find(name).ok_or(Error::SYNTAX)?.run)(db, Arguments::new(arguments))
}
