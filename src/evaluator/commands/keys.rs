//! Keys of any type.

use bytes::Bytes;
use sterna_core::evaluation::Reply;
use sterna_core::state::KeyType;

use super::arguments::Arguments;
use super::{Command, Keys, ReplyMerge, Routing};
use crate::db::{Class, Db};
use crate::error::{Error, Result};

pub(super) const COMMANDS: &[Command] = &[
    Command::remove("del", -2, Keys::EACH, delete).routed(Routing::Divided(ReplyMerge::Sum)),
    Command::remove("unlink", -2, Keys::EACH, delete).routed(Routing::Divided(ReplyMerge::Sum)),
    Command::read("exists", -2, Keys::EACH, exists)
        .no_touch()
        .routed(Routing::Divided(ReplyMerge::Sum)),
    Command::read("touch", -2, Keys::EACH, exists).routed(Routing::Divided(ReplyMerge::Sum)),
    Command::read("type", 2, Keys::FIRST, key_type).no_touch(),
    Command::write("rename", 3, Keys::FIRST_TWO, |db, arguments| {
        rename(db, arguments, Target::Any).map(|_renamed| Reply::OK)
    })
    .reading(),
    Command::write("renamenx", 3, Keys::FIRST_TWO, |db, arguments| {
        let is_renamed = rename(db, arguments, Target::New)?;
        Ok(Reply::count(usize::from(is_renamed)))
    })
    .reading(),
    Command::write("copy", -3, Keys::FIRST_TWO, copy).reading(),
    Command::write("move", 3, Keys::FIRST, move_key).reading(),
];

fn delete(db: &mut Db<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let mut count = 0;
    for key in arguments.rest() {
        count += usize::from(db.delete(key)?);
    }
    Ok(Reply::count(count))
}

fn exists(db: &mut Db<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let mut count = 0;
    for key in arguments.rest() {
        count += usize::from(db.exists(key)?);
    }
    Ok(Reply::count(count))
}

fn key_type(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let name = db.key_type(arguments.next()?)?.map_or("none", type_name);
    Ok(Reply::Status(name.into()))
}

/// The name of a type, as clients know it.
pub(super) fn type_name(key_type: KeyType) -> &'static str {
    match key_type {
        KeyType::String => "string",
        KeyType::Hash => "hash",
        KeyType::Set => "set",
        KeyType::SortedSet => "zset",
        KeyType::List => "list",
        KeyType::Stream => "stream",
    }
}

/// Which keys a command may overwrite.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Any,
    New,
}

/// Returns whether the key was renamed.
fn rename(db: &mut Db<'_>, mut arguments: Arguments<'_>, target: Target) -> Result<bool> {
    let (from, to) = (arguments.next()?, arguments.next()?);
    if !db.exists(from)? {
        return Err(Error::NO_SUCH_KEY);
    }
    if from == to || target == Target::New && db.exists(to)? {
        return Ok(false);
    }
    let value = db.copy(from)?.ok_or(Error::NO_SUCH_KEY)?;
    let expires = db.expires(from)?;
    // This can fail, so it comes first.
    db.replace(to, value)?;
    db.set_expires(to, expires)?;
    db.delete(from)?;
    db.emit(Class::New, "new", to);
    db.emit(Class::Generic, "rename_from", from);
    db.emit(Class::Generic, "rename_to", to);
    Ok(true)
}

fn copy(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (from, to) = (arguments.next()?, arguments.next()?);
    let (mut database, mut target) = (db.database(), Target::New);
    while !arguments.is_empty() {
        if arguments.accept("replace") {
            target = Target::Any;
        } else if arguments.accept("db") && !arguments.is_empty() {
            database = arguments.database()?;
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let is_copied = copy_to(db, from, database, to, target)?;
    if is_copied {
        in_database(db, database, |db| db.emit(Class::Generic, "copy_to", to));
    }
    Ok(Reply::count(usize::from(is_copied)))
}

fn move_key(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, database) = (arguments.next()?, arguments.database()?);
    let is_moved = copy_to(db, key, database, key, Target::New)? && db.delete(key)?;
    if is_moved {
        db.emit(Class::Generic, "move_from", key);
        in_database(db, database, |db| db.emit(Class::Generic, "move_to", key));
    }
    Ok(Reply::count(usize::from(is_moved)))
}

/// Copies a key from the current database to `database`. Returns whether it was copied.
fn copy_to(
    db: &mut Db<'_>,
    from: &Bytes,
    database: u8,
    to: &Bytes,
    target: Target,
) -> Result<bool> {
    if from == to && database == db.database() {
        return Err(Error::new(
            "ERR source and destination objects are the same",
        ));
    }
    if !db.exists(from)? {
        return Ok(false);
    }
    if target == Target::New && in_database(db, database, |db| db.exists(to))? {
        return Ok(false);
    }
    let value = db.copy(from)?.ok_or(Error::NO_SUCH_KEY)?;
    let expires = db.expires(from)?;
    in_database(db, database, |db| {
        db.replace(to, value)?;
        db.emit(Class::New, "new", to);
        db.set_expires(to, expires)
    })?;
    Ok(true)
}

fn in_database<T>(db: &mut Db<'_>, database: u8, work: impl FnOnce(&mut Db<'_>) -> T) -> T {
    let current = db.database();
    db.select(database);
    let result = work(db);
    db.select(current);
    result
}
