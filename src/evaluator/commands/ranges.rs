//! Ranges of sorted sets, by rank, score or name.

use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::lists::indexes;
use super::sorted_sets::members;
use super::{Command, Keys};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::number::parse_bound;
use crate::object::Middle;
use crate::types::sorted_set::{ScoreEntry, SortedSet};
use crate::types::value::Kind as _;

pub(super) const COMMANDS: &[Command] = &[
    Command::read("zrange", -4, Keys::FIRST, |db, arguments| {
        zrange(db, arguments, Form::ANY)
    }),
    Command::read("zrevrange", -4, Keys::FIRST, |db, arguments| {
        zrange(db, arguments, Form::new(By::Rank, Direction::Down))
    }),
    Command::read("zrangebyscore", -4, Keys::FIRST, |db, arguments| {
        zrange(db, arguments, Form::new(By::Score, Direction::Up))
    }),
    Command::read("zrevrangebyscore", -4, Keys::FIRST, |db, arguments| {
        zrange(db, arguments, Form::new(By::Score, Direction::Down))
    }),
    Command::read("zrangebylex", -4, Keys::FIRST, |db, arguments| {
        zrange(db, arguments, Form::new(By::Name, Direction::Up))
    }),
    Command::read("zrevrangebylex", -4, Keys::FIRST, |db, arguments| {
        zrange(db, arguments, Form::new(By::Name, Direction::Down))
    }),
    Command::write("zrangestore", -5, Keys::FIRST_TWO, zrangestore).reading(),
    Command::read("zcount", 4, Keys::FIRST, |db, arguments| {
        count(db, arguments, By::Score)
    }),
    Command::read("zlexcount", 4, Keys::FIRST, |db, arguments| {
        count(db, arguments, By::Name)
    }),
    Command::remove("zremrangebyrank", 4, Keys::FIRST, |db, arguments| {
        remove(db, arguments, By::Rank)
    }),
    Command::remove("zremrangebyscore", 4, Keys::FIRST, |db, arguments| {
        remove(db, arguments, By::Score)
    }),
    Command::remove("zremrangebylex", 4, Keys::FIRST, |db, arguments| {
        remove(db, arguments, By::Name)
    }),
];

/// What the ends of a range are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum By {
    Rank,
    Score,
    Name,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Direction {
    Up,
    Down,
}

/// What the name of a command implies about its range. Options may specify the rest.
#[derive(Clone, Copy, Debug)]
struct Form {
    by: Option<By>,
    direction: Option<Direction>,
    may_have_scores: bool,
}

impl Form {
    const ANY: Self = Self {
        by: None,
        direction: None,
        may_have_scores: true,
    };
    const STORED: Self = Self {
        may_have_scores: false,
        ..Self::ANY
    };

    const fn new(by: By, direction: Direction) -> Self {
        Self {
            by: Some(by),
            direction: Some(direction),
            may_have_scores: true,
        }
    }
}

/// A range of members.
#[derive(Debug)]
enum Span {
    /// From one rank to another. Negative ones count from the end.
    Ranks(i64, i64),
    /// A half-open range of scores.
    Scores(f64, f64),
    /// A half-open range of names. `None` comes after all names.
    Names(Option<Bytes>, Option<Bytes>),
}

impl Span {
    fn parse(by: By, min: &Bytes, max: &Bytes) -> Result<Self> {
        Ok(match by {
            By::Rank => {
                let mut ranks = Arguments::new(std::slice::from_ref(min));
                let min = ranks.integer()?;
                ranks = Arguments::new(std::slice::from_ref(max));
                Self::Ranks(min, ranks.integer()?)
            }
            By::Score => Self::Scores(score_from(min, b'(')?, score_from(max, b'[')?),
            By::Name => Self::Names(name_from(min, b'(')?, name_from(max, b'[')?),
        })
    }

    /// Whether all its members are at one end of a set.
    fn avoids(&self, middle: &Middle, set: &SortedSet) -> bool {
        let is_below =
            |number: i64, count: usize| usize::try_from(number).is_ok_and(|it| it < count);
        let place = |score: f64| ScoreEntry(score, Bytes::new());

        match *self {
            Self::Ranks(start, end) if start >= 0 => is_below(end, middle.lowest(set)),
            // The index -1 is the first from the top.
            Self::Ranks(start, end) => end < 0 && is_below(-1 - start, middle.highest(set)),
            Self::Scores(min, max) => middle.is_above(&place(max)) || middle.is_below(&place(min)),
            Self::Names(..) => false,
        }
    }

    /// The ranks of its members.
    fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let Range { start, end } = match self {
            Self::Ranks(start, end) => indexes((*start, *end), set.len()),
            Self::Scores(min, max) => {
                let rank = |score: &f64| set.rank_of(&ScoreEntry(*score, Bytes::new()));
                rank(min)..rank(max)
            }
            // With different scores, the result is defined only if the names rise with them.
            Self::Names(min, max) => {
                let rank = |name: &Option<Bytes>| match name {
                    Some(name) => set.order().partition_point(|place| place.1 < name),
                    None => set.len(),
                };
                rank(min)..rank(max)
            }
        };
        start..end.max(start)
    }
}

/// Parses a score bound into the bound of a half-open range. The result is just above the score if its prefix equals `behind`. `(` marks an
/// exclusive bound, and no prefix counts as `[`.
fn score_from(text: &[u8], behind: u8) -> Result<f64> {
    let (mark, number) = match text.strip_prefix(b"(") {
        Some(number) => (b'(', number),
        None => (b'[', text),
    };
    let score = parse_bound(number).ok_or(Error::new("ERR min or max is not a float"))?;
    Ok(match score {
        _ if mark != behind => score,
        f64::INFINITY => ScoreEntry::END.0,
        _ => score.next_up(),
    })
}

/// Like [`score_from`], for names.
fn name_from(text: &[u8], behind: u8) -> Result<Option<Bytes>> {
    match text {
        b"-" => Ok(Some(Bytes::new())),
        b"+" => Ok(None),
        [mark @ (b'(' | b'['), name @ ..] => {
            let mut from = BytesMut::from(name);
            if *mark == behind {
                // The next name in order.
                from.put_u8(0);
            }
            Ok(Some(from.freeze()))
        }
        _ => Err(Error::new("ERR min or max not valid string range item")),
    }
}

/// The arguments of a command of the `ZRANGE` family.
#[derive(Debug)]
struct Query<'a> {
    key: &'a Bytes,
    span: Span,
    direction: Direction,
    offset: i64,
    limit: i64,
    has_scores: bool,
}

impl<'a> Query<'a> {
    fn parse(mut arguments: Arguments<'a>, form: Form) -> Result<Self> {
        let (key, min, max) = (arguments.next()?, arguments.next()?, arguments.next()?);
        let (mut by, mut direction) = (form.by, form.direction);
        let (mut offset, mut limit, mut has_scores) = (0, -1, false);
        while !arguments.is_empty() {
            if form.may_have_scores && arguments.accept("withscores") {
                has_scores = true;
            } else if arguments.len() > 2 && arguments.accept("limit") {
                (offset, limit) = (arguments.integer()?, arguments.integer()?);
            } else if direction.is_none() && arguments.accept("rev") {
                direction = Some(Direction::Down);
            } else if by.is_none() && arguments.accept("bylex") {
                by = Some(By::Name);
            } else if by.is_none() && arguments.accept("byscore") {
                by = Some(By::Score);
            } else {
                return Err(Error::SYNTAX);
            }
        }
        let by = by.unwrap_or(By::Rank);
        let direction = direction.unwrap_or(Direction::Up);
        if by == By::Rank {
            if limit != -1 {
                return Err(Error::new(
                    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
                ));
            }
            // Redis ignores the offset here.
            offset = 0;
        }
        if by == By::Name && has_scores {
            return Err(Error::new(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let span = match (direction, Span::parse(by, min, max)) {
            (Direction::Up, span) => span?,
            // In reverse order, rank 0 is index -1.
            (Direction::Down, Ok(Span::Ranks(start, end))) => Span::Ranks(-1 - end, -1 - start),
            (Direction::Down, _) => Span::parse(by, max, min)?,
        };
        Ok(Self {
            key,
            span,
            direction,
            offset,
            limit,
            has_scores,
        })
    }

    /// Whether the result is at one end of a set: the whole span is, or the limit is reached there.
    fn avoids(&self, middle: &Middle, set: &SortedSet) -> bool {
        if self.span.avoids(middle, set) {
            return true;
        }
        let (Span::Scores(..), Ok(offset), Ok(limit)) = (
            &self.span,
            usize::try_from(self.offset),
            usize::try_from(self.limit),
        ) else {
            return false;
        };

        let ranks = self.span.ranks(set);
        let (skipped, known) = match self.direction {
            Direction::Up => (ranks.start, middle.lowest(set)),
            Direction::Down => (set.len() - ranks.end, middle.highest(set)),
        };
        skipped.saturating_add(offset).saturating_add(limit) <= known
    }

    fn select(&self, db: &mut Db<'_>) -> Result<Vec<ScoreEntry>> {
        let Some(set) = db.read_score_ends(self.key, |set, middle| self.avoids(middle, set))?
        else {
            return Ok(Vec::new());
        };
        // A negative offset selects nothing, and a negative limit means no limit.
        let Ok(offset) = usize::try_from(self.offset) else {
            return Ok(Vec::new());
        };
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        let Range { start, end } = self.span.ranks(set);
        let offset = offset.min(end - start);
        Ok(match self.direction {
            Direction::Up => {
                let found = set.order().range(start + offset..end);
                found.take(limit).cloned().collect()
            }
            Direction::Down => {
                let found = set.order().range(start..end - offset);
                found.rev().take(limit).cloned().collect()
            }
        })
    }
}

fn zrange(db: &mut Db<'_>, arguments: Arguments<'_>, form: Form) -> Result<Reply> {
    let query = Query::parse(arguments, form)?;
    let found = query.select(db)?;
    Ok(members(db, found, query.has_scores))
}

fn zrangestore(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let target = arguments.next()?;
    let found = Query::parse(arguments, Form::STORED)?.select(db)?;
    store(db, target, found.into_iter(), "zrangestore")
}

/// Writes a new sorted set, and replies with its length.
pub(super) fn store(
    db: &mut Db<'_>,
    target: &Bytes,
    members: impl ExactSizeIterator<Item = ScoreEntry>,
    event: &'static str,
) -> Result<Reply> {
    Db::check_elements(members.len())?;
    let mut set = SortedSet::default();
    for ScoreEntry(score, member) in members {
        set.set(&member, score);
    }
    db.store(target, set.into_value(), event)
}

fn count(db: &mut Db<'_>, mut arguments: Arguments<'_>, by: By) -> Result<Reply> {
    let key = arguments.next()?;
    let span = Span::parse(by, arguments.next()?, arguments.next()?)?;
    let set = db.read_score_ends(key, |set, middle| span.avoids(middle, set))?;
    let count = set.map_or(0, |set| span.ranks(set).len());
    Ok(Reply::count(count))
}

fn remove(db: &mut Db<'_>, mut arguments: Arguments<'_>, by: By) -> Result<Reply> {
    let key = arguments.next()?;
    let span = Span::parse(by, arguments.next()?, arguments.next()?)?;
    let Some(set) = db.edit::<SortedSet>(key)? else {
        return Ok(Reply::ZERO);
    };
    let ranks = span.ranks(set);
    let count = ranks.len();
    if count == set.len() {
        // Otherwise each member would be removed individually.
        db.remove_all(key)?;
    } else if count > 0 {
        db.remove_ranks(key, ranks)?;
    }
    let event = match by {
        By::Rank => "zremrangebyrank",
        By::Score => "zremrangebyscore",
        By::Name => "zremrangebylex",
    };
    Ok(db.emit_counted(Class::SortedSet, event, key, count))
}
