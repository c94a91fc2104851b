//! Commands that pop from the first non-empty key. Most of them can block.
//!
//! The endpoint enforces timeouts: these commands only validate them.

use bytes::Bytes;
use sterna_core::evaluation::{Reply, Wanted};

use super::arguments::Arguments;
use super::lists::{end, move_item};
use super::{Blocks, Command, Keys, lists, sorted_sets};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::number::parse_float;
use crate::types::list::End;
use crate::types::sorted_set::ScoreEntry;

pub(super) const COMMANDS: &[Command] = &[
    Command::remove("blpop", -3, Keys::ALL_BUT_LAST, |db, arguments| {
        pop(db, arguments, |db, key| item(db, key, End::Left))
    })
    .reading()
    .blocking(Blocks::ForLastArgument),
    Command::remove("brpop", -3, Keys::ALL_BUT_LAST, |db, arguments| {
        pop(db, arguments, |db, key| item(db, key, End::Right))
    })
    .reading()
    .blocking(Blocks::ForLastArgument),
    Command::remove("bzpopmin", -3, Keys::ALL_BUT_LAST, |db, arguments| {
        pop(db, arguments, |db, key| member(db, key, End::Left))
    })
    .reading()
    .blocking(Blocks::ForLastArgument),
    Command::remove("bzpopmax", -3, Keys::ALL_BUT_LAST, |db, arguments| {
        pop(db, arguments, |db, key| member(db, key, End::Right))
    })
    .reading()
    .blocking(Blocks::ForLastArgument),
    Command::remove("lmpop", -4, Keys::Counted(1), |db, arguments| {
        pop_many(db, arguments, LISTS)
    })
    .reading(),
    Command::remove("zmpop", -4, Keys::Counted(1), |db, arguments| {
        pop_many(db, arguments, SORTED_SETS)
    })
    .reading(),
    Command::remove("blmpop", -5, Keys::Counted(2), |db, arguments| {
        wait_for_many(db, arguments, LISTS)
    })
    .reading()
    .blocking(Blocks::ForFirstArgument),
    Command::remove("bzmpop", -5, Keys::Counted(2), |db, arguments| {
        wait_for_many(db, arguments, SORTED_SETS)
    })
    .reading()
    .blocking(Blocks::ForFirstArgument),
    Command::write("brpoplpush", 4, Keys::FIRST_TWO, brpoplpush)
        .reading()
        .blocking(Blocks::ForLastArgument),
    Command::write("blmove", 6, Keys::FIRST_TWO, blmove)
        .reading()
        .blocking(Blocks::ForLastArgument),
];

/// The elements popped from a key. `None` if it does not exist.
type PopResult = Option<Vec<Reply>>;

/// Checks a timeout in seconds.
fn check_timeout(db: &Db<'_>, text: &Bytes) -> Result<()> {
    /// The first number that does not fit into the 64 bits of a time in milliseconds.
    const MILLIS_END: f64 = 9_223_372_036_854_775_808.0;
    let seconds = parse_float(text);
    let millis = seconds.ok_or(Error::new("ERR timeout is not a float or out of range"))? * 1000.0;
    if millis <= -1.0 || millis >= MILLIS_END {
        return Err(Error::new("ERR timeout is negative"));
    }
    #[expect(
        clippy::cast_precision_loss,
        reason = "so late, milliseconds do not count"
    )]
    if millis + db.now as f64 >= MILLIS_END {
        return Err(Error::new("ERR timeout is out of range"));
    }
    Ok(())
}

/// Pops one element from the first non-empty key. The arguments are the keys and a timeout.
fn pop(
    db: &mut Db<'_>,
    arguments: Arguments<'_>,
    take: fn(&mut Db<'_>, &Bytes) -> Result<PopResult>,
) -> Result<Reply> {
    let (timeout, keys) = arguments.rest().split_last().ok_or(Error::SYNTAX)?;
    check_timeout(db, timeout)?;
    for key in keys {
        if let Some(mut taken) = take(db, key)? {
            taken.insert(0, Reply::Bulk(key.clone()));
            return Ok(Reply::Array(taken));
        }
    }
    db.wait(keys, Wanted::Element, Reply::NullArray)
}

fn item(db: &mut Db<'_>, key: &Bytes, end: End) -> Result<PopResult> {
    (LISTS.take)(db, key, end, 1)
}

fn member(db: &mut Db<'_>, key: &Bytes, end: End) -> Result<PopResult> {
    let places = sorted_sets::take(db, key, end, 1)?.map(Vec::into_iter);
    let replies = |ScoreEntry(score, member)| [Reply::Bulk(member), Reply::Double(score)];
    Ok(places.map(|places| places.flat_map(replies).collect()))
}

/// How to pop several elements from one type of key.
#[derive(Clone, Copy)]
struct Source {
    /// The word for each end.
    ends: [(&'static str, End); 2],
    take: fn(&mut Db<'_>, &Bytes, End, usize) -> Result<PopResult>,
}

const LISTS: Source = Source {
    ends: [("left", End::Left), ("right", End::Right)],
    take: |db, key, end, count| {
        let items = lists::take(db, key, end, count)?;
        Ok(items.map(|items| items.into_iter().map(Reply::Bulk).collect()))
    },
};

const SORTED_SETS: Source = Source {
    ends: [("min", End::Left), ("max", End::Right)],
    take: |db, key, end, count| {
        let places = sorted_sets::take(db, key, end, count)?.map(Vec::into_iter);
        let pair = |ScoreEntry(score, member)| {
            Reply::Array(vec![Reply::Bulk(member), Reply::Double(score)])
        };
        Ok(places.map(|places| places.map(pair).collect()))
    },
};

/// The arguments of `LMPOP`, `ZMPOP` and their blocking forms.
struct MultiPop<'a> {
    keys: &'a [Bytes],
    source: Source,
    end: End,
    limit: usize,
}

impl<'a> MultiPop<'a> {
    fn parse(mut arguments: Arguments<'a>, source: Source) -> Result<Self> {
        let count = arguments.at_least(1, "ERR numkeys should be greater than 0")?;
        let keys = arguments.take(count)?;
        let mut ends = source.ends.iter();
        let (_, end) = ends
            .find(|(word, _)| arguments.accept(word))
            .ok_or(Error::SYNTAX)?;
        let limit = if arguments.len() >= 2 && arguments.accept("count") {
            arguments.at_least(1, "ERR count should be greater than 0")?
        } else {
            1
        };
        arguments.end()?;
        Ok(Self {
            keys,
            source,
            end: *end,
            limit,
        })
    }

    fn take(&self, db: &mut Db<'_>) -> Result<Option<Reply>> {
        for key in self.keys {
            if let Some(taken) = (self.source.take)(db, key, self.end, self.limit)? {
                let reply = vec![Reply::Bulk(key.clone()), Reply::Array(taken)];
                return Ok(Some(Reply::Array(reply)));
            }
        }
        Ok(None)
    }
}

fn pop_many(db: &mut Db<'_>, arguments: Arguments<'_>, source: Source) -> Result<Reply> {
    let taken = MultiPop::parse(arguments, source)?.take(db)?;
    Ok(taken.unwrap_or(Reply::NullArray))
}

fn wait_for_many(db: &mut Db<'_>, mut arguments: Arguments<'_>, source: Source) -> Result<Reply> {
    let timeout = arguments.next()?;
    let wanted = MultiPop::parse(arguments, source)?;
    check_timeout(db, timeout)?;
    match wanted.take(db)? {
        Some(reply) => Ok(reply),
        None => db.wait(wanted.keys, Wanted::Element, Reply::NullArray),
    }
}

fn brpoplpush(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (source, target) = (arguments.next()?, arguments.next()?);
    check_timeout(db, arguments.next()?)?;
    wait_to_move(db, source, target, (End::Right, End::Left))
}

fn blmove(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (source, target) = (arguments.next()?, arguments.next()?);
    let ends = (end(&mut arguments)?, end(&mut arguments)?);
    check_timeout(db, arguments.next()?)?;
    wait_to_move(db, source, target, ends)
}

fn wait_to_move(
    db: &mut Db<'_>,
    source: &Bytes,
    target: &Bytes,
    ends: (End, End),
) -> Result<Reply> {
    match move_item(db, source, target, ends)? {
        Some(item) => Ok(Reply::Bulk(item)),
        None => db.wait(std::slice::from_ref(source), Wanted::Element, Reply::Null),
    }
}
