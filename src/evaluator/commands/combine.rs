//! Unions, intersections and differences of sorted sets. Sets count as sorted sets with a score of 1.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::ranges::store;
use super::sets::count_common;
use super::sorted_sets::members;
use super::{Command, Keys};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::types::set::Set;
use crate::types::sorted_set::{ScoreEntry, SortedSet};
use crate::types::value::Value;

pub(super) const COMMANDS: &[Command] = &[
    Command::read("zunion", -3, Keys::Counted(1), |db, arguments| {
        reply(db, arguments, Operation::Union, "zunion")
    }),
    Command::read("zinter", -3, Keys::Counted(1), |db, arguments| {
        reply(db, arguments, Operation::Intersection, "zinter")
    }),
    Command::read("zdiff", -3, Keys::Counted(1), |db, arguments| {
        reply(db, arguments, Operation::Difference, "zdiff")
    }),
    Command::write(
        "zunionstore",
        -4,
        Keys::TargetAndCounted,
        |db, arguments| write(db, arguments, Operation::Union, "zunionstore"),
    )
    .reading(),
    Command::write(
        "zinterstore",
        -4,
        Keys::TargetAndCounted,
        |db, arguments| write(db, arguments, Operation::Intersection, "zinterstore"),
    )
    .reading(),
    Command::write("zdiffstore", -4, Keys::TargetAndCounted, |db, arguments| {
        write(db, arguments, Operation::Difference, "zdiffstore")
    })
    .reading(),
    Command::read("zintercard", -3, Keys::Counted(1), zintercard),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// How to combine two scores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn of(self, score: f64, other: f64) -> f64 {
        match self {
            Self::Sum => zero_if_nan(score + other),
            Self::Min if other < score => other,
            Self::Max if other > score => other,
            Self::Min | Self::Max => score,
        }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// A key that is combined with others.
enum Input<'a> {
    Missing,
    Set(&'a Set),
    SortedSet(&'a SortedSet),
}

impl<'a> Input<'a> {
    fn read(db: &'a mut Db<'_>, key: &Bytes) -> Result<Self> {
        match db.value(key)? {
            None => Ok(Self::Missing),
            Some(Value::Set(set)) => Ok(Self::Set(set)),
            Some(Value::SortedSet(set)) => Ok(Self::SortedSet(set)),
            Some(Value::String(_) | Value::Hash(_) | Value::List(_) | Value::Stream(_)) => {
                Err(Error::WRONG_TYPE)
            }
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Missing => 0,
            Self::Set(set) => set.len(),
            Self::SortedSet(set) => set.len(),
        }
    }

    fn score(&self, member: &Bytes) -> Option<f64> {
        match self {
            Self::Missing => None,
            Self::Set(set) => set.contains(member).then_some(1.0),
            Self::SortedSet(set) => set.score(member),
        }
    }

    /// Some members from a cursor on, and the next cursor.
    fn scan(&self, cursor: u64, count: usize) -> (Vec<Bytes>, u64) {
        match self {
            Self::Missing => (Vec::new(), 0),
            Self::Set(set) => {
                let (page, next) = set.scan(cursor, count);
                (page.into_iter().cloned().collect(), next)
            }
            Self::SortedSet(set) => {
                let (page, next) = set.scan(cursor, count);
                (page.into_iter().map(|it| it.1).collect(), next)
            }
        }
    }

    fn visit(&self, mut visit: impl FnMut(&Bytes, f64)) {
        match self {
            Self::Missing => {}
            Self::Set(set) => set.iter().for_each(|member| visit(member, 1.0)),
            Self::SortedSet(set) => set
                .order()
                .iter()
                .for_each(|ScoreEntry(score, member)| visit(member, *score)),
        }
    }
}

/// Keys with their weights, and the options.
struct Query<'a> {
    keys: Vec<(&'a Bytes, f64)>,
    aggregate: Aggregate,
    has_scores: bool,
    /// The `LIMIT` of `ZINTERCARD`. 0 means no limit.
    limit: usize,
}

/// What a command does with its result, which determines its options.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Form {
    Replies,
    Writes,
    Counts,
}

impl<'a> Query<'a> {
    fn parse(
        db: &mut Db<'_>,
        mut arguments: Arguments<'a>,
        operation: Operation,
        form: Form,
        name: &str,
    ) -> Result<Self> {
        let count = arguments.integer()?;
        let count = usize::try_from(count).ok().filter(|count| *count > 0);
        let count = count
            .ok_or_else(|| format!("ERR at least 1 input key is needed for '{name}' command"))?;
        let keys = arguments.take(count)?;
        for key in keys {
            Input::read(db, key)?;
        }
        let mut query = Self {
            keys: keys.iter().map(|key| (key, 1.0)).collect(),
            aggregate: Aggregate::Sum,
            has_scores: false,
            limit: 0,
        };
        let has_weights = operation != Operation::Difference && form != Form::Counts;
        while !arguments.is_empty() {
            if has_weights && arguments.len() > count && arguments.accept("weights") {
                for (_, weight) in &mut query.keys {
                    let error = Error::new("ERR weight value is not a float");
                    *weight = arguments.float().or(Err(error))?;
                }
            } else if has_weights && arguments.len() > 1 && arguments.accept("aggregate") {
                query.aggregate = if arguments.accept("sum") {
                    Aggregate::Sum
                } else if arguments.accept("min") {
                    Aggregate::Min
                } else if arguments.accept("max") {
                    Aggregate::Max
                } else {
                    return Err(Error::SYNTAX);
                };
            } else if form == Form::Replies && arguments.accept("withscores") {
                query.has_scores = true;
            } else if form == Form::Counts && arguments.len() > 1 && arguments.accept("limit") {
                query.limit = arguments.at_least(0, "ERR LIMIT can't be negative")?;
            } else {
                return Err(Error::SYNTAX);
            }
        }
        Ok(query)
    }

    /// The members of the result, in order.
    fn combine(self, db: &mut Db<'_>, operation: Operation) -> Result<Vec<ScoreEntry>> {
        let mut keys = Vec::with_capacity(self.keys.len());
        for (key, weight) in self.keys {
            keys.push((Input::read(db, key)?.len(), key, weight));
        }
        if operation != Operation::Difference {
            // Small inputs come first. The order also decides how sums are rounded.
            keys.sort_by_key(|(len, _, _)| *len);
        }
        let mut keys = keys.into_iter().map(|(_, key, weight)| (key, weight));
        let mut scores: BTreeMap<Bytes, f64> = BTreeMap::new();
        if let Some((key, weight)) = keys.next() {
            Input::read(db, key)?.visit(|member, score| {
                scores.insert(member.clone(), zero_if_nan(score * weight));
            });
        }
        for (key, weight) in keys {
            db.check_time()?;
            let input = Input::read(db, key)?;
            match operation {
                Operation::Union => input.visit(|member, score| {
                    let score = zero_if_nan(score * weight);
                    let sum = scores.entry(member.clone());
                    sum.and_modify(|sum| *sum = self.aggregate.of(*sum, score))
                        .or_insert(score);
                }),
                Operation::Intersection => scores.retain(|member, sum| {
                    let score = input.score(member);
                    if let Some(score) = score {
                        *sum = self.aggregate.of(*sum, score * weight);
                    }
                    score.is_some()
                }),
                Operation::Difference if input.len() < scores.len() => {
                    input.visit(|member, _| _ = scores.remove(member));
                }
                Operation::Difference => scores.retain(|member, _| input.score(member).is_none()),
            }
        }
        let mut places: Vec<ScoreEntry> = scores
            .into_iter()
            .map(|(member, score)| ScoreEntry(score, member))
            .collect();
        places.sort();
        Ok(places)
    }
}

fn reply(
    db: &mut Db<'_>,
    arguments: Arguments<'_>,
    operation: Operation,
    name: &str,
) -> Result<Reply> {
    let query = Query::parse(db, arguments, operation, Form::Replies, name)?;
    let has_scores = query.has_scores;
    let places = query.combine(db, operation)?;
    Ok(members(db, places, has_scores))
}

fn write(
    db: &mut Db<'_>,
    mut arguments: Arguments<'_>,
    operation: Operation,
    name: &'static str,
) -> Result<Reply> {
    let target = arguments.next()?;
    let query = Query::parse(db, arguments, operation, Form::Writes, name)?;
    let places = query.combine(db, operation)?;
    store(db, target, places.into_iter(), name)
}

fn zintercard(db: &mut Db<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let operation = Operation::Intersection;
    let query = Query::parse(db, arguments, operation, Form::Counts, "zintercard")?;

    let mut keys = Vec::with_capacity(query.keys.len());
    for (key, _) in query.keys {
        keys.push((Input::read(db, key)?.len(), key));
    }
    keys.sort_by_key(|(len, _)| *len);
    let Some(((_, smallest), others)) = keys.split_first() else {
        return Ok(Reply::ZERO);
    };

    count_common(query.limit, |cursor, count| {
        let (mut common, next) = Input::read(db, smallest)?.scan(cursor, count);
        for (_, key) in others {
            db.check_time()?;
            let input = Input::read(db, key)?;
            common.retain(|member| input.score(member).is_some());
        }
        Ok((common.len(), next))
    })
}
