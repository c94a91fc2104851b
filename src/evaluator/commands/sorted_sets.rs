//! Sorted sets, member by member.

use std::cmp::Ordering;

use bytes::Bytes;
use sterna_core::Direction;
use sterna_core::evaluation::Reply;
use sterna_wire::resp::format_float;

use super::arguments::Arguments;
use super::random::{choose, random_options};
use super::scan::{ScanOptions, scan_cursor, scan_reply};
use super::{Command, Keys};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::types::list::End;
use crate::types::sorted_set::{ScoreEntry, SortedSet};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("zadd", -4, Keys::FIRST, |db, arguments| {
        zadd(db, arguments, Options::default())
    })
    .reading_if(super::permissions::zadd_has_incr),
    Command::write("zincrby", 4, Keys::FIRST, |db, arguments| {
        let options = Options {
            adds: true,
            ..Options::default()
        };
        zadd(db, arguments, options)
    })
    .reading(),
    Command::remove("zrem", -3, Keys::FIRST, zrem),
    Command::read("zcard", 2, Keys::FIRST, zcard),
    Command::read("zscore", 3, Keys::FIRST, zscore),
    Command::read("zmscore", -3, Keys::FIRST, zmscore),
    Command::read("zrank", -3, Keys::FIRST, |db, arguments| {
        rank(db, arguments, End::Left)
    }),
    Command::read("zrevrank", -3, Keys::FIRST, |db, arguments| {
        rank(db, arguments, End::Right)
    }),
    Command::remove("zpopmin", -2, Keys::FIRST, |db, arguments| {
        pop(db, arguments, End::Left)
    })
    .reading(),
    Command::remove("zpopmax", -2, Keys::FIRST, |db, arguments| {
        pop(db, arguments, End::Right)
    })
    .reading(),
    Command::read("zrandmember", -2, Keys::FIRST, zrandmember),
    Command::read("zscan", -3, Keys::FIRST, zscan),
];

/// Members, with their scores if wanted.
pub(super) fn members(
    db: &Db<'_>,
    members: impl IntoIterator<Item = ScoreEntry>,
    has_scores: bool,
) -> Reply {
    let members = members.into_iter();
    let pair = |ScoreEntry(score, member)| [Reply::Bulk(member), Reply::Double(score)];
    Reply::Array(if !has_scores {
        members
            .map(|ScoreEntry(_, member)| Reply::Bulk(member))
            .collect()
    } else if db.protocol < 3 {
        members.flat_map(pair).collect()
    } else {
        members
            .map(|member| Reply::Array(pair(member).into()))
            .collect()
    })
}

/// The options of `ZADD`.
#[derive(Clone, Copy, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a word of the command"
)]
struct Options {
    only_new: bool,
    only_old: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    adds: bool,
}

impl Options {
    /// Adds the options at the start of the arguments.
    fn read(mut self, arguments: &mut Arguments<'_>) -> Self {
        let mut words = [
            ("nx", &mut self.only_new),
            ("xx", &mut self.only_old),
            ("gt", &mut self.only_greater),
            ("lt", &mut self.only_less),
            ("ch", &mut self.counts_changes),
            ("incr", &mut self.adds),
        ];
        while let Some((_, option)) = words.iter_mut().find(|(word, _)| arguments.accept(word)) {
            **option = true;
        }
        self
    }

    /// The condition that other regions must know.
    fn direction(self) -> Option<Direction> {
        if self.only_new {
            Some(Direction::Neither)
        } else if self.only_greater {
            Some(Direction::Up)
        } else {
            self.only_less.then_some(Direction::Down)
        }
    }
}

/// `given` are the options that the name of the command implies.
fn zadd(db: &mut Db<'_>, mut arguments: Arguments<'_>, given: Options) -> Result<Reply> {
    let key = arguments.next()?;
    let options = given.read(&mut arguments);
    let Options {
        only_new,
        only_old,
        only_greater,
        only_less,
        counts_changes,
        adds,
    } = options;
    if arguments.is_empty() || !arguments.len().is_multiple_of(2) {
        return Err(Error::SYNTAX);
    }
    if only_new && only_old {
        return Err(Error::new(
            "ERR XX and NX options at the same time are not compatible",
        ));
    }
    if only_new && (only_greater || only_less) || only_greater && only_less {
        return Err(Error::new(
            "ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    }
    if adds && arguments.len() > 2 {
        return Err(Error::new(
            "ERR INCR option supports a single increment-element pair",
        ));
    }
    let mut given: Vec<(f64, &Bytes)> = Vec::new();
    while !arguments.is_empty() {
        given.push((arguments.float()?, arguments.next()?));
    }
    for (_, member) in &given {
        db.check_name(member)?;
    }

    let direction = options.direction();
    let set = db.write_named::<SortedSet>(key, given.iter().map(|(_, member)| *member))?;
    let (mut new, mut changed, mut sum) = (0, 0, Reply::Null);
    let (mut written, mut dependent) = (Vec::new(), Vec::new());
    for (number, member) in given {
        let before = set.score(member);
        let score = match before {
            Some(before) if adds => before + number,
            Some(_) | None => number,
        };
        let is_wanted = match before {
            None => !only_old,
            Some(before) => {
                !(only_new || only_greater && score <= before || only_less && score >= before)
            }
        };
        if !is_wanted {
            continue;
        }
        if score.is_nan() {
            return Err(Error::new("ERR resulting score is not a number (NaN)"));
        }
        if adds {
            set.add(member, number, direction);
        } else {
            dependent.extend((only_old && !set.is_changed(member)).then_some(member));
            set.set_towards(member, score, direction);
            written.push(member);
        }
        sum = Reply::Double(score);
        match before {
            None => new += 1,
            Some(before) => {
                changed += usize::from(before.partial_cmp(&score) != Some(Ordering::Equal));
            }
        }
    }
    // The reply can serve as a guard only if it tells which members were new.
    if new == written.len() {
        for member in &written {
            db.claim_created(key, member);
        }
    }
    if only_old {
        db.note_dependent(key, dependent);
    } else if !adds {
        db.note_independent(key, written.iter().copied());
        db.note_added(key, written);
    }
    if new + changed > 0 {
        db.emit(Class::SortedSet, if adds { "zincr" } else { "zadd" }, key);
    }
    Ok(if adds {
        sum
    } else if counts_changes {
        Reply::count(new + changed)
    } else {
        Reply::count(new)
    })
}

fn zrem(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let Some(set) = db.edit_named::<SortedSet>(key, arguments.rest())? else {
        return Ok(Reply::ZERO);
    };
    let members = arguments.rest().iter();
    let removed = members.filter(|member| set.remove(member)).count();
    if removed > 0 {
        db.claim_taken(key);
    }
    Ok(db.emit_counted(Class::SortedSet, "zrem", key, removed))
}

fn zcard(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    db.len::<SortedSet>(arguments.next()?).map(Reply::count)
}

fn score(set: Option<&SortedSet>, member: &Bytes) -> Reply {
    let score = set.and_then(|set| set.score(member));
    score.map_or(Reply::Null, Reply::Double)
}

fn zscore(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let set = db.read_named::<SortedSet>(arguments.next()?, arguments.rest())?;
    Ok(score(set, arguments.next()?))
}

fn zmscore(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let set = db.read_named::<SortedSet>(arguments.next()?, arguments.rest())?;
    let members = arguments.rest().iter();
    Ok(Reply::Array(
        members.map(|member| score(set, member)).collect(),
    ))
}

/// The rank of a member, counted from an end.
fn rank(db: &mut Db<'_>, mut arguments: Arguments<'_>, from: End) -> Result<Reply> {
    let (key, member) = (arguments.next()?, arguments.next()?);
    if arguments.len() > 1 {
        return Err(Error::wrong_count(match from {
            End::Left => "zrank",
            End::Right => "zrevrank",
        }));
    }
    let has_score = arguments.accept("withscore");
    arguments.end()?;

    // A member that the ends of a set lack may still exist.
    db.read_named::<SortedSet>(key, [member])?;
    let set = db.read_score_ends(key, |set, middle| {
        let place = set.score(member).map(|it| ScoreEntry(it, member.clone()));
        place.is_none_or(|place| match from {
            End::Left => middle.is_above(&place),
            End::Right => middle.is_below(&place),
        })
    })?;

    let found = set.and_then(|set| {
        let rank = match from {
            End::Left => set.rank(member)?,
            End::Right => set.len() - 1 - set.rank(member)?,
        };
        Some((Reply::count(rank), set.score(member)?))
    });
    Ok(match (found, has_score) {
        (None, false) => Reply::Null,
        (None, true) => Reply::NullArray,
        (Some((rank, _)), false) => rank,
        (Some((rank, score)), true) => Reply::Array(vec![rank, Reply::Double(score)]),
    })
}

fn pop(db: &mut Db<'_>, mut arguments: Arguments<'_>, end: End) -> Result<Reply> {
    let key = arguments.next()?;
    if arguments.is_empty() {
        let place = take(db, key, end, 1)?.and_then(|mut places| places.pop());
        let Some(ScoreEntry(score, member)) = place else {
            return Ok(Reply::Array(Vec::new()));
        };
        return Ok(Reply::Array(vec![
            Reply::Bulk(member),
            Reply::Double(score),
        ]));
    }
    let count = arguments.pop_count();
    arguments.end()?;
    let places = take(db, key, end, count?)?.unwrap_or_default();
    Ok(members(db, places, true))
}

/// Pops up to `count` members with the lowest or highest scores. `None` if the key does not exist.
pub(super) fn take(
    db: &mut Db<'_>,
    key: &Bytes,
    end: End,
    count: usize,
) -> Result<Option<Vec<ScoreEntry>>> {
    let Some(set) = db.edit::<SortedSet>(key)? else {
        return Ok(None);
    };
    Db::check_elements(count.min(set.len()))?;
    let members = (0..count).map_while(|_| set.pop(end)).collect();
    match end {
        _ if count == 0 => {}
        End::Left => db.emit(Class::SortedSet, "zpopmin", key),
        End::Right => db.emit(Class::SortedSet, "zpopmax", key),
    }
    db.claim_taken(key);
    Ok(Some(members))
}

fn zrandmember(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let mut rng = db.rng.fork();
    if arguments.is_empty() {
        let set = db.read::<SortedSet>(key)?;
        let chosen = set.and_then(|set| set.random(&mut rng));
        return Ok(Reply::bulk_or_null(
            chosen.map(|ScoreEntry(_, member)| member),
        ));
    }
    let (count, has_scores) = random_options(arguments, "withscores")?;
    let Some(set) = db.read::<SortedSet>(key)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let all = set.order().iter().cloned();
    let chosen = choose(count, all, set.len(), &mut rng, |rng| set.random(rng))?;
    Ok(members(db, chosen, has_scores))
}

/// `ZSCAN` writes integers up to this without an exponent.
const INTEGER_MAX: f64 = 4_611_686_018_427_387_904.0;

fn zscan(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let cursor = scan_cursor(&mut arguments)?;
    let Some(set) = db.read::<SortedSet>(key)? else {
        return Ok(scan_reply(0, Vec::new()));
    };
    let options = ScanOptions::read_for_collection(arguments)?;
    let (page, next) = set.scan(cursor, options.count_of(set.len()));
    let page = page.into_iter();
    let page = page.filter(|ScoreEntry(_, member)| options.fits(member));
    // Scores are strings here in both versions of the protocol.
    let replies = page.flat_map(|ScoreEntry(score, member)| {
        let score = if score.fract() == 0.0 && score.abs() <= INTEGER_MAX {
            format!("{score:.0}")
        } else {
            format_float(score)
        };
        [Reply::Bulk(member), Reply::Bulk(score.into())]
    });
    Ok(scan_reply(next, replies.collect()))
}
