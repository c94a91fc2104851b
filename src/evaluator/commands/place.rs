//! `PLACE`, an idempotent command of Sterna: restores an item or entry at the position that the change feed reported.

use bytes::Bytes;
use sterna_core::RegionId;
use sterna_core::evaluation::Reply;
use sterna_core::state::{KeyType, group_record};

use super::arguments::Arguments;
use super::{Command, Keys};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::feed::elements::parse_position;
use crate::number::parse_integer;
use crate::types::entry_id::EntryId;
use crate::types::groups::{Name, Record, check_name};
use crate::types::hash::Hash;
use crate::types::list::List;
use crate::types::set::Set;
use crate::types::sorted_set::SortedSet;
use crate::types::stream::{History, Stream, UNKNOWN_ORIGIN};

pub(super) const COMMANDS: &[Command] = &[Command::write("place", -4, Keys::FIRST, place)];

/// `PLACE key ITEM position [value]` or `PLACE key [ORIGIN region] [NUMBER number] ENTRY id field value …`.
/// Without a value, removes what is there. With `IF value` before `ITEM`, replies with null unless the item has that value.
///
/// `PLACE key GROUP group part name value …` does the same with a record of a consumer group.
///
/// `PLACE key ALIAS alias` removes the member or field with a [long name](crate::types::long_names).
fn place(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let reply = place_element(db, key, arguments)?;
    if db.notifies() {
        db.end_command();
        if db.has_changed(key) && db.exists(key)? {
            db.emit(Class::Generic, "restore", key);
        }
    }
    Ok(reply)
}

fn place_element(db: &mut Db<'_>, key: &Bytes, mut arguments: Arguments<'_>) -> Result<Reply> {
    if arguments.accept("alias") {
        if let Some(name) = db.long_name(key, arguments.next()?)? {
            db.needs_space = false;
            match db.key_type(key)? {
                Some(KeyType::Hash) => db.write::<Hash>(key)?.remove(&name),
                Some(KeyType::Set) => db.write::<Set>(key)?.remove(&name),
                Some(KeyType::SortedSet) => db.write::<SortedSet>(key)?.remove(&name),
                Some(KeyType::String | KeyType::List | KeyType::Stream) | None => false,
            };
        }
        return Ok(Reply::OK);
    }
    if arguments.accept("group") {
        return place_in_group(db, key, arguments);
    }
    let expected = arguments.accept("if").then(|| arguments.next());
    if arguments.accept("item") {
        let position =
            parse_position(arguments.next()?).filter(|position| List::is_position(position));
        let position = position.filter(|position| group_record(position).is_none());
        let position = position.ok_or(Error::new("ERR this is no position in a list"))?;
        let value = arguments.rest().first();
        db.check_length(value.map_or(0, Bytes::len))?;
        if let Some(expected) = expected
            && db.read::<List>(key)?.and_then(|list| list.at(&position)) != Some(expected?)
        {
            return Ok(Reply::Null);
        }
        if value.is_some() {
            db.write::<List>(key)?.place(position, value.cloned());
        } else if let Some(list) = db.edit::<List>(key)? {
            list.place(position, None);
        }
        return Ok(Reply::OK);
    }
    let mut origin = None;
    if arguments.accept("origin") {
        let number = parse_integer(arguments.next()?).and_then(|number| number.try_into().ok());
        let region = RegionId(number.ok_or(Error::SYNTAX)?);
        origin = Some(region).filter(|region| *region != UNKNOWN_ORIGIN);
    }
    let mut number = None;
    if arguments.accept("number") {
        let text = std::str::from_utf8(arguments.next()?).ok();
        number = Some(text.and_then(|it| it.parse().ok()).ok_or(Error::SYNTAX)?);
    }
    if expected.is_some() || !arguments.accept("entry") {
        return Err(Error::SYNTAX);
    }
    let id = EntryId::parse(arguments.next()?, 0)?;
    let fields = arguments.rest();
    db.check_length(fields.iter().map(Bytes::len).sum())?;
    if fields.is_empty() {
        // The change feed has a separate record for the stream's history.
        match db.edit::<Stream>(key)? {
            Some(stream) if id == EntryId::ZERO => stream.forget_history(),
            Some(stream) => stream.forget(id, origin),
            None => {}
        }
        return Ok(Reply::OK);
    }
    let stream = db.write::<Stream>(key)?;
    if id == EntryId::ZERO {
        let history = History::of_fields(fields).ok_or(Error::SYNTAX)?;
        stream.set_history(history);
    } else {
        let origin = origin.or_else(|| Some(stream.places_of(id).next()?.1));
        let origin = origin.unwrap_or(UNKNOWN_ORIGIN);
        match number {
            Some(number) => stream.put((id, origin), number, fields),
            None => stream.add(id, fields, origin),
        }
    }
    Ok(Reply::OK)
}

fn place_in_group(db: &mut Db<'_>, key: &Bytes, mut arguments: Arguments<'_>) -> Result<Reply> {
    const INVALID: Error = Error::new("ERR this is no part of a group of consumers");
    let (group, name) = (arguments.next()?, Name::parse(arguments.next()?));
    let name = name.ok_or(INVALID)?;
    check_name(group)?;
    if arguments.is_empty() {
        if let Some(stream) = db.edit::<Stream>(key)? {
            stream.groups.remove(group, &name);
        }
        return Ok(Reply::OK);
    }
    db.check_length(arguments.rest().iter().map(Bytes::len).sum())?;
    let record = Record::parse(name, arguments.rest()).ok_or(INVALID)?;
    db.write::<Stream>(key)?.groups.put(group, record);
    Ok(Reply::OK)
}
