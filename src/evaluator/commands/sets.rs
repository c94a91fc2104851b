//! Sets.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::random::{choose, random_count};
use super::scan::{ScanOptions, scan_cursor, scan_reply};
use super::{Command, Keys};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::types::set::Set;
use crate::types::value::Kind as _;

pub(super) const COMMANDS: &[Command] = &[
    Command::write("sadd", -3, Keys::FIRST, sadd),
    Command::remove("srem", -3, Keys::FIRST, srem),
    Command::read("scard", 2, Keys::FIRST, |db, mut arguments| {
        db.len::<Set>(arguments.next()?).map(Reply::count)
    }),
    Command::read("smembers", 2, Keys::FIRST, smembers),
    Command::read("sismember", 3, Keys::FIRST, |db, mut arguments| {
        let set = db.read_named::<Set>(arguments.next()?, arguments.rest())?;
        Ok(is_member(set, arguments.next()?))
    }),
    Command::read("smismember", -3, Keys::FIRST, |db, mut arguments| {
        let set = db.read_named::<Set>(arguments.next()?, arguments.rest())?;
        let members = arguments.rest().iter();
        Ok(Reply::Array(
            members.map(|member| is_member(set, member)).collect(),
        ))
    }),
    Command::remove("spop", -2, Keys::FIRST, spop).reading(),
    Command::read("srandmember", -2, Keys::FIRST, srandmember),
    Command::write("smove", 4, Keys::FIRST_TWO, smove).reading(),
    Command::read("sinter", -2, Keys::EACH, |db, arguments| {
        combine(db, Operation::Intersection, arguments.rest()).map(members)
    }),
    Command::read("sunion", -2, Keys::EACH, |db, arguments| {
        combine(db, Operation::Union, arguments.rest()).map(members)
    }),
    Command::read("sdiff", -2, Keys::EACH, |db, arguments| {
        combine(db, Operation::Difference, arguments.rest()).map(members)
    }),
    Command::write("sinterstore", -3, Keys::EACH, |db, arguments| {
        store(db, Operation::Intersection, arguments)
    })
    .reading(),
    Command::write("sunionstore", -3, Keys::EACH, |db, arguments| {
        store(db, Operation::Union, arguments)
    })
    .reading(),
    Command::write("sdiffstore", -3, Keys::EACH, |db, arguments| {
        store(db, Operation::Difference, arguments)
    })
    .reading(),
    Command::read("sintercard", -3, Keys::Counted(1), sintercard),
    Command::read("sscan", -3, Keys::FIRST, sscan),
];

fn is_member(set: Option<&Set>, member: &Bytes) -> Reply {
    Reply::count(usize::from(set.is_some_and(|set| set.contains(member))))
}

fn members(members: impl IntoIterator<Item = Bytes>) -> Reply {
    Reply::Set(members.into_iter().map(Reply::Bulk).collect())
}

fn sadd(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    for member in arguments.rest() {
        db.check_name(member)?;
    }
    let set = db.write_named::<Set>(key, arguments.rest())?;
    let members = arguments.rest().iter();
    let added = members.filter(|member| set.add(member)).count();
    db.note_added(key, arguments.rest());
    Ok(db.emit_counted(Class::Set, "sadd", key, added))
}

fn srem(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let Some(set) = db.edit_named::<Set>(key, arguments.rest())? else {
        return Ok(Reply::ZERO);
    };
    let members = arguments.rest().iter();
    let removed = members.filter(|member| set.remove(member)).count();
    if removed > 0 {
        db.claim_taken(key);
    }
    Ok(db.emit_counted(Class::Set, "srem", key, removed))
}

fn smembers(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let set = db.read::<Set>(arguments.next()?)?;
    Ok(members(set.into_iter().flat_map(Set::iter).cloned()))
}

fn spop(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let count = match arguments.rest() {
        [] => None,
        [_] => Some(arguments.pop_count()?),
        _ => return Err(Error::SYNTAX),
    };
    let mut rng = db.rng.fork();
    let mut popped = Vec::new();
    if let Some(set) = db.edit::<Set>(key)? {
        let count = count.unwrap_or(1).min(set.len());
        Db::check_elements(count)?;
        for _ in 0..count {
            if let Some(member) = set.random(&mut rng).cloned() {
                set.remove(&member);
                popped.push(member);
            }
        }
    }
    if !popped.is_empty() {
        db.emit(Class::Set, "spop", key);
        db.claim_taken(key);
    }
    Ok(match count {
        Some(_) => members(popped),
        None => Reply::bulk_or_null(popped.pop()),
    })
}

fn srandmember(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let mut rng = db.rng.fork();
    if arguments.is_empty() {
        let set = db.read::<Set>(key)?;
        let member = set.and_then(|set| set.random(&mut rng));
        return Ok(Reply::bulk_or_null(member.cloned()));
    }
    if arguments.len() > 1 {
        return Err(Error::SYNTAX);
    }
    let count = random_count(&mut arguments)?;
    let Some(set) = db.read::<Set>(key)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let chosen = choose(count, set.iter(), set.len(), &mut rng, |rng| {
        set.random(rng)
    })?;
    Ok(Reply::bulks(chosen.into_iter().cloned()))
}

fn smove(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (from, to, member) = (arguments.next()?, arguments.next()?, arguments.next()?);
    let Some(set) = db.read_named::<Set>(from, [member])? else {
        return Ok(Reply::ZERO);
    };
    let is_there = set.contains(member);
    db.read_named::<Set>(to, [member])?;
    if is_there && from != to {
        // This can fail, so it comes first.
        let is_added = db.write_named::<Set>(to, [member])?.add(member);
        // A key that is too large to grow may shrink.
        db.needs_space = false;
        db.write_named::<Set>(from, [member])?.remove(member);
        db.emit(Class::Set, "srem", from);
        db.claim_taken(from);
        if db.notifies() {
            db.end_command();
            if !db.exists(from)? {
                db.emit(Class::Generic, "del", from);
            }
        }
        if is_added {
            db.emit(Class::Set, "sadd", to);
        }
    }
    Ok(Reply::count(usize::from(is_there)))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Intersection,
    Union,
    Difference,
}

/// The intersection or union of the sets, or what only the first one has.
fn combine(db: &mut Db<'_>, operation: Operation, keys: &[Bytes]) -> Result<Vec<Bytes>> {
    let all = |db: &mut Db<'_>, key| -> Result<Vec<Bytes>> {
        let set = db.read::<Set>(key)?;
        Ok(set.into_iter().flat_map(Set::iter).cloned().collect())
    };
    let mut others = with_lengths(db, keys)?;
    if operation == Operation::Intersection {
        others.sort_by_key(|(len, _)| *len);
    }
    let mut others = others.into_iter();
    let mut result = others
        .next()
        .map_or(Ok(Vec::new()), |(_, key)| all(db, key))?;
    let mut subtracted = BTreeSet::new();
    for (len, key) in others {
        if operation == Operation::Union {
            result.append(&mut all(db, key)?);
        } else if operation == Operation::Difference && len < result.len() {
            subtracted.extend(all(db, key)?);
        } else {
            let set = db.read_named::<Set>(key, &result)?;
            let stays = operation == Operation::Intersection;
            result.retain(|member| set.is_some_and(|set| set.contains(member)) == stays);
        }
    }
    result.retain(|member| !subtracted.contains(member));
    result.sort_unstable();
    result.dedup();
    Ok(result)
}

/// The keys with the lengths of their sets, as far as these are known.
fn with_lengths<'k>(db: &mut Db<'_>, keys: &'k [Bytes]) -> Result<Vec<(usize, &'k Bytes)>> {
    // A repeated key changes nothing, unless it is the first one of a difference.
    let distinct: BTreeSet<&Bytes> = keys.iter().skip(1).collect();

    let mut found = Vec::with_capacity(keys.len());
    for key in keys.first().into_iter().chain(distinct) {
        found.push((db.len_if_known::<Set>(key)?.unwrap_or(usize::MAX), key));
    }
    Ok(found)
}

/// Counts the members of an intersection up to a limit, or all if that is 0.
///
/// `count_page` takes a cursor in the smallest set and a number of its members. It returns how many of these the other sets have, and the
/// next cursor.
pub(super) fn count_common(
    limit: usize,
    mut count_page: impl FnMut(u64, usize) -> Result<(usize, u64)>,
) -> Result<Reply> {
    let limit = if limit == 0 { usize::MAX } else { limit };
    let (mut count, mut cursor, mut page_size) = (0, 0, limit);

    loop {
        let (common, next) = count_page(cursor, page_size)?;
        count += common;
        if count >= limit || next == 0 {
            return Ok(Reply::count(count.min(limit)));
        }
        (cursor, page_size) = (next, page_size.saturating_mul(2));
    }
}

fn store(db: &mut Db<'_>, operation: Operation, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let members = combine(db, operation, arguments.rest())?;
    Db::check_elements(members.len())?;
    let mut set = Set::default();
    for member in &members {
        set.add(member);
    }
    let event = match operation {
        Operation::Intersection => "sinterstore",
        Operation::Union => "sunionstore",
        Operation::Difference => "sdiffstore",
    };
    db.store(key, set.into_value(), event)
}

fn sintercard(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let count = arguments.at_least(1, "ERR numkeys should be greater than 0")?;
    let Some((keys, options)) = arguments.rest().split_at_checked(count) else {
        return Err(Error::new(
            "ERR Number of keys can't be greater than number of args",
        ));
    };
    let (mut arguments, mut limit) = (Arguments::new(options), 0);
    while !arguments.is_empty() {
        if !arguments.accept("limit") || arguments.is_empty() {
            return Err(Error::SYNTAX);
        }
        limit = arguments.at_least(0, "ERR LIMIT can't be negative")?;
    }

    let mut sets = with_lengths(db, keys)?;
    sets.sort_by_key(|(len, _)| *len);
    let Some(((_, smallest), others)) = sets.split_first() else {
        return Ok(Reply::ZERO);
    };

    count_common(limit, |cursor, count| {
        let set = db.read::<Set>(smallest)?;
        let (page, next) = set.map(|it| it.scan(cursor, count)).unwrap_or_default();

        let mut common = Vec::from_iter(page.into_iter().cloned());
        for (_, key) in others {
            let set = db.read_named::<Set>(key, &common)?;
            common.retain(|member| set.is_some_and(|set| set.contains(member)));
        }
        Ok((common.len(), next))
    })
}

fn sscan(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let cursor = scan_cursor(&mut arguments)?;
    let Some(set) = db.read::<Set>(key)? else {
        return Ok(scan_reply(0, Vec::new()));
    };
    let options = ScanOptions::read_for_collection(arguments)?;
    let (page, next) = set.scan(cursor, options.count_of(set.len()));
    let page = page.into_iter().filter(|member| options.fits(member));
    Ok(scan_reply(next, page.cloned().map(Reply::Bulk).collect()))
}
