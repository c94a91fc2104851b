//! Commands on all keys, and the options of all scans.

use bytes::Bytes;
use sterna_core::evaluation::Reply;
use sterna_core::state::KeyName;
use sterna_core::{Token, glob};

use super::arguments::Arguments;
use super::keys::type_name;
use super::{Blocks, Command, Keys, Routing};
use crate::db::{Databases, Db};
use crate::error::{Error, Result};
use crate::types::hash_ordered::{CURSOR_SHIFT, cursor_of};

/// The number of keys that are listed at a time.
const PAGE: usize = 10_000;
/// `RANDOMKEY` chooses one of this many neighbours.
const NEIGHBOURS: usize = 16;
/// Without a census, `DBSIZE` counts this many keys. If there are more, it estimates how many.
const COUNTED_MAX: usize = 100_000;
/// A smaller hash or set is returned as a whole.
const WHOLE_MAX: usize = 512;

pub(super) const COMMANDS: &[Command] = &[
    Command::read("scan", -2, Keys::Keyspace, scan),
    Command::read("keys", 2, Keys::Keyspace, keys),
    Command::read("randomkey", 1, Keys::Keyspace, randomkey),
    Command::read("dbsize", 1, Keys::Keyspace, dbsize),
    Command::remove("flushdb", -1, Keys::Keyspace, |db, arguments| {
        flush(db, arguments, Databases::Current)
    })
    .blocking(Blocks::UntilFinished)
    .routed(Routing::Everywhere),
    Command::remove("flushall", -1, Keys::Keyspace, |db, arguments| {
        flush(db, arguments, Databases::All)
    })
    .blocking(Blocks::UntilFinished)
    .routed(Routing::Everywhere),
];

/// The options of a scan.
#[derive(Debug)]
pub(super) struct ScanOptions<'a> {
    pattern: Option<&'a Bytes>,
    key_type: Option<&'a Bytes>,
    count: usize,
    /// False with `NOVALUES`.
    pub(super) has_values: bool,
}

/// What a scan goes through.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scanned {
    Keys,
    Fields,
    Members,
}

impl<'a> ScanOptions<'a> {
    pub(super) fn read(mut arguments: Arguments<'a>, scanned: Scanned) -> Result<Self> {
        let mut options = Self {
            pattern: None,
            key_type: None,
            count: 10,
            has_values: true,
        };
        while !arguments.is_empty() {
            if arguments.accept("novalues") {
                if scanned != Scanned::Fields {
                    return Err(Error::new("ERR NOVALUES option can only be used in HSCAN"));
                }
                options.has_values = false;
            } else if arguments.accept("count") {
                let count = arguments.integer()?;
                let count = usize::try_from(count).ok().filter(|count| *count > 0);
                options.count = count.ok_or(Error::SYNTAX)?;
            } else if arguments.accept("match") {
                options.pattern = Some(arguments.next()?);
            } else if scanned == Scanned::Keys && arguments.accept("type") {
                options.key_type = Some(arguments.next()?);
            } else {
                return Err(Error::SYNTAX);
            }
        }
        Ok(options)
    }

    /// The options of a scan of a set or sorted set.
    pub(super) fn read_for_collection(arguments: Arguments<'a>) -> Result<Self> {
        Self::read(arguments, Scanned::Members)
    }

    /// How many elements to scan in a hash or set of `len`.
    pub(super) fn count_of(&self, len: usize) -> usize {
        scan_count(len, self.count)
    }

    pub(super) fn fits(&self, name: &[u8]) -> bool {
        self.pattern
            .is_none_or(|pattern| glob::matches(pattern, name))
    }
}

/// How many elements to scan in a hash or set of `len`, if the client asks for `count`.
pub(crate) fn scan_count(len: usize, count: usize) -> usize {
    if len <= WHOLE_MAX { len } else { count }
}

/// Reads the cursor of a scan, also as Lua writes so large a number: `1.2345678901234e+15`.
pub(super) fn scan_cursor(arguments: &mut Arguments<'_>) -> Result<u64> {
    let text = std::str::from_utf8(arguments.next()?).ok();
    let cursor = text.and_then(|text| {
        if text.ends_with("e+14") || text.ends_with("e+15") {
            text.parse::<f64>().ok()?.to_string().parse().ok()
        } else {
            text.parse().ok()
        }
    });
    cursor.ok_or(Error::new("ERR invalid cursor"))
}

pub(super) fn scan_reply(next: u64, found: Vec<Reply>) -> Reply {
    let next = Reply::Bulk(next.to_string().into());
    Reply::Array(vec![next, Reply::Array(found)])
}

fn scan(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let cursor = scan_cursor(&mut arguments)?;
    let options = ScanOptions::read(arguments, Scanned::Keys)?;
    let Some(from) = cursor.checked_mul(1 << CURSOR_SHIFT) else {
        return Ok(scan_reply(0, Vec::new()));
    };
    let (mut names, mut next) = db.names(Token(from), options.count)?;
    // Keys with the same cursor must be on the same page.
    while let Some(from) = next.filter(|next| cursor_of(next.0) <= cursor) {
        let more;
        (more, next) = db.names(from, options.count)?;
        names.extend(more);
    }
    let next = next.map(|next| cursor_of(next.0));
    names.retain(|name| next.is_none_or(|next| cursor_of(name.token.0) < next));
    let names = names.into_iter().filter(|name| {
        let wanted = options.key_type;
        let found = name.key_type.map_or("none", type_name);
        let has_type = wanted.is_none_or(|wanted| wanted.eq_ignore_ascii_case(found.as_bytes()));
        has_type && options.fits(&name.key)
    });
    let names = names.map(|name| Reply::Bulk(name.key)).collect();
    Ok(scan_reply(next.unwrap_or(0), names))
}

fn keys(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let pattern = arguments.next()?;
    let (mut found, mut next) = (Vec::new(), Some(Token(0)));
    while let Some(from) = next {
        let names;
        (names, next) = db.names(from, PAGE)?;
        let names = names.into_iter().map(|name| name.key);
        found.extend(names.filter(|name| glob::matches(pattern, name)));
    }
    Ok(Reply::bulks(found))
}

fn randomkey(db: &mut Db<'_>, _: Arguments<'_>) -> Result<Reply> {
    let token = Token(db.rng.u64(..));
    let (mut names, mut next) = db.names(token, NEIGHBOURS)?;

    // Near the end, the first keys count as neighbours. In a small database, each key then has the same chance.
    if next.is_none() || names.is_empty() {
        let first;
        (first, next) = db.names(Token(0), NEIGHBOURS)?;
        let is_new = |it: &KeyName| names.iter().all(|known| known.key != it.key);
        names.extend(Vec::from_iter(first.into_iter().filter(is_new)));
    }

    // There may be only keys of other databases.
    while names.is_empty()
        && let Some(from) = next
    {
        (names, next) = db.names(from, PAGE)?;
    }
    let chosen = db.rng.choice(names);
    Ok(Reply::bulk_or_null(chosen.map(|name| name.key)))
}

fn dbsize(db: &mut Db<'_>, _: Arguments<'_>) -> Result<Reply> {
    if let Some(census) = db.census()? {
        let keys = census
            .databases
            .get(&db.database())
            .map_or(0, |count| count.keys);
        return Ok(Reply::Integer(keys.cast_signed()));
    }
    let (mut count, mut next) = (0, Some(Token(0)));
    while let Some(from) = next {
        if count >= COUNTED_MAX {
            // Tokens are spread evenly.
            let estimate = (u128::try_from(count).unwrap_or(0) << 64) / u128::from(from.0);
            return Ok(Reply::Integer(i64::try_from(estimate).unwrap_or(i64::MAX)));
        }
        let names;
        (names, next) = db.names(from, PAGE)?;
        count += names.len();
    }
    Ok(Reply::count(count))
}

/// Deletes all keys, perhaps in several rounds.
fn flush(db: &mut Db<'_>, mut arguments: Arguments<'_>, databases: Databases) -> Result<Reply> {
    _ = arguments.accept("async") || arguments.accept("sync");
    arguments.end()?;

    if db.clear(databases)? {
        return Err(Error::Again);
    }
    Ok(Reply::OK)
}
