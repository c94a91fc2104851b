//! The table of events: which ones each write has in Redis 7.0, and in which order.

use std::cmp::Ordering;

use Rule::{Always, Changed, Own, Positive, Stored};
use bytes::Bytes;
use sterna_core::evaluation::Reply;

use crate::commands::arguments::Arguments;
use crate::commands::permissions::zadd_has_incr;
use crate::db::Class::{self, Generic, Hash, List, Set, SortedSet, Stream, String};
use crate::error::Result;

use super::Call;

/// When a command has an event. It is one of its first key, and `del` follows if the command has emptied that.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// Unless it fails.
    Always(Class, &'static str),
    /// If its reply is a positive number, or has anything.
    Positive(Class, &'static str),
    /// If it has changed the key.
    Changed(Class, &'static str),
    /// It stores a result in the key with this index, and replies with its size. An empty result deletes that key.
    Stored(Class, &'static str, usize),
    /// This function publishes the events.
    Own(fn(&mut Call<'_, '_>, &Reply) -> Result<()>),
}

/// The rule of a command. `None` if it has no events.
pub(super) fn of(name: &'static str) -> Option<Rule> {
    Some(match name {
        "del" | "unlink" | "getdel" => Own(deleted),
        "expire" | "expireat" | "pexpire" | "pexpireat" => Own(expire),
        "persist" => Positive(Generic, name),
        "rename" | "renamenx" => Own(rename),
        "copy" => Own(copy),
        "move" => Own(move_key),
        "restore" => Own(restore),
        "place" => Changed(Generic, "restore"),
        "sort" => Stored(List, "sortstore", 1),

        "set" => Own(|call, _| set(call, call.has_option(3, EXPIRY_OPTIONS))),
        "setex" | "psetex" => Own(set_with_expiry),
        "getex" => Own(getex),
        "getset" => Always(String, "set"),
        "setnx" => Positive(String, "set"),
        "mset" | "msetnx" => Own(mset),
        "incr" | "incrby" | "decr" | "decrby" => Always(String, "incrby"),
        "append" | "incrbyfloat" => Always(String, name),
        "setrange" | "setbit" => Changed(String, name),
        "bitfield" => Changed(String, "setbit"),
        "bitop" => Stored(String, "set", 0),
        "pfadd" => Positive(String, name),
        "pfmerge" => Always(String, "pfadd"),

        "hset" | "hmset" => Always(Hash, "hset"),
        "hsetnx" => Positive(Hash, "hset"),
        "hincrby" | "hincrbyfloat" => Always(Hash, name),
        "hdel" => Positive(Hash, name),

        "sadd" | "srem" | "spop" => Positive(Set, name),
        "smove" => Own(smove),
        "sdiffstore" | "sinterstore" | "sunionstore" => Stored(Set, name, 0),

        "zadd" => Own(zadd),
        "zincrby" => Changed(SortedSet, "zincr"),
        "geoadd" => Changed(SortedSet, "zadd"),
        "zrem" | "zremrangebylex" | "zremrangebyrank" | "zremrangebyscore" | "zpopmin"
        | "zpopmax" => Positive(SortedSet, name),
        "bzpopmin" => Own(|call, reply| popped(call, reply, SortedSet, "zpopmin")),
        "bzpopmax" => Own(|call, reply| popped(call, reply, SortedSet, "zpopmax")),
        "zdiffstore" | "zinterstore" | "zunionstore" | "zrangestore" | "geosearchstore" => {
            Stored(SortedSet, name, 0)
        }
        "georadius" | "georadiusbymember" => Stored(SortedSet, "georadiusstore", 1),

        "lpush" | "lpushx" => Positive(List, "lpush"),
        "rpush" | "rpushx" => Positive(List, "rpush"),
        "lpop" | "rpop" | "linsert" | "lrem" | "lset" => Positive(List, name),
        "ltrim" => Own(ltrim),
        "blpop" => Own(|call, reply| popped(call, reply, List, "lpop")),
        "brpop" => Own(|call, reply| popped(call, reply, List, "rpop")),
        "lmpop" | "zmpop" => Own(|call, reply| popped_many(call, reply, 2)),
        "blmpop" | "bzmpop" => Own(|call, reply| popped_many(call, reply, 3)),
        "lmove" | "blmove" | "rpoplpush" | "brpoplpush" => Own(lmove),

        "xadd" => Own(xadd),
        "xdel" | "xtrim" | "xsetid" => Positive(Stream, name),
        "xgroup" => Own(xgroup),
        "xreadgroup" | "xclaim" | "xautoclaim" => Own(|call, _| consumers(call)),
        _ => return None,
    })
}

const EXPIRY_OPTIONS: &[&str] = &["ex", "px", "exat", "pxat"];

/// Publishes the events of a command that has this reply.
pub(super) fn apply(call: &mut Call<'_, '_>, name: &'static str, reply: &Reply) -> Result<()> {
    let (class, event, index, applies) = match of(name) {
        None => return Ok(()),
        Some(Own(publish)) => return publish(call, reply),
        Some(Always(class, event)) => (class, event, 0, true),
        Some(Positive(class, event)) => (class, event, 0, is_positive(reply)),
        Some(Changed(class, event)) => (class, event, 0, has_changed(call, call.key(0)?)?),
        Some(Stored(class, event, index)) => (class, event, index, is_positive(reply)),
    };
    let Some(key) = call.keys.get(index).copied() else {
        return Ok(());
    };
    if applies {
        call.wrote(class, event, key);
    }
    call.check_deleted(key)
}

fn is_positive(reply: &Reply) -> bool {
    if let Reply::Integer(number) = reply {
        *number > 0
    } else if let Reply::Array(items) | Reply::Set(items) = reply {
        !items.is_empty()
    } else {
        !matches!(reply, Reply::Null | Reply::NullArray)
    }
}

fn has_changed(call: &mut Call<'_, '_>, key: &Bytes) -> Result<bool> {
    Ok(call.db.has_changed(key) && call.db.exists(key)?)
}

fn deleted(call: &mut Call<'_, '_>, _: &Reply) -> Result<()> {
    let keys = call.keys.clone();
    keys.into_iter().try_for_each(|key| call.check_deleted(key))
}

fn expire(call: &mut Call<'_, '_>, reply: &Reply) -> Result<()> {
    let key = call.key(0)?;
    if is_positive(reply) && call.db.exists(key)? {
        call.notify(Generic, "expire", key);
    }
    call.check_deleted(key)
}

fn rename(call: &mut Call<'_, '_>, reply: &Reply) -> Result<()> {
    let (from, to) = (call.key(0)?, call.key(1)?);
    if is_positive(reply) && from != to {
        call.notify(Class::New, "new", to);
        call.notify(Generic, "rename_from", from);
        call.notify(Generic, "rename_to", to);
    }
    Ok(())
}

fn copy(call: &mut Call<'_, '_>, reply: &Reply) -> Result<()> {
    if is_positive(reply) {
        let mut options = Arguments::new(call.command.get(3..).unwrap_or_default());
        let mut database = call.db.database();
        while let Ok(option) = options.next() {
            if option.eq_ignore_ascii_case(b"db") {
                database = options.database()?;
            }
        }
        let target = (database, call.key(1)?);
        call.db.notify(Class::New, "new", target);
        call.db.notify(Generic, "copy_to", target);
    }
    Ok(())
}

fn move_key(call: &mut Call<'_, '_>, reply: &Reply) -> Result<()> {
    if is_positive(reply) {
        let mut rest = Arguments::new(call.command.get(2..).unwrap_or_default());
        let (key, database) = (call.key(0)?, rest.database()?);
        call.db.notify(Class::New, "new", (database, key));
        call.notify(Generic, "move_from", key);
        call.db.notify(Generic, "move_to", (database, key));
    }
    Ok(())
}

fn restore(call: &mut Call<'_, '_>, _: &Reply) -> Result<()> {
    let key = call.key(0)?;
    if call.db.exists(key)? {
        call.notify(Class::New, "new", key);
        call.notify(Generic, "restore", key);
    }
    call.check_deleted(key)
}

fn set(call: &mut Call<'_, '_>, has_expiry: bool) -> Result<()> {
    let key = call.key(0)?;
    if !call.db.has_changed(key) {
        return Ok(());
    }
    call.wrote(String, "set", key);
    if has_expiry {
        call.notify(Generic, "expire", key);
    }
    if !call.db.exists(key)? {
        call.notify(Class::Expired, "expired", key);
    }
    Ok(())
}

fn set_with_expiry(call: &mut Call<'_, '_>, _: &Reply) -> Result<()> {
    let has_expiry = true;
    set(call, has_expiry)
}

fn getex(call: &mut Call<'_, '_>, reply: &Reply) -> Result<()> {
    if call.has_option(2, EXPIRY_OPTIONS) {
        return expire(call, reply);
    }
    let key = call.key(0)?;
    if has_changed(call, key)? {
        call.notify(Generic, "persist", key);
    }
    Ok(())
}

fn mset(call: &mut Call<'_, '_>, reply: &Reply) -> Result<()> {
    if is_positive(reply) {
        for key in call.keys.clone() {
            call.wrote(String, "set", key);
        }
    }
    Ok(())
}

fn smove(call: &mut Call<'_, '_>, reply: &Reply) -> Result<()> {
    let (from, to) = (call.key(0)?, call.key(1)?);
    if is_positive(reply) && from != to {
        call.notify(Set, "srem", from);
        call.check_deleted(from)?;
        if has_changed(call, to)? {
            call.wrote(Set, "sadd", to);
        }
    }
    Ok(())
}

fn zadd(call: &mut Call<'_, '_>, _: &Reply) -> Result<()> {
    let key = call.key(0)?;
    if has_changed(call, key)? {
        let adds = zadd_has_incr(call.command);
        call.wrote(SortedSet, if adds { "zincr" } else { "zadd" }, key);
    }
    Ok(())
}

/// The reply begins with the key from which something was taken.
fn popped(call: &mut Call<'_, '_>, reply: &Reply, class: Class, event: &'static str) -> Result<()> {
    if let Reply::Array(items) = reply
        && let Some(Reply::Bulk(key)) = items.first()
    {
        call.notify(class, event, key);
        call.check_deleted(key)?;
    }
    Ok(())
}

/// The keys begin at this position, and the end to take from follows them.
fn popped_many(call: &mut Call<'_, '_>, reply: &Reply, keys_at: usize) -> Result<()> {
    let end = call.command.get(keys_at + call.keys.len());
    match end.map(|end| end.to_ascii_lowercase()).as_deref() {
        Some(b"left") => popped(call, reply, List, "lpop"),
        Some(b"right") => popped(call, reply, List, "rpop"),
        Some(b"min") => popped(call, reply, SortedSet, "zpopmin"),
        _ => popped(call, reply, SortedSet, "zpopmax"),
    }
}

fn ltrim(call: &mut Call<'_, '_>, _: &Reply) -> Result<()> {
    let key = call.key(0)?;
    if call.existing.contains(key) {
        call.notify(List, "ltrim", key);
    }
    call.check_deleted(key)
}

fn lmove(call: &mut Call<'_, '_>, reply: &Reply) -> Result<()> {
    if !is_positive(reply) {
        return Ok(());
    }
    // Without ends, it is `RPOPLPUSH`.
    let is = |at: usize, end: &[u8]| {
        let given = call.command.get(at);
        given.is_some_and(|given| given.eq_ignore_ascii_case(end))
    };
    let pop = if is(3, b"left") { "lpop" } else { "rpop" };
    let push = if is(4, b"right") { "rpush" } else { "lpush" };
    let (from, to) = (call.key(0)?, call.key(1)?);
    call.wrote(List, push, to);
    call.notify(List, pop, from);
    call.check_deleted(from)
}

fn xadd(call: &mut Call<'_, '_>, reply: &Reply) -> Result<()> {
    let key = call.key(0)?;
    if is_positive(reply) {
        call.wrote(Stream, "xadd", key);
        if let Some(before) = call.counts.get(key).copied()
            && call.count("xadd", key)?.is_some_and(|now| now <= before)
        {
            call.notify(Stream, "xtrim", key);
        }
    }
    Ok(())
}

fn xgroup(call: &mut Call<'_, '_>, reply: &Reply) -> Result<()> {
    let subcommand = call.command.get(1).map(|word| word.to_ascii_lowercase());
    let event = match subcommand.as_deref() {
        Some(b"create") => "xgroup-create",
        Some(b"setid") => "xgroup-setid",
        Some(b"destroy") => "xgroup-destroy",
        _ => return consumers(call),
    };
    if is_positive(reply) {
        call.wrote(Stream, event, call.key(0)?);
    }
    Ok(())
}

/// The group of the command may have one consumer more or less.
fn consumers(call: &mut Call<'_, '_>) -> Result<()> {
    let found = call.command.first().and_then(|name| super::find(name));
    for key in call.keys.clone() {
        let Some((found, before)) = found.zip(call.counts.remove(key)) else {
            continue;
        };
        match call.count(found.name, key)?.map(|now| now.cmp(&before)) {
            Some(Ordering::Greater) => call.notify(Stream, "xgroup-createconsumer", key),
            Some(Ordering::Less) => call.notify(Stream, "xgroup-delconsumer", key),
            Some(Ordering::Equal) | None => {}
        }
    }
    Ok(())
}
