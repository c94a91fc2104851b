//! `OBJECT` and `MEMORY`: how keys are stored. The answers are those that a Redis server would give.

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::{Command, Effect, Keys};
use crate::arguments::Arguments;
use crate::db::Db;
use crate::error::{Error, Result};
use crate::number::parse_integer;
use crate::value::Value;

pub(super) const COMMANDS: &[Command] = &[
    Command::new("object", -2, Effect::Read, Keys::SECOND, object),
    Command::new("memory", -2, Effect::Read, Keys::SECOND, memory),
];

const OBJECT_HELP: &[&str] = &[
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Return the kind of internal representation used in order to store the value",
    "    associated with a <key>.",
    "FREQ <key>",
    "    Return the access frequency index of the <key>. The returned integer is",
    "    proportional to the logarithm of the recent access frequency of the key.",
    "IDLETIME <key>",
    "    Return the idle time of the <key>, that is the approximated number of",
    "    seconds elapsed since the last access to the key.",
    "REFCOUNT <key>",
    "    Return the number of references of the value associated with the specified",
    "    <key>.",
    "HELP",
    "    Prints this help.",
];

const MEMORY_HELP: &[&str] = &[
    "MEMORY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "USAGE <key> [SAMPLES <count>]",
    "    Return memory in bytes used by <key> and its value.",
    "HELP",
    "    Prints this help.",
];

/// The reply to a subcommand `HELP`.
pub(super) fn help(lines: &[&'static str]) -> Reply {
    let lines = lines.iter().map(|line| Reply::Status((*line).into()));
    Reply::Array(lines.collect())
}

/// The error for an unknown subcommand.
pub(super) fn unknown(name: &Bytes, command: &str) -> Error {
    let name = String::from_utf8_lossy(name);
    format!("ERR unknown subcommand '{name}'. Try {command} HELP.").into()
}

fn object(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let name = arguments.next()?;
    let subcommand = name.to_ascii_lowercase();
    let answer: fn(&Value) -> Result<Reply> = match (subcommand.as_slice(), arguments.len()) {
        (b"help", 0) => return Ok(help(OBJECT_HELP)),
        (b"encoding", 1) => |value| Ok(Reply::Bulk(encoding(value).into())),
        (b"refcount", 1) => |_| Ok(Reply::ONE),
        (b"idletime", 1) => |_| Ok(Reply::ZERO),
        (b"freq", 1) => |_| {
            Err(Error::new(
                "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.",
            ))
        },
        (b"help" | b"encoding" | b"refcount" | b"idletime" | b"freq", _) => {
            let subcommand = String::from_utf8_lossy(&subcommand);
            return Err(Error::wrong_count(&format!("object|{subcommand}")));
        }
        _ => return Err(unknown(name, "OBJECT")),
    };
    db.value(arguments.next()?)?.map_or(Ok(Reply::Null), answer)
}

/// The name of the form in which Redis would store a value.
fn encoding(value: &Value) -> &'static str {
    match value {
        Value::String(text) => {
            let text = text.get();
            match text.len() {
                _ if parse_integer(&text).is_some() => "int",
                ..=44 => "embstr",
                _ => "raw",
            }
        }
        Value::Hash(hash) => {
            let is_short = |(name, value): (&Bytes, Bytes)| name.len().max(value.len()) <= 64;
            if hash.len() <= 512 && hash.iter().all(is_short) {
                "listpack"
            } else {
                "hashtable"
            }
        }
        Value::Set(set) => {
            if set.len() <= 512 && set.iter().all(|member| parse_integer(member).is_some()) {
                "intset"
            } else {
                "hashtable"
            }
        }
        Value::SortedSet(set) => {
            if set.len() <= 128 && set.order().iter().all(|place| place.1.len() <= 64) {
                "listpack"
            } else {
                "skiplist"
            }
        }
        Value::List(_) => "quicklist",
        Value::Stream(_) => "stream",
    }
}

fn memory(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let name = arguments.next()?;
    if name.eq_ignore_ascii_case(b"help") && arguments.is_empty() {
        return Ok(help(MEMORY_HELP));
    }
    if !name.eq_ignore_ascii_case(b"usage") {
        return Err(unknown(name, "MEMORY"));
    }
    if arguments.is_empty() {
        return Err(Error::wrong_count("memory|usage"));
    }
    let key = arguments.next()?;
    while !arguments.is_empty() {
        if !arguments.accept("samples") || arguments.is_empty() {
            return Err(Error::SYNTAX);
        }
        if arguments.integer()? < 0 {
            return Err(Error::SYNTAX);
        }
    }
    let size = db.value(key)?.map(Value::size);
    Ok(size.map_or(Reply::Null, |size| Reply::count(size + key.len())))
}
