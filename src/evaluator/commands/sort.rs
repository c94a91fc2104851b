//! `SORT`: the elements of a list, set or sorted set in order.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::strings::text_if_string;
use super::{Command, Keys};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::number::parse_weight;
use crate::types::hash::Hash;
use crate::types::list::{End, List};
use crate::types::value::{Kind as _, Value};
use crate::{REPLY_BYTES_MAX, REPLY_TOO_LARGE};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("sort", -2, Keys::Sort, sort).reading(),
    Command::read("sort_ro", -2, Keys::FIRST, |db, mut arguments| {
        let key = arguments.next()?;
        let options = Options::read(arguments)?;
        if options.target.is_some() {
            return Err(Error::SYNTAX);
        }
        let sorted = sorted(db, key, &options)?;
        Ok(Reply::Array(output(db, sorted, &options)?))
    }),
];

#[derive(Default)]
struct Options<'a> {
    /// `BY`: the pattern of the keys that hold the weights.
    by: Option<&'a Bytes>,
    is_descending: bool,
    /// Compare texts, not numbers.
    is_text: bool,
    /// The offset and the count. A negative count means all.
    limit: Option<(i64, i64)>,
    /// What to return for each element.
    get: Vec<&'a Bytes>,
    target: Option<&'a Bytes>,
}

impl<'a> Options<'a> {
    fn read(mut arguments: Arguments<'a>) -> Result<Self> {
        let mut options = Self::default();
        while !arguments.is_empty() {
            if arguments.accept("asc") {
                options.is_descending = false;
            } else if arguments.accept("desc") {
                options.is_descending = true;
            } else if arguments.accept("alpha") {
                options.is_text = true;
            } else if arguments.accept("limit") && arguments.len() >= 2 {
                options.limit = Some((arguments.integer()?, arguments.integer()?));
            } else if arguments.accept("store") {
                options.target = Some(arguments.next()?);
            } else if arguments.accept("by") {
                options.by = Some(arguments.next()?);
            } else if arguments.accept("get") {
                options.get.push(arguments.next()?);
            } else {
                return Err(Error::SYNTAX);
            }
        }
        Ok(options)
    }
}

/// The key to which this command writes: `SORT`, or a `GEORADIUS`, which names its keys in the same way.
pub(super) fn target(command: &[Bytes]) -> Option<&Bytes> {
    if !command.first()?.eq_ignore_ascii_case(b"sort") {
        return super::geo::target(command);
    }
    Options::read(Arguments::new(command.get(2..)?))
        .ok()?
        .target
}

/// Looks up a pattern such as `weight_*` or `user_*->age` for an element.
fn look_up(db: &mut Db<'_>, pattern: &Bytes, element: &Bytes) -> Result<Option<Bytes>> {
    if pattern.as_ref() == b"#" {
        return Ok(Some(element.clone()));
    }
    db.check_time()?;
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
        return Ok(None);
    };
    let (before, after) = (pattern.slice(..star), pattern.slice(star + 1..));
    let arrow = after.windows(2).position(|pair| pair == b"->");
    // An arrow at the end belongs to the name.
    let arrow = arrow.filter(|arrow| arrow + 2 < after.len());
    let name = after.slice(..arrow.unwrap_or(after.len()));
    let key = Bytes::from([before, element.clone(), name].concat());
    let value = match arrow {
        Some(arrow) if db.key_type(&key)? == Some(Hash::TYPE) => {
            let field = after.slice(arrow + 2..);
            let hash = db.read_named::<Hash>(&key, [&field])?;
            hash.and_then(|hash| hash.get(&field))
        }
        Some(_) => None,
        None => text_if_string(db, &key)?,
    };
    Ok(value)
}

/// What an element is compared by.
enum Weight {
    Number(f64),
    Text(Option<Bytes>),
}

impl Weight {
    fn of(text: Option<Bytes>, options: &Options<'_>) -> Result<Self> {
        if options.is_text {
            // Redis compares texts up to a zero byte, unless it stores them.
            let end = |text: &Bytes| match options.target {
                None => text.iter().position(|byte| *byte == 0),
                Some(_) => None,
            };
            return Ok(Self::Text(
                text.map(|text| text.slice(..end(&text).unwrap_or(text.len()))),
            ));
        }
        let number = text.map_or(Some(0.0), |text| parse_weight(&text));
        number.map(Self::Number).ok_or(Error::new(
            "ERR One or more scores can't be converted into double",
        ))
    }
}

/// Elements with equal texts keep their order.
fn compare(a: &(Weight, Bytes), b: &(Weight, Bytes)) -> Ordering {
    match (&a.0, &b.0) {
        (Weight::Number(weight), Weight::Number(other)) => weight
            .partial_cmp(other)
            .unwrap_or(Ordering::Equal)
            .then_with(|| a.1.cmp(&b.1)),
        (Weight::Text(weight), Weight::Text(other)) => weight.cmp(other),
        (Weight::Number(_), Weight::Text(_)) => Ordering::Less,
        (Weight::Text(_), Weight::Number(_)) => Ordering::Greater,
    }
}

/// The elements of a key that the options choose, in order.
fn sorted(db: &mut Db<'_>, key: &Bytes, options: &Options<'_>) -> Result<Vec<Bytes>> {
    let (skipped, count) = options.limit.unwrap_or((0, -1));
    let skipped = usize::try_from(skipped).unwrap_or(0);
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let chosen = skipped..skipped.saturating_add(count);

    let keeps_order = options.by.is_some_and(|by| !by.contains(&b'*'));
    if keeps_order {
        return in_own_order(db.value(key)?, chosen, options.is_descending);
    }

    let elements = in_own_order(db.value(key)?, 0..usize::MAX, false)?;
    let mut weighted = Vec::with_capacity(elements.len());
    for element in elements {
        let weight = match options.by {
            Some(pattern) => look_up(db, pattern, &element)?,
            None => Some(element.clone()),
        };
        weighted.push((Weight::of(weight, options)?, element));
    }

    weighted.sort_by(|a, b| {
        let order = compare(a, b);
        if options.is_descending {
            order.reverse()
        } else {
            order
        }
    });
    let elements = weighted.into_iter().map(|(_, element)| element);
    Ok(elements.skip(skipped).take(count).collect())
}

/// Some elements in the order of their key, or in the reverse one. That of a set is by name.
fn in_own_order(
    value: Option<&Value>,
    chosen: Range<usize>,
    is_descending: bool,
) -> Result<Vec<Bytes>> {
    let len = value.map_or(0, Value::len);
    let (start, end) = (chosen.start.min(len), chosen.end.min(len));
    let indexes = if is_descending {
        len - end..len - start
    } else {
        start..end
    };

    let mut elements: Vec<Bytes> = match value {
        None => Vec::new(),
        Some(Value::List(list)) => list.range(indexes).cloned().collect(),
        Some(Value::SortedSet(set)) => set.order().range(indexes).map(|it| it.1.clone()).collect(),
        Some(Value::Set(set)) => {
            let mut members = Vec::from_iter(set.iter());
            members.sort_unstable();
            members.drain(indexes).cloned().collect()
        }
        Some(Value::String(_) | Value::Hash(_) | Value::Stream(_)) => {
            return Err(Error::WRONG_TYPE);
        }
    };

    if is_descending {
        elements.reverse();
    }
    Ok(elements)
}

/// What to return for the elements.
fn output(db: &mut Db<'_>, elements: Vec<Bytes>, options: &Options<'_>) -> Result<Vec<Reply>> {
    if options.get.is_empty() {
        return Ok(elements.into_iter().map(Reply::Bulk).collect());
    }
    let count = elements.len() * options.get.len();
    if count * Reply::SIZE_MIN > REPLY_BYTES_MAX {
        return Err(REPLY_TOO_LARGE);
    }
    let mut replies = Vec::with_capacity(count);
    for element in elements {
        for pattern in &options.get {
            replies.push(Reply::bulk_or_null(look_up(db, pattern, &element)?));
        }
    }
    Ok(replies)
}

fn sort(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let options = Options::read(arguments)?;
    let elements = sorted(db, key, &options)?;
    let replies = output(db, elements, &options)?;
    let Some(target) = options.target else {
        return Ok(Reply::Array(replies));
    };
    Db::check_elements(replies.len())?;
    let mut list = List::default();
    for reply in replies {
        let value = if let Reply::Bulk(value) = reply {
            value
        } else {
            Bytes::new()
        };
        list.push(End::Right, value, db.author);
    }
    db.store(target, list.into_value(), "sortstore")
}
