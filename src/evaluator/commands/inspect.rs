//! `OBJECT` and `MEMORY`: how keys are stored. The answers are those that a Redis server would give.

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::{Command, Keys};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::number::parse_integer;
use crate::types::value::Value;

pub(super) const COMMANDS: &[Command] = &[
    Command::read("object", -2, Keys::SECOND, object).no_touch(),
    Command::read("memory", -2, Keys::SECOND, memory).no_touch(),
];

/// Redis packs no collection with more elements.
const PACKED_MAX: usize = 512;

fn object(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let subcommand = arguments.next()?.to_ascii_lowercase();
    let answer: fn(&Value) -> Result<Reply> = match subcommand.as_slice() {
        b"encoding" => |value| Ok(Reply::Bulk(encoding(value).into())),
        b"refcount" => |_| Ok(Reply::ONE),
        b"idletime" => |_| Ok(Reply::ZERO),
        _ => |_| {
            Err(Error::new(
                "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.",
            ))
        },
    };
    db.sample(arguments.next()?, PACKED_MAX)?
        .map_or(Ok(Reply::Null), answer)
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
            if hash.len() <= PACKED_MAX && hash.iter().all(is_short) {
                hash.next_deadline().map_or("listpack", |_| "listpackex")
            } else {
                "hashtable"
            }
        }
        Value::Set(set) => {
            if set.len() <= PACKED_MAX && set.iter().all(|member| parse_integer(member).is_some()) {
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
    arguments.accept("usage");
    let key = arguments.next()?;
    while !arguments.is_empty() {
        if !arguments.accept("samples") || arguments.integer()? < 0 {
            return Err(Error::SYNTAX);
        }
    }
    let size = db.value(key)?.map(Value::size);
    Ok(size.map_or(Reply::Null, |size| Reply::count(size + key.len())))
}
