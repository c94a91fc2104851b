//! Hashes.

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::random::{choose, random_options};
use super::scan::{ScanOptions, Scanned, scan_cursor, scan_reply};
use super::{Command, Keys};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::number::long_double::LongDouble;
use crate::types::hash::Hash;

pub(super) const COMMANDS: &[Command] = &[
    Command::write("hset", -4, Keys::FIRST, |db, arguments| {
        hset(db, arguments, "hset").map(Reply::count)
    }),
    Command::write("hmset", -4, Keys::FIRST, |db, arguments| {
        hset(db, arguments, "hmset").map(|_added| Reply::OK)
    }),
    Command::write("hsetnx", 4, Keys::FIRST, hsetnx),
    Command::read("hget", 3, Keys::FIRST, |db, mut arguments| {
        let value = field(db, &mut arguments)?;
        Ok(Reply::bulk_or_null(value))
    }),
    Command::read("hmget", -3, Keys::FIRST, hmget),
    Command::remove("hdel", -3, Keys::FIRST, hdel),
    Command::read("hexists", 3, Keys::FIRST, |db, mut arguments| {
        let value = field(db, &mut arguments)?;
        Ok(Reply::count(usize::from(value.is_some())))
    }),
    Command::read("hlen", 2, Keys::FIRST, |db, mut arguments| {
        db.len::<Hash>(arguments.next()?).map(Reply::count)
    }),
    Command::read("hstrlen", 3, Keys::FIRST, |db, mut arguments| {
        let value = field(db, &mut arguments)?;
        Ok(Reply::count(value.map_or(0, |value| value.len())))
    }),
    Command::read("hkeys", 2, Keys::FIRST, |db, arguments| {
        let fields = fields(db, arguments)?.into_iter();
        Ok(Reply::bulks(fields.map(|(name, _)| name)))
    }),
    Command::read("hvals", 2, Keys::FIRST, |db, arguments| {
        let fields = fields(db, arguments)?.into_iter();
        Ok(Reply::bulks(fields.map(|(_, value)| value)))
    }),
    Command::read("hgetall", 2, Keys::FIRST, |db, arguments| {
        let fields = fields(db, arguments)?.into_iter();
        let pairs = fields.map(|(name, value)| (Reply::Bulk(name), Reply::Bulk(value)));
        Ok(Reply::Map(pairs.collect()))
    }),
    Command::write("hincrby", 4, Keys::FIRST, hincrby).reading(),
    Command::write("hincrbyfloat", 4, Keys::FIRST, hincrbyfloat).reading(),
    Command::read("hrandfield", -2, Keys::FIRST, hrandfield),
    Command::read("hscan", -3, Keys::FIRST, hscan),
];

/// Reads a key and a field, and returns its value.
fn field(db: &mut Db<'_>, arguments: &mut Arguments<'_>) -> Result<Option<Bytes>> {
    let (key, name) = (arguments.next()?, arguments.next()?);
    let hash = db.read_named::<Hash>(key, [name])?;
    Ok(hash.and_then(|hash| hash.get(name)))
}

/// All fields of a key.
fn fields(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Vec<(Bytes, Bytes)>> {
    let hash = db.read::<Hash>(arguments.next()?)?;
    let fields = hash.into_iter().flat_map(Hash::iter);
    Ok(fields.map(|(name, value)| (name.clone(), value)).collect())
}

/// Sets fields, and returns how many are new.
fn hset(db: &mut Db<'_>, mut arguments: Arguments<'_>, command: &str) -> Result<usize> {
    let key = arguments.next()?;
    if arguments.len() % 2 == 1 {
        return Err(Error::wrong_count(command));
    }
    for (name, value) in arguments.pairs() {
        db.check_name(name)?;
        db.check_length(value.len())?;
    }
    let hash = db.write_named::<Hash>(key, arguments.rest().iter().step_by(2))?;
    let mut added = 0;
    for (name, value) in arguments.pairs() {
        added += usize::from(hash.set(name, value.clone()));
    }
    db.note_independent(key, arguments.rest().iter().step_by(2));
    db.emit(Class::Hash, "hset", key);
    Ok(added)
}

fn hsetnx(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, name, value) = (arguments.next()?, arguments.next()?, arguments.next()?);
    db.check_name(name)?;
    db.check_length(value.len())?;
    let hash = db.read_named::<Hash>(key, [name])?;
    if hash.is_some_and(|hash| hash.get(name).is_some()) {
        return Ok(Reply::ZERO);
    }
    db.write_named::<Hash>(key, [name])?
        .set(name, value.clone());
    db.emit(Class::Hash, "hset", key);
    db.claim_created(key, name);
    Ok(Reply::ONE)
}

fn hmget(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let hash = db.read_named::<Hash>(arguments.next()?, arguments.rest())?;
    let names = arguments.rest().iter();
    let values = names.map(|name| hash.and_then(|hash| hash.get(name)));
    Ok(Reply::Array(values.map(Reply::bulk_or_null).collect()))
}

fn hdel(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let Some(hash) = db.edit_named::<Hash>(key, arguments.rest())? else {
        return Ok(Reply::ZERO);
    };
    let names = arguments.rest().iter();
    let removed = names.filter(|name| hash.remove(name)).count();
    Ok(db.emit_counted(Class::Hash, "hdel", key, removed))
}

fn hincrby(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, name, delta) = (arguments.next()?, arguments.next()?, arguments.integer()?);
    db.check_name(name)?;
    let hash = db.write_named::<Hash>(key, [name])?;
    if !hash.is_integer(name) {
        return Err(Error::new("ERR hash value is not an integer"));
    }
    let sum = hash.add(name, delta).ok_or(Error::OVERFLOW)?;
    db.emit(Class::Hash, "hincrby", key);
    Ok(Reply::Integer(sum))
}

fn hincrbyfloat(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, name) = (arguments.next()?, arguments.next()?);
    let delta = LongDouble::parse(arguments.next()?).ok_or(Error::NOT_FLOAT)?;
    if delta.is_infinite() {
        return Err(Error::new("ERR value is NaN or Infinity"));
    }
    db.check_name(name)?;
    let hash = db.read_named::<Hash>(key, [name])?;
    let value = match hash.and_then(|hash| hash.get(name)) {
        Some(text) => {
            LongDouble::parse(&text).ok_or(Error::new("ERR hash value is not a float"))?
        }
        None => LongDouble::ZERO,
    };
    let sum = value.add(delta).ok_or(Error::INFINITE)?;
    let sum = Bytes::from(sum.to_string());
    let hash = db.write_named::<Hash>(key, [name])?;
    hash.add_up_to(name, sum.clone());
    db.emit(Class::Hash, "hincrbyfloat", key);
    Ok(Reply::Bulk(sum))
}

fn hrandfield(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let mut rng = db.rng.fork();
    if arguments.is_empty() {
        let found = db.read::<Hash>(key)?.and_then(|hash| hash.random(&mut rng));
        return Ok(Reply::bulk_or_null(found.map(|(name, _)| name.clone())));
    }
    let (count, has_values) = random_options(arguments, "withvalues")?;
    let is_nested = db.protocol >= 3;
    let Some(hash) = db.read::<Hash>(key)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let chosen = choose(count, hash.iter(), hash.len(), &mut rng, |rng| {
        hash.random(rng)
    })?;
    let mut replies = Vec::new();
    for (name, value) in chosen {
        let name = Reply::Bulk(name.clone());
        match (has_values, is_nested) {
            (false, _) => replies.push(name),
            (true, false) => replies.extend([name, Reply::Bulk(value)]),
            (true, true) => replies.push(Reply::Array(vec![name, Reply::Bulk(value)])),
        }
    }
    Ok(Reply::Array(replies))
}

fn hscan(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let cursor = scan_cursor(&mut arguments)?;
    let Some(hash) = db.read::<Hash>(key)? else {
        return Ok(scan_reply(0, Vec::new()));
    };
    let options = ScanOptions::read(arguments, Scanned::Fields)?;
    let (page, next) = hash.scan(cursor, options.count_of(hash.len()));
    let page = page.into_iter().filter(|(name, _)| options.fits(name));
    let texts =
        page.flat_map(|(name, value)| [Some(name.clone()), options.has_values.then_some(value)]);
    let replies = texts.flatten().map(Reply::Bulk);
    Ok(scan_reply(next, replies.collect()))
}
