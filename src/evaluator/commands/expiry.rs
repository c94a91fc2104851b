//! When keys expire.

use bytes::Bytes;
use sterna_core::evaluation::Reply;
use sterna_core::state::ExpireIf;

use super::arguments::Arguments;
use super::{Command, Keys};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::number::parse_integer;

pub(super) const COMMANDS: &[Command] = &[
    Command::remove("expire", -3, Keys::FIRST, |db, arguments| {
        expire(db, arguments, TimeFormat::EX, "expire")
    }),
    Command::remove("pexpire", -3, Keys::FIRST, |db, arguments| {
        expire(db, arguments, TimeFormat::PX, "pexpire")
    }),
    Command::remove("expireat", -3, Keys::FIRST, |db, arguments| {
        expire(db, arguments, TimeFormat::EXAT, "expireat")
    }),
    Command::remove("pexpireat", -3, Keys::FIRST, |db, arguments| {
        expire(db, arguments, TimeFormat::PXAT, "pexpireat")
    }),
    Command::read("ttl", 2, Keys::FIRST, |db, arguments| {
        remaining(db, arguments, TimeFormat::EX)
    })
    .no_touch(),
    Command::read("pttl", 2, Keys::FIRST, |db, arguments| {
        remaining(db, arguments, TimeFormat::PX)
    })
    .no_touch(),
    Command::read("expiretime", 2, Keys::FIRST, |db, arguments| {
        remaining(db, arguments, TimeFormat::EXAT)
    })
    .no_touch(),
    Command::read("pexpiretime", 2, Keys::FIRST, |db, arguments| {
        remaining(db, arguments, TimeFormat::PXAT)
    })
    .no_touch(),
    Command::remove("persist", 2, Keys::FIRST, persist),
];

/// The unit and origin of a time argument.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TimeFormat {
    /// The length of a unit, in milliseconds.
    pub(super) unit_ms: i64,
    /// Whether the time counts from now, instead of from 1970.
    is_relative: bool,
}

impl TimeFormat {
    pub(super) const EX: Self = Self::new(1000, true);
    pub(super) const PX: Self = Self::new(1, true);
    pub(super) const EXAT: Self = Self::new(1000, false);
    pub(super) const PXAT: Self = Self::new(1, false);

    const fn new(unit_ms: i64, is_relative: bool) -> Self {
        Self {
            unit_ms,
            is_relative,
        }
    }

    /// The format of a lowercase option such as `ex`.
    pub(super) fn of(option: &[u8]) -> Option<Self> {
        match option {
            b"ex" => Some(Self::EX),
            b"px" => Some(Self::PX),
            b"exat" => Some(Self::EXAT),
            b"pxat" => Some(Self::PXAT),
            _ => None,
        }
    }

    /// The origin, in milliseconds since 1970.
    pub(super) fn start(self, db: &Db<'_>) -> i64 {
        if self.is_relative {
            i64::try_from(db.now).unwrap_or(i64::MAX)
        } else {
            0
        }
    }

    /// Reads a time. The result is in milliseconds since 1970, and `None` if it is out of range.
    pub(super) fn read(self, db: &Db<'_>, text: &Bytes) -> Result<Option<i64>> {
        let time = parse_integer(text).ok_or(Error::NOT_INTEGER)?;
        let time = time.checked_mul(self.unit_ms);
        Ok(time.and_then(|time| time.checked_add(self.start(db))))
    }

    /// Reads a time for a command that takes only positive numbers.
    pub(super) fn read_positive(self, db: &Db<'_>, text: &Bytes, command: &str) -> Result<u64> {
        let time = self.read(db, text)?.filter(|time| *time > self.start(db));
        let time = time.and_then(|time| u64::try_from(time).ok());
        time.ok_or_else(|| invalid_time(command))
    }
}

pub(super) fn invalid_time(command: &str) -> Error {
    format!("ERR invalid expire time in '{command}' command").into()
}

fn expire(
    db: &mut Db<'_>,
    mut arguments: Arguments<'_>,
    format: TimeFormat,
    command: &str,
) -> Result<Reply> {
    let (key, time) = (arguments.next()?, arguments.next()?);
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    while !arguments.is_empty() {
        let option = arguments.next()?;
        match option.to_ascii_lowercase().as_slice() {
            b"nx" => nx = true,
            b"xx" => xx = true,
            b"gt" => gt = true,
            b"lt" => lt = true,
            _ => {
                let option = String::from_utf8_lossy(option);
                return Err(format!("ERR Unsupported option {option}").into());
            }
        }
    }
    if nx && (xx || gt || lt) {
        return Err(Error::new(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if gt && lt {
        return Err(Error::new(
            "ERR GT and LT options at the same time are not compatible",
        ));
    }
    let time = format
        .read(db, time)?
        .ok_or_else(|| invalid_time(command))?;
    let time = u64::try_from(time).unwrap_or(0);
    if !db.exists(key)? {
        return Ok(Reply::ZERO);
    }
    let is_refused = match db.expires(key)? {
        Some(current) => nx || gt && time <= current || lt && time >= current,
        None => xx || gt,
    };
    if is_refused {
        return Ok(Reply::ZERO);
    }

    let conditions = [
        (gt, ExpireIf::Longer),
        (lt && xx, ExpireIf::ExpiringAndShorter),
        (lt, ExpireIf::Shorter),
        (nx, ExpireIf::Persistent),
        (xx, ExpireIf::Expiring),
    ];
    let given = conditions.into_iter().find(|(is_given, _)| *is_given);
    let condition = given.map_or(ExpireIf::Always, |(_, condition)| condition);
    db.set_expires_if(key, Some(time), condition)?;
    if time > db.now {
        db.emit(Class::Generic, "expire", key);
    }
    Ok(Reply::ONE)
}

fn remaining(db: &mut Db<'_>, mut arguments: Arguments<'_>, format: TimeFormat) -> Result<Reply> {
    let key = arguments.next()?;
    if !db.exists(key)? {
        return Ok(Reply::Integer(-2));
    }
    let Some(expires) = db.expires(key)? else {
        return Ok(Reply::Integer(-1));
    };
    let time = i64::try_from(expires).unwrap_or(i64::MAX) - format.start(db);
    Ok(Reply::Integer(
        time.saturating_add(format.unit_ms / 2) / format.unit_ms,
    ))
}

fn persist(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    if db.expires(key)?.is_none() {
        return Ok(Reply::ZERO);
    }
    db.set_expires(key, None)?;
    db.emit(Class::Generic, "persist", key);
    Ok(Reply::ONE)
}
