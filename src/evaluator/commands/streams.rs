//! Streams. Their consumer groups, and `XINFO`, are in [`super::groups`].

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use sterna_core::evaluation::{Reply, Wanted};
use sterna_core::{Element, EntryRun, Filter, Order, TrimRange};

use super::arguments::Arguments;
use super::{Blocks, Command, Keys};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::number::parse_integer;
use crate::types::entry_id::EntryId;
use crate::types::stream::{History, Stream, Trim, TrimStrategy, fields};
use crate::{REPLY_BYTES_MAX, REPLY_TOO_LARGE};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("xadd", -5, Keys::FIRST, xadd),
    Command::read("xlen", 2, Keys::FIRST, xlen),
    Command::read("xrange", -4, Keys::FIRST, |db, arguments| {
        range(db, arguments, Order::Ascending)
    }),
    Command::read("xrevrange", -4, Keys::FIRST, |db, arguments| {
        range(db, arguments, Order::Descending)
    }),
    Command::remove("xdel", -3, Keys::FIRST, xdel),
    Command::remove("xtrim", -4, Keys::FIRST, xtrim),
    Command::read("xread", -4, Keys::Streams, xread).blocking(Blocks::ForOption),
    Command::write("xsetid", -3, Keys::FIRST, xsetid),
];

/// How many entries are removed at most when a stream is trimmed approximately, unless a limit is given.
const TRIMMED_MAX: usize = 10_000;

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Options {
    kept: Option<TrimStrategy>,
    is_approximate: bool,
    limit: Option<usize>,
    /// `NOMKSTREAM`: only add to a stream that exists.
    needs_stream: bool,
}

impl Options {
    /// Reads options up to the first other argument. As in Redis, the last argument is never taken as an option that needs a value.
    fn parse(arguments: &mut Arguments<'_>) -> Result<Self> {
        let mut options = Self::default();
        loop {
            let has_value = arguments.len() > 1;
            if has_value && arguments.accept("maxlen") {
                options.begin_kept(arguments)?;
                let error = "ERR The MAXLEN argument must be >= 0.";
                options.kept = Some(TrimStrategy::Last(not_negative(arguments, error)?));
            } else if has_value && arguments.accept("minid") {
                options.begin_kept(arguments)?;
                options.kept = Some(TrimStrategy::From(EntryId::parse(arguments.next()?, 0)?));
            } else if has_value && arguments.accept("limit") {
                let error = "ERR The LIMIT argument must be >= 0.";
                options.limit = Some(not_negative(arguments, error)?);
            } else if arguments.accept("nomkstream") {
                options.needs_stream = true;
            } else {
                return Ok(options);
            }
        }
    }

    fn begin_kept(&mut self, arguments: &mut Arguments<'_>) -> Result<()> {
        if self.kept.is_some() {
            return Err(Error::new(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        self.is_approximate = arguments.len() > 1 && arguments.accept("~");
        if !self.is_approximate && arguments.len() > 1 {
            arguments.accept("=");
        }
        Ok(())
    }

    /// How to trim, if that is wanted.
    fn trim(&self) -> Result<Option<Trim>> {
        let error = match (self.kept, self.limit) {
            (None, Some(1..)) => "specifying a trimming strategy",
            (_, Some(_)) if !self.is_approximate => "the special ~ option",
            _ => {
                let limit = match self.limit {
                    Some(0) => usize::MAX,
                    None if !self.is_approximate => usize::MAX,
                    limit => limit.unwrap_or(TRIMMED_MAX),
                };
                return Ok(self.kept.map(|kept| Trim {
                    kept,
                    is_exact: !self.is_approximate,
                    limit,
                }));
            }
        };
        Err(format!("ERR syntax error, LIMIT cannot be used without {error}").into())
    }
}

/// A number that is not negative, or an error with this text.
fn not_negative(arguments: &mut Arguments<'_>, error: &'static str) -> Result<usize> {
    usize::try_from(arguments.integer()?).or(Err(Error::new(error)))
}

/// `COUNT`. Negative numbers mean 0.
pub(super) fn count(arguments: &mut Arguments<'_>) -> Result<usize> {
    Ok(usize::try_from(arguments.integer()?).unwrap_or(0))
}

/// The id argument of `XADD`.
enum NewId {
    /// `*`: the current time, or the successor of the last id.
    Any,
    /// `<time>-*`: the first free id with this time.
    OfTime(u64),
    This(EntryId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self> {
        if text == b"*" {
            return Ok(Self::Any);
        }
        match EntryId::parse_time(text)? {
            Some(time) => Ok(Self::OfTime(time)),
            None => EntryId::parse(text, 0).map(Self::This),
        }
    }

    /// Chooses an id after the last one.
    fn choose(&self, last: EntryId, now: u64) -> Result<EntryId> {
        let next = last.next().ok_or(Error::new(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ))?;
        let id = match self {
            Self::Any => Some(next.max(EntryId::new(now, 0))),
            Self::OfTime(time) => {
                let id = next.max(EntryId::new(*time, 0));
                Some(id).filter(|id| id.time() == *time)
            }
            Self::This(id) => Some(*id).filter(|id| *id > last),
        };
        id.ok_or(Error::new(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ))
    }
}

fn xadd(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let options = Options::parse(&mut arguments)?;
    let id = arguments.next().ok().map(|id| NewId::parse(id));
    let id = id.transpose()?;
    let trim = options.trim()?;
    let fields = arguments.rest();
    let Some(id) = id.filter(|_| !fields.is_empty() && fields.len().is_multiple_of(2)) else {
        return Err(Error::wrong_count("xadd"));
    };
    if matches!(id, NewId::This(EntryId::ZERO)) {
        return Err(Error::new(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    let (now, region) = (db.now, db.region);
    let stream = db.read_ends::<Stream>(key, 0)?;
    if stream.is_none() && options.needs_stream {
        return Ok(Reply::Null);
    }
    let last = stream.map_or(EntryId::ZERO, |stream| stream.history().last);
    let passed = stream.and_then(|stream| stream.groups.last_of(region));

    let id = if matches!(id, NewId::Any) && (passed.is_some() || db.needs_own_ids()) {
        // A group would skip an id that it has passed.
        let after = last.max(passed.unwrap_or_default());
        db.own_id(id.choose(after, now)?)
    } else {
        id.choose(last, now)?
    };

    db.check_length(fields.iter().map(Bytes::len).sum())?;
    let trimmed = if let Some(trim) = trim {
        let (stream, trim) = for_trim(db, key, trim)?;
        stream.add(id, fields, region);
        Trimmed::cut(stream, trim)
    } else {
        db.write_ends::<Stream>(key, 0)?.add(id, fields, region);
        Trimmed::default()
    };
    db.emit(Class::Stream, "xadd", key);
    trimmed.remove(db, key)?;
    Ok(Reply::Bulk(id.into()))
}

fn xtrim(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let options = Options::parse(&mut arguments)?;
    arguments.end()?;
    if options.needs_stream {
        return Err(Error::SYNTAX);
    }
    if options.kept.is_none() && options.limit.unwrap_or(0) == 0 {
        return Err(Error::new(
            "ERR syntax error, XTRIM must be called with a trimming strategy",
        ));
    }
    let (Some(trim), true) = (options.trim()?, db.exists(key)?) else {
        return Ok(Reply::ZERO);
    };
    let (stream, trim) = for_trim(db, key, trim)?;
    let trimmed = Trimmed::cut(stream, trim);
    let count = trimmed.elements.len();
    trimmed.remove(db, key)?;
    Ok(Reply::count(count))
}

/// Loads enough of a stream to trim it, even after one more entry. Returns the trim adjusted to the loaded part.
fn for_trim<'d>(db: &'d mut Db<'_>, key: &Bytes, mut trim: Trim) -> Result<(&'d mut Stream, Trim)> {
    let stream = match &mut trim.kept {
        TrimStrategy::Last(count) => {
            let len = db.len::<Stream>(key)?;
            let stream = db.write_ends::<Stream>(key, (len + 1).saturating_sub(*count))?;
            *count -= len - stream.len();
            stream
        }
        TrimStrategy::From(id) => {
            let depth = db.depth(key, |ends: &Stream, few| ends.ids().nth(few) >= Some(*id))?;
            db.write_ends(key, depth)?
        }
    };
    Ok((stream, trim))
}

/// The entries that a trim has cut from a stream.
#[derive(Default)]
struct Trimmed {
    elements: Vec<Element>,
    /// The late entries that stay among them.
    kept: BTreeSet<EntryRun>,
}

impl Trimmed {
    fn cut(stream: &mut Stream, trim: Trim) -> Self {
        let elements = stream.trim(trim);
        let kept = match elements.last() {
            Some(last) if !stream.begins_after(last.name()) => stream.late_runs(),
            Some(_) | None => BTreeSet::new(),
        };
        Self { elements, kept }
    }

    /// Removes the entries from the store.
    fn remove(self, db: &mut Db<'_>, key: &Bytes) -> Result<()> {
        let Self { elements, kept } = self;
        let Some(last) = elements.last().map(|it| Bytes::copy_from_slice(it.name())) else {
            return Ok(());
        };
        db.emit(Class::Stream, "xtrim", key);

        if kept.is_empty() {
            return db.remove_ends(key, elements, [TrimRange::EntriesUpTo(last)]);
        }
        let filter = Filter::Entries { last, kept };
        db.remove_matching(key, elements, filter, BTreeSet::new())
    }
}

fn xdel(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let Some(stream) = db.edit::<Stream>(key)? else {
        return Ok(Reply::ZERO);
    };
    let ids = arguments.rest().iter().map(|id| EntryId::parse(id, 0));
    let ids: Vec<EntryId> = ids.collect::<Result<_>>()?;
    let removed = ids.into_iter().map(|id| stream.delete(id)).sum();
    Ok(db.emit_counted(Class::Stream, "xdel", key, removed))
}

fn xlen(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    db.len::<Stream>(arguments.next()?).map(Reply::count)
}

fn xsetid(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, last) = (arguments.next()?, EntryId::parse(arguments.next()?, 0)?);
    let (mut added, mut deleted) = (None, None);
    while !arguments.is_empty() {
        let has_value = arguments.len() > 1;
        if has_value && arguments.accept("entriesadded") {
            let number = u64::try_from(arguments.integer()?);
            added = Some(number.or(Err(Error::new("ERR entries_added must be positive")))?);
        } else if has_value && arguments.accept("maxdeletedid") {
            let id = EntryId::parse(arguments.next()?, 0)?;
            if last < id {
                return Err(Error::new(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
            deleted = Some(id).filter(|id| *id != EntryId::ZERO);
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let stream = db.edit::<Stream>(key)?.ok_or(Error::NO_SUCH_KEY)?;
    let history = stream.history();
    if stream.last().is_some_and(|(id, _)| last < id) {
        return Err(Error::new(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    let len = u64::try_from(stream.len()).unwrap_or(u64::MAX);
    if added.is_some_and(|added| added < len) {
        return Err(Error::new(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    stream.set_history(History {
        last,
        added: added.unwrap_or(history.added),
        deleted: deleted.unwrap_or(history.deleted),
    });
    db.emit(Class::Stream, "xsetid", key);
    Ok(Reply::OK)
}

pub(super) fn entry((id, entry): (EntryId, &Bytes)) -> Reply {
    Reply::Array(vec![Reply::Bulk(id.into()), Reply::bulks(fields(entry))])
}

/// Parses a bound of a range. `step` turns an exclusive bound, which begins with `(`, into an inclusive one.
fn bound(
    text: &[u8],
    number: u64,
    step: impl Fn(EntryId) -> Option<EntryId>,
) -> Result<Option<EntryId>> {
    match text {
        b"-" => Ok(Some(EntryId::ZERO)),
        b"+" => Ok(Some(EntryId::MAX)),
        [b'(', id @ ..] => EntryId::parse(id, number).map(step),
        id => EntryId::parse(id, number).map(Some),
    }
}

/// Reads the start of a range.
pub(super) fn first_id(text: &[u8]) -> Result<EntryId> {
    let id = bound(text, 0, EntryId::next)?;
    id.ok_or(Error::new("ERR invalid start ID for the interval"))
}

/// Reads the end of a range.
pub(super) fn last_id(text: &[u8]) -> Result<EntryId> {
    let id = bound(text, u64::MAX, EntryId::previous)?;
    id.ok_or(Error::new("ERR invalid end ID for the interval"))
}

fn range(db: &mut Db<'_>, mut arguments: Arguments<'_>, order: Order) -> Result<Reply> {
    let key = arguments.next()?;
    let (mut from, mut to) = (arguments.next()?, arguments.next()?);
    if order == Order::Descending {
        std::mem::swap(&mut from, &mut to);
    }
    let (from, to) = (first_id(from)?, last_id(to)?);
    let mut limit = usize::MAX;
    while !arguments.is_empty() {
        if arguments.len() < 2 || !arguments.accept("count") {
            return Err(Error::SYNTAX);
        }
        limit = count(&mut arguments)?;
    }
    Ok(match entries(db, key, from..=to, order, limit)? {
        Some(_) if limit == 0 => Reply::NullArray,
        entries => Reply::Array(entries.unwrap_or_default()),
    })
}

/// Up to `limit` entries with these ids, in `order`. `None` if the key does not exist.
fn entries(
    db: &mut Db<'_>,
    key: &Bytes,
    ids: RangeInclusive<EntryId>,
    order: Order,
    limit: usize,
) -> Result<Option<Vec<Reply>>> {
    let (from, to) = (*ids.start(), *ids.end());
    let depth = db.depth(key, |ends: &Stream, few| {
        let first = order
            .arrange(ends.ids())
            .take(few)
            .filter(|id| ids.contains(id));
        ends.ids().nth_back(few) < Some(from)
            || ends.ids().nth(few) > Some(to)
            || first.count() >= limit
    })?;

    if depth == usize::MAX
        && order == Order::Ascending
        && let Some(found) = db.unloaded_entries(key, &ids, limit)?
    {
        let replies = found.iter().map(|((id, _), stored)| entry((*id, stored)));
        return Ok(Some(replies.collect()));
    }

    let stream = db.read_ends::<Stream>(key, depth)?;
    Ok(stream.map(|stream| {
        order
            .arrange(stream.range(from, to))
            .take(limit)
            .map(entry)
            .collect()
    }))
}

/// Checks a timeout in milliseconds.
pub(super) fn check_timeout(db: &Db<'_>, text: &[u8]) -> Result<()> {
    let error = match parse_integer(text) {
        None => "ERR timeout is not an integer or out of range",
        Some(..0) => "ERR timeout is negative",
        Some(millis) if millis.checked_add_unsigned(db.now).is_some() => return Ok(()),
        Some(_) => "ERR timeout is out of range",
    };
    Err(Error::new(error))
}

/// Where `XREAD` begins in a stream.
enum Start {
    /// `$`
    End,
    /// `+`
    LastEntry,
    After(EntryId),
}

impl Start {
    fn parse(text: &[u8]) -> Result<Self> {
        match text {
            b"$" => Ok(Self::End),
            b"+" => Ok(Self::LastEntry),
            b">" => Err(Error::new(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            id => EntryId::parse(id, 0).map(Self::After),
        }
    }

    /// Up to `limit` entries, in the order in which they have arrived in this region.
    fn read(self, db: &mut Db<'_>, key: &Bytes, limit: usize) -> Result<Vec<Reply>> {
        let reply = |(id, found): (EntryId, Bytes)| entry((id, &found));

        let after = match self {
            Self::End => return Ok(Vec::new()),
            Self::LastEntry => return Ok(Vec::from_iter(db.last_arrived(key)?.map(reply))),
            Self::After(id) => id,
        };
        if let Some(found) = db.entries_by_arrival(key, after, limit)? {
            return Ok(found.into_iter().map(reply).collect());
        }

        let Some(first) = after.next() else {
            return Ok(Vec::new());
        };
        let found = entries(db, key, first..=EntryId::MAX, Order::Ascending, limit)?;
        Ok(found.unwrap_or_default())
    }
}

/// A blocked command is evaluated several times, so the client's node first replaces `$` with the id of the last entry.
fn xread(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (mut limit, mut waits) = (0, false);
    while arguments.len() < 2 || !arguments.accept("streams") {
        let has_value = arguments.len() > 1;
        if has_value && arguments.accept("block") {
            check_timeout(db, arguments.next()?)?;
            waits = true;
        } else if has_value && arguments.accept("count") {
            limit = count(&mut arguments)?;
        } else if arguments.len() > 2 && arguments.accept("group") {
            return Err(only_with_group("GROUP"));
        } else if arguments.accept("noack") {
            return Err(only_with_group("NOACK"));
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let (keys, ids) = keys_and_ids(arguments.rest())?;
    let mut starts = Vec::with_capacity(ids.len());
    for (key, id) in keys.iter().zip(ids) {
        // As in Redis, a wrong type is reported before a wrong id.
        db.read_ends::<Stream>(key, 0)?;
        starts.push(Start::parse(id)?);
    }

    let limit = if limit == 0 { usize::MAX } else { limit };
    let (mut found, mut bytes) = (Vec::new(), 0);
    for (key, start) in keys.iter().zip(starts) {
        let entries = start.read(db, key, limit)?;
        if !entries.is_empty() {
            // A command may name the same stream many times.
            bytes += entries.iter().map(Reply::size).sum::<usize>();
            if bytes > REPLY_BYTES_MAX {
                return Err(REPLY_TOO_LARGE);
            }
            found.push((Reply::Bulk(key.clone()), Reply::Array(entries)));
        }
    }
    if found.is_empty() {
        return if waits {
            db.wait(keys, Wanted::Entries, Reply::NullArray)
        } else {
            Ok(Reply::NullArray)
        };
    }
    Ok(by_stream(db, found))
}

/// Splits what follows `STREAMS`.
pub(super) fn keys_and_ids(streams: &[Bytes]) -> Result<(&[Bytes], &[Bytes])> {
    if !streams.len().is_multiple_of(2) {
        return Err(Error::new(
            "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
        ));
    }
    Ok(streams.split_at(streams.len() / 2))
}

/// The reply with the entries that were found in each key.
pub(super) fn by_stream(db: &Db<'_>, found: Vec<(Reply, Reply)>) -> Reply {
    if db.protocol >= 3 {
        return Reply::Map(found);
    }
    let pairs = found.into_iter();
    let pairs = pairs.map(|(key, entries)| Reply::Array(vec![key, entries]));
    Reply::Array(pairs.collect())
}

fn only_with_group(option: &str) -> Error {
    format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead.")
        .into()
}
