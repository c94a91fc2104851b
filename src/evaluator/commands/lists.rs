//! Lists.

use std::collections::BTreeSet;
use std::iter::repeat_n;
use std::ops::Range;

use End::{Left, Right};
use bytes::Bytes;
use sterna_core::evaluation::Reply;

use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::types::list::{End, List};

use super::arguments::Arguments;
use super::{Command, Keys};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("lpush", -3, Keys::FIRST, |db, arguments| {
        push(db, arguments, Left)
    }),
    Command::write("rpush", -3, Keys::FIRST, |db, arguments| {
        push(db, arguments, Right)
    }),
    Command::write("lpushx", -3, Keys::FIRST, |db, arguments| {
        push_if_exists(db, arguments, Left)
    }),
    Command::write("rpushx", -3, Keys::FIRST, |db, arguments| {
        push_if_exists(db, arguments, Right)
    }),
    Command::remove("lpop", -2, Keys::FIRST, |db, arguments| {
        pop(db, arguments, Left, "lpop")
    })
    .reading(),
    Command::remove("rpop", -2, Keys::FIRST, |db, arguments| {
        pop(db, arguments, Right, "rpop")
    })
    .reading(),
    Command::read("llen", 2, Keys::FIRST, llen),
    Command::read("lrange", 4, Keys::FIRST, lrange),
    Command::read("lindex", 3, Keys::FIRST, lindex),
    Command::read("lpos", -3, Keys::FIRST, lpos),
    Command::write("lset", 4, Keys::FIRST, lset),
    Command::write("linsert", 5, Keys::FIRST, linsert),
    Command::remove("lrem", 4, Keys::FIRST, lrem),
    Command::remove("ltrim", 4, Keys::FIRST, ltrim),
    Command::write("rpoplpush", 3, Keys::FIRST_TWO, rpoplpush).reading(),
    Command::write("lmove", 5, Keys::FIRST_TWO, lmove).reading(),
];

fn push(db: &mut Db<'_>, mut arguments: Arguments<'_>, end: End) -> Result<Reply> {
    let key = arguments.next()?;
    for value in arguments.rest() {
        db.check_length(value.len())?;
    }
    let (author, before) = (db.author, db.len::<List>(key)?);
    let list = db.write_ends::<List>(key, 0)?;
    for value in arguments.rest() {
        list.push(end, value.clone(), author);
    }
    db.emit(Class::List, push_event(end), key);
    Ok(Reply::count(before + arguments.rest().len()))
}

fn push_event(end: End) -> &'static str {
    if end == Left { "lpush" } else { "rpush" }
}

fn push_if_exists(db: &mut Db<'_>, arguments: Arguments<'_>, end: End) -> Result<Reply> {
    let key = arguments.clone().next()?;
    match db.read_ends::<List>(key, 0)? {
        Some(_) => push(db, arguments, end),
        None => Ok(Reply::ZERO),
    }
}

fn pop(db: &mut Db<'_>, mut arguments: Arguments<'_>, end: End, name: &str) -> Result<Reply> {
    let key = arguments.next()?;
    if arguments.is_empty() {
        let item = take(db, key, end, 1)?.and_then(|mut items| items.pop());
        return Ok(Reply::bulk_or_null(item));
    }
    if arguments.len() > 1 {
        return Err(Error::wrong_count(name));
    }
    let count = arguments.pop_count()?;
    Ok(take(db, key, end, count)?.map_or(Reply::NullArray, Reply::bulks))
}

/// Pops up to `count` items from an end. `None` if the key does not exist.
pub(super) fn take(
    db: &mut Db<'_>,
    key: &Bytes,
    end: End,
    count: usize,
) -> Result<Option<Vec<Bytes>>> {
    if !db.exists(key)? {
        return Ok(None);
    }
    let list = db.write_ends::<List>(key, count)?;
    Db::check_elements(count.min(list.len()))?;
    let items = (0..count).map_while(|_| list.pop(end)).collect();
    if count > 0 {
        db.emit(Class::List, if end == Left { "lpop" } else { "rpop" }, key);
        db.claim_taken(key);
    }
    Ok(Some(items))
}

fn llen(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    db.len::<List>(arguments.next()?).map(Reply::count)
}

/// Resolves an inclusive range of indexes in `len` items. Negative indexes count from the end.
pub(super) fn indexes((start, end): (i64, i64), len: usize) -> Range<usize> {
    let index = |number: i64| {
        let distance = usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX);
        if number < 0 {
            len.saturating_sub(distance)
        } else {
            distance.min(len)
        }
    };
    // Adding 1 to the last index, -1, would wrap to the first.
    let end = if end == -1 {
        len
    } else {
        index(end.saturating_add(1))
    };
    let start = index(start);
    start..end.max(start)
}

/// How far from an end of a list the items with these indexes are, whatever its length.
fn depth((start, end): (i64, i64)) -> usize {
    let furthest = start.unsigned_abs().max(end.unsigned_abs());
    let furthest = usize::try_from(furthest)
        .ok()
        .filter(|_| (start < 0) == (end < 0));
    furthest.unwrap_or(usize::MAX)
}

fn lrange(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let ends = (arguments.integer()?, arguments.integer()?);
    let Some(list) = db.read_ends::<List>(key, depth(ends))? else {
        return Ok(Reply::Array(Vec::new()));
    };
    Ok(Reply::bulks(list.range(indexes(ends, list.len())).cloned()))
}

/// Resolves an index, which counts from the end if it is negative.
fn index(number: i64, len: usize) -> Option<usize> {
    let distance = usize::try_from(number.unsigned_abs()).ok()?;
    if number < 0 {
        len.checked_sub(distance)
    } else {
        Some(distance)
    }
}

fn lindex(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, number) = (arguments.next()?, arguments.integer());
    let depth = number
        .as_ref()
        .map_or(0, |number| depth((*number, *number)));
    let Some(list) = db.read_ends::<List>(key, depth)? else {
        return Ok(Reply::Null);
    };
    let index = index(number?, list.len());
    let item = index.and_then(|index| list.get(index));
    Ok(Reply::bulk_or_null(item.cloned()))
}

/// The indexes of an element among the first `limit` items, counted from an end.
fn find(list: &List, element: &Bytes, from: End, limit: usize) -> impl Iterator<Item = usize> {
    let (len, mut items) = (list.len(), list.iter());
    (0..len.min(limit)).filter_map(move |step| {
        let (index, item) = match from {
            Left => (step, items.next()),
            Right => (len - 1 - step, items.next_back()),
        };
        (item == Some(element)).then_some(index)
    })
}

fn lpos(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, element) = (arguments.next()?, arguments.next()?);
    let (mut rank, mut count, mut compared) = (1, None, 0);
    while !arguments.is_empty() {
        if arguments.accept("rank") {
            rank = arguments.integer()?;
            if rank == 0 {
                return Err(Error::new(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
                ));
            }
        } else if arguments.accept("count") {
            count = Some(arguments.at_least(0, "ERR COUNT can't be negative")?);
        } else if arguments.accept("maxlen") {
            compared = arguments.at_least(0, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let or_all = |number: usize| if number == 0 { usize::MAX } else { number };
    let mut found = Vec::new();
    if let Some(list) = db.read::<List>(key)? {
        // Redis treats `i64::MIN` as -1.
        let skipped = rank.checked_abs().map_or(0, |rank| rank - 1);
        let skipped = usize::try_from(skipped).unwrap_or(usize::MAX);
        let from = if rank > 0 { Left } else { Right };
        let all = find(list, element, from, or_all(compared));
        found.extend(all.skip(skipped).take(or_all(count.unwrap_or(1))));
    }
    let mut found = found.into_iter().map(Reply::count);
    Ok(match count {
        Some(_) => Reply::Array(found.collect()),
        None => found.next().unwrap_or(Reply::Null),
    })
}

fn lset(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let len = db.read::<List>(key)?.ok_or(Error::NO_SUCH_KEY)?.len();
    let index = index(arguments.integer()?, len).filter(|index| *index < len);
    let index = index.ok_or(Error::OUT_OF_RANGE)?;
    let value = arguments.next()?;
    db.check_length(value.len())?;
    db.write::<List>(key)?.set(index, value.clone());
    db.emit(Class::List, "lset", key);
    Ok(Reply::OK)
}

fn linsert(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let distance = if arguments.accept("before") {
        0
    } else if arguments.accept("after") {
        1
    } else {
        return Err(Error::SYNTAX);
    };
    let (pivot, value) = (arguments.next()?, arguments.next()?);
    db.check_length(value.len())?;
    let author = db.author;
    let Some(list) = db.edit::<List>(key)? else {
        return Ok(Reply::ZERO);
    };
    let Some(index) = find(list, pivot, Left, usize::MAX).next() else {
        return Ok(Reply::Integer(-1));
    };
    list.insert(index + distance, value.clone(), author);
    let len = list.len();
    db.emit(Class::List, "linsert", key);
    Ok(Reply::count(len))
}

fn lrem(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, count, element) = (arguments.next()?, arguments.integer()?, arguments.next()?);
    let Some(list) = db.edit::<List>(key)? else {
        return Ok(Reply::ZERO);
    };
    let from = if count < 0 { Right } else { Left };
    let limit = match count {
        0 => usize::MAX,
        _ => usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX),
    };
    let mut found: Vec<usize> = find(list, element, from, usize::MAX).take(limit).collect();
    found.sort_unstable();
    if found.len() == list.len() {
        db.remove_all(key)?;
    } else {
        let filter = list.filter(&found);
        let elements = list.cut(found.iter().rev().copied());
        match filter {
            Some(filter) => db.remove_matching(key, elements, filter, BTreeSet::new())?,
            None => db.remove_cut(key, elements)?,
        }
    }
    if !found.is_empty() {
        db.claim_taken(key);
    }
    Ok(db.emit_counted(Class::List, "lrem", key, found.len()))
}

fn ltrim(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let ends = (arguments.integer()?, arguments.integer()?);
    let len = db.len::<List>(key)?;
    let kept = indexes(ends, len);
    if kept.is_empty() {
        // Otherwise each item would be removed individually.
        db.remove_all(key)?;
    } else if kept.len() < len {
        let (left, right) = (kept.start, len - kept.end);
        let list = db.write_ends::<List>(key, left.max(right))?;
        let kept = left..list.len() - right;
        let outside_in = (kept.end..list.len()).rev().chain(repeat_n(0, left));
        let ends = list.ends_around(&kept);
        let elements = list.cut(outside_in);
        db.remove_ends(key, elements, ends)?;
    }
    if len > 0 {
        db.emit(Class::List, "ltrim", key);
    }
    Ok(Reply::OK)
}

fn rpoplpush(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let item = move_item(db, arguments.next()?, arguments.next()?, (Right, Left))?;
    Ok(Reply::bulk_or_null(item))
}

fn lmove(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (source, target) = (arguments.next()?, arguments.next()?);
    let ends = (end(&mut arguments)?, end(&mut arguments)?);
    Ok(Reply::bulk_or_null(move_item(db, source, target, ends)?))
}

/// `LEFT` or `RIGHT`.
pub(super) fn end(arguments: &mut Arguments<'_>) -> Result<End> {
    if arguments.accept("left") {
        Ok(Left)
    } else if arguments.accept("right") {
        Ok(Right)
    } else {
        Err(Error::SYNTAX)
    }
}

/// Moves an item from an end of a list to an end of another one, or of the same.
pub(super) fn move_item(
    db: &mut Db<'_>,
    source: &Bytes,
    target: &Bytes,
    (from, to): (End, End),
) -> Result<Option<Bytes>> {
    let Some(item) = db
        .read_ends::<List>(source, 0)?
        .and_then(|list| list.last(from))
    else {
        return Ok(None);
    };
    let item = item.clone();
    let author = db.author;
    // Push first: a list that became empty in between would lose its expiry.
    db.write_ends::<List>(target, 0)?
        .push(to, item.clone(), author);
    db.emit(Class::List, push_event(to), target);
    // A key that is too large to grow may shrink.
    db.needs_space = false;
    take(db, source, from, 1)?;
    Ok(Some(item))
}
