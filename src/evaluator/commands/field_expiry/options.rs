//! The arguments of the commands for the expiry of fields.

use bytes::Bytes;
use sterna_wire::rdb::FIELD_DEADLINE_MAX_MS;

use crate::commands::arguments::Arguments;
use crate::commands::expiry::{TimeFormat, invalid_time};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::number::parse_integer;

/// The time to live that a command gives to fields.
#[derive(Clone, Copy)]
pub(super) enum NewTtl {
    Keep,
    Persist,
    /// In milliseconds since 1970.
    Until(u64, Condition),
}

/// Which fields get a new deadline.
#[derive(Clone, Copy)]
pub(super) enum Condition {
    Always,
    Persistent,
    Expiring,
    Later,
    Earlier,
}

impl Condition {
    pub(super) fn read(arguments: &mut Arguments<'_>) -> Self {
        let words = [
            ("nx", Self::Persistent),
            ("xx", Self::Expiring),
            ("gt", Self::Later),
            ("lt", Self::Earlier),
        ];
        let found = words.into_iter().find(|(word, _)| arguments.accept(word));
        found.map_or(Self::Always, |(_, condition)| condition)
    }

    pub(super) fn allows(self, current: Option<u64>, new: u64) -> bool {
        match self {
            Self::Always => true,
            Self::Persistent => current.is_none(),
            Self::Expiring => current.is_some(),
            Self::Later => current.is_some_and(|current| new > current),
            Self::Earlier => current.is_none_or(|current| new < current),
        }
    }
}

/// `HGETEX` or `HSETEX`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Get,
    Set,
}

/// What follows the key in `HGETEX` and `HSETEX`, in any order.
#[derive(Default)]
pub(super) struct Options<'a> {
    pub(super) ttl: Option<NewTtl>,
    /// True with `FXX`, and false with `FNX`.
    pub(super) must_exist: Option<bool>,
    /// The names. In `HSETEX`, a value follows each.
    pub(super) fields: &'a [Bytes],
}

impl<'a> Options<'a> {
    pub(super) fn read(db: &Db<'_>, mut arguments: Arguments<'a>, verb: Verb) -> Result<Self> {
        let (command, timeless_word, timeless_ttl, width) = match verb {
            Verb::Get => ("hgetex", "PERSIST", NewTtl::Persist, 1),
            Verb::Set => ("hsetex", "KEEPTTL", NewTtl::Keep, 2),
        };
        let only_one = |words: &str| {
            Error::from(format!(
                "ERR Only one of {words} arguments can be specified"
            ))
        };

        let mut options = Self::default();
        while let Ok(word) = arguments.next() {
            let lowercase = word.to_ascii_lowercase();
            let format = TimeFormat::of(&lowercase);

            if lowercase == b"fields" {
                options.read_fields(&mut arguments, width, command)?;
            } else if format.is_some() || word.eq_ignore_ascii_case(timeless_word.as_bytes()) {
                if options.ttl.replace(timeless_ttl).is_some() {
                    return Err(only_one(&format!("EX, PX, EXAT, PXAT or {timeless_word}")));
                }
                if let Some(format) = format {
                    let time = arguments.next().ok();
                    let time = time.ok_or(Error::new("ERR missing expire time"))?;
                    let at = read_deadline(db, time, format, command)?;
                    options.ttl = Some(NewTtl::Until(at, Condition::Always));
                }
            } else if verb == Verb::Set && matches!(&lowercase[..], b"fxx" | b"fnx") {
                if options.must_exist.replace(lowercase == b"fxx").is_some() {
                    return Err(only_one("FXX or FNX"));
                }
            } else {
                let word = String::from_utf8_lossy(word);
                return Err(format!("ERR unknown argument: {word}").into());
            }
        }

        if options.fields.is_empty() {
            return Err(Error::new("ERR missing FIELDS argument"));
        }
        Ok(options)
    }

    /// Reads the number of fields, and `width` words for each.
    fn read_fields(
        &mut self,
        arguments: &mut Arguments<'a>,
        width: usize,
        command: &str,
    ) -> Result<()> {
        if !self.fields.is_empty() {
            return Err(Error::new("ERR FIELDS keyword specified multiple times"));
        }
        if arguments.is_empty() {
            return Err(Error::wrong_count(command));
        }

        let count = arguments.at_least(1, "ERR invalid number of fields")?;
        let fields = arguments.take(count.saturating_mul(width)).ok();
        self.fields = fields.ok_or(Error::new("ERR wrong number of arguments"))?;
        Ok(())
    }
}

/// Reads `FIELDS count name …` at the end of a command. Commands differ in their error for a bad count.
pub(super) fn field_names<'a>(
    mut arguments: Arguments<'a>,
    bad_count: &'static str,
) -> Result<&'a [Bytes]> {
    if !arguments.accept("fields") {
        return Err(Error::new(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    if arguments.at_least(1, bad_count)? != arguments.len() {
        return Err(Error::new(
            "ERR The `numfields` parameter must match the number of arguments",
        ));
    }
    Ok(arguments.rest())
}

/// Reads a time. The result is in milliseconds since 1970.
pub(super) fn read_deadline(
    db: &Db<'_>,
    text: &Bytes,
    format: TimeFormat,
    command: &str,
) -> Result<u64> {
    if parse_integer(text).is_some_and(i64::is_negative) {
        return Err(Error::new("ERR invalid expire time, must be >= 0"));
    }

    let at = format.read(db, text)?.map(i64::cast_unsigned);
    at.filter(|at| *at <= FIELD_DEADLINE_MAX_MS)
        .ok_or_else(|| invalid_time(command))
}
