//! `XGROUP`.

use std::collections::BTreeMap;

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::RegionId;
use sterna_core::evaluation::Reply;

use super::{consumer_name, no_group, wrong_subcommand};
use crate::commands::arguments::Arguments;
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::types::entry_id::EntryId;
use crate::types::groups::{Generation, Group, Groups, Progress, Record, Start, check_name};
use crate::types::stream::Stream;

const NO_KEY: Error = Error::new(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
);

/// The options of `CREATE` and `SETID`.
#[derive(Default)]
struct Options {
    makes_stream: bool,
    read: Option<i64>,
}

pub(super) fn xgroup(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let given = arguments.next()?;
    let (subcommand, wrong) = (given.to_ascii_lowercase(), || {
        wrong_subcommand("XGROUP", given)
    });
    let (key, name) = (arguments.next()?, arguments.next()?);
    let Some((argument, rest)) = arguments.rest().split_first() else {
        return destroy(db, key, name);
    };
    let mut options = Options::default();
    let mut arguments = Arguments::new(rest);
    while !arguments.is_empty() {
        if subcommand == b"create" && arguments.accept("mkstream") {
            options.makes_stream = true;
        } else if arguments.len() > 1 && arguments.accept("entriesread") {
            options.read = entries_read(arguments.integer()?)?;
        } else {
            return Err(wrong());
        }
    }
    let (now, region) = (db.now, db.region);
    let stream = db.read::<Stream>(key)?;
    if stream.is_none() && !options.makes_stream {
        return Err(NO_KEY);
    }
    let group = stream.and_then(|stream| stream.groups.get(name));
    let id = match (subcommand.as_slice(), group) {
        (b"create", _) if rest.len() <= 3 => argument.as_ref(),
        (b"create", _) => return Err(wrong()),
        (_, None) => return Err(no_group(key, name)),
        (b"setid", Some(_)) if rest.len() <= 2 => match argument.as_ref() {
            b"-" => b"0",
            b"+" => &b"18446744073709551615-18446744073709551615"[..],
            id => id,
        },
        (b"createconsumer", Some(group)) if group.has_consumer(argument) => return Ok(Reply::ZERO),
        (b"createconsumer", Some(_)) => {
            let record = Record::Consumer(consumer_name(argument)?, now);
            db.write::<Stream>(key)?.groups.put(name, record);
            db.emit(Class::Stream, "xgroup-createconsumer", key);
            return Ok(Reply::ONE);
        }
        (b"delconsumer", Some(group)) if !group.has_consumer(argument) => return Ok(Reply::ZERO),
        (b"delconsumer", Some(group)) => {
            let count = group.owned_count(argument);
            db.needs_space = false;
            let groups = &mut db.write::<Stream>(key)?.groups;
            let (filter, exceptions) = groups.consumer_filter(name, argument);
            let elements = groups.cut_consumer(name, argument);
            db.remove_matching(key, elements, filter, exceptions)?;
            db.emit(Class::Stream, "xgroup-delconsumer", key);
            return Ok(Reply::count(count));
        }
        _ => return Err(wrong()),
    };
    let progress = Progress {
        read: options.read,
        ..start(id, stream, region)?
    };
    if subcommand == b"create" && group.is_some() {
        return Err(Error::new("BUSYGROUP Consumer Group name already exists"));
    }
    check_name(name)?;
    let kept = group.map(Group::generation);
    let is_set = kept.is_some();
    let start = Start { progress, is_set };
    let generation = kept.unwrap_or(Generation(now));
    let stream = db.write::<Stream>(key)?;
    stream.create();
    stream.groups.start(name, (now, region), generation, start);
    match subcommand.as_slice() {
        b"create" => db.emit(Class::Stream, "xgroup-create", key),
        _ => db.emit(Class::Stream, "xgroup-setid", key),
    }
    Ok(Reply::OK)
}

fn entries_read(count: i64) -> Result<Option<i64>> {
    match count {
        -1 => Ok(None),
        0.. => Ok(Some(count)),
        _ => Err(Error::new(
            "ERR value for ENTRIESREAD must be positive or -1",
        )),
    }
}

/// Where a group starts. `$` skips only the entries that this region has; an id also skips lower ids that arrive later.
fn start(id: &[u8], stream: Option<&Stream>, region: RegionId) -> Result<Progress> {
    if id != b"$" {
        let id = EntryId::parse(id, 0)?;
        return Ok(Progress {
            last: id,
            floor: id,
            ..Progress::default()
        });
    }
    let last = stream.map_or(EntryId::ZERO, |stream| stream.history().last);
    let mut origins: BTreeMap<_, _> = stream.into_iter().flat_map(Stream::origins).collect();
    origins.insert(region, last);
    Ok(Progress {
        last,
        origins,
        ..Progress::default()
    })
}

/// Also removes what other regions have written for a group that was destroyed before.
fn destroy(db: &mut Db<'_>, key: &Bytes, name: &Bytes) -> Result<Reply> {
    db.needs_space = false;
    let stream = db.edit::<Stream>(key)?.ok_or(NO_KEY)?;
    let existed = stream.groups.get(name).is_some();
    let elements = stream.groups.cut_group(name);
    stream.keep();
    db.remove_matching(key, elements, Groups::group_filter(name), BTreeSet::new())?;
    Ok(db.emit_counted(Class::Stream, "xgroup-destroy", key, existed.into()))
}
