//! Strings.

use bytes::{Bytes, BytesMut};
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::expiry::TimeFormat;
use super::{Command, Keys, ReplyMerge, Routing, permissions};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::number::long_double::LongDouble;
use crate::types::text::Text;
use crate::types::value::Kind as _;

pub(super) const COMMANDS: &[Command] = &[
    Command::read("get", 2, Keys::FIRST, |db, mut arguments| {
        get(db, arguments.next()?)
    }),
    Command::write("set", -3, Keys::FIRST, set).reading_if(permissions::set_has_get),
    Command::write("setnx", 3, Keys::FIRST, setnx),
    Command::write("setex", 4, Keys::FIRST, |db, arguments| {
        set_for(db, arguments, TimeFormat::EX, "setex")
    }),
    Command::write("psetex", 4, Keys::FIRST, |db, arguments| {
        set_for(db, arguments, TimeFormat::PX, "psetex")
    }),
    Command::write("getset", 3, Keys::FIRST, getset).reading(),
    Command::remove("getdel", 2, Keys::FIRST, getdel).reading(),
    Command::remove("getex", -2, Keys::FIRST, getex).reading(),
    Command::read("mget", -2, Keys::EACH, mget).routed(Routing::Divided(ReplyMerge::Values)),
    Command::write("mset", -3, Keys::PAIRS, mset).routed(Routing::Divided(ReplyMerge::First)),
    Command::write("msetnx", -3, Keys::PAIRS, msetnx),
    Command::write("incr", 2, Keys::FIRST, |db, mut arguments| {
        add(db, arguments.next()?, 1)
    })
    .reading(),
    Command::write("decr", 2, Keys::FIRST, |db, mut arguments| {
        add(db, arguments.next()?, -1)
    })
    .reading(),
    Command::write("incrby", 3, Keys::FIRST, |db, mut arguments| {
        add(db, arguments.next()?, arguments.integer()?)
    })
    .reading(),
    Command::write("decrby", 3, Keys::FIRST, decrby).reading(),
    Command::write("incrbyfloat", 3, Keys::FIRST, incrbyfloat).reading(),
    Command::write("append", 3, Keys::FIRST, append),
    Command::read("strlen", 2, Keys::FIRST, |db, mut arguments| {
        Ok(Reply::count(text(db, arguments.next()?)?.len()))
    }),
    Command::read("getrange", 4, Keys::FIRST, getrange),
    Command::read("substr", 4, Keys::FIRST, getrange),
    Command::write("setrange", 4, Keys::FIRST, setrange),
];

/// A string, which is empty if the key does not exist.
pub(super) fn text(db: &mut Db<'_>, key: &Bytes) -> Result<Bytes> {
    let text = db.read::<Text>(key)?.map(Text::get);
    Ok(text.unwrap_or_default())
}

/// A string. `None` if the key does not exist, or has another type.
pub(super) fn text_if_string(db: &mut Db<'_>, key: &Bytes) -> Result<Option<Bytes>> {
    if db.key_type(key)? != Some(Text::TYPE) {
        return Ok(None);
    }
    Ok(db.read::<Text>(key)?.map(Text::get))
}

fn get(db: &mut Db<'_>, key: &Bytes) -> Result<Reply> {
    let text = db.read::<Text>(key)?.map(Text::get);
    Ok(Reply::bulk_or_null(text))
}

/// The condition of `SET`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    IsNew,
    Exists,
}

/// The expiry after `SET` or `GETEX`.
#[derive(Clone, Copy)]
enum Expiry<'a> {
    Default,
    Keep,
    Remove,
    At(TimeFormat, &'a Bytes),
}

impl<'a> Expiry<'a> {
    /// Reads the option `EX`, `PX`, `EXAT` or `PXAT`. They exclude each other.
    fn set(&mut self, option: &[u8], arguments: &mut Arguments<'a>) -> Result<()> {
        let format = TimeFormat::of(option).ok_or(Error::SYNTAX)?;
        match self {
            Self::Default => {}
            Self::At(other, _) if *other == format => {}
            Self::Keep | Self::Remove | Self::At(..) => return Err(Error::SYNTAX),
        }
        *self = Self::At(format, arguments.next()?);
        Ok(())
    }
}

fn set(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, text) = (arguments.next()?, arguments.next()?);
    let (mut condition, mut expiry, mut returns_old) = (None, Expiry::Default, false);
    while !arguments.is_empty() {
        match arguments.next()?.to_ascii_lowercase().as_slice() {
            b"nx" if condition != Some(Condition::Exists) => condition = Some(Condition::IsNew),
            b"xx" if condition != Some(Condition::IsNew) => condition = Some(Condition::Exists),
            b"get" => returns_old = true,
            b"keepttl" if matches!(expiry, Expiry::Default | Expiry::Keep) => expiry = Expiry::Keep,
            option => expiry.set(option, &mut arguments)?,
        }
    }
    let expires = match expiry {
        Expiry::At(format, time) => Some(format.read_positive(db, time, "set")?),
        Expiry::Default | Expiry::Keep | Expiry::Remove => None,
    };
    let old = if returns_old {
        Some(get(db, key)?)
    } else {
        None
    };
    let is_met = match condition {
        None => true,
        Some(condition) => (condition == Condition::Exists) == db.exists(key)?,
    };
    if !is_met {
        return Ok(old.unwrap_or(Reply::Null));
    }
    if condition == Some(Condition::IsNew) {
        db.claim_created(key, b"");
    }

    let keeps_expiry = matches!(expiry, Expiry::Keep);
    if condition == Some(Condition::Exists) {
        db.set_existing_text(key, text.clone(), keeps_expiry)?;
    } else {
        db.set_text(key, text.clone(), keeps_expiry)?;
    }
    db.emit(Class::String, "set", key);
    if let Some(deadline) = expires {
        db.set_expires(key, expires)?;
        db.emit(Class::Generic, "expire", key);
        if deadline <= db.now {
            db.emit(Class::Expired, "expired", key);
        }
    }
    Ok(old.unwrap_or(Reply::OK))
}

fn setnx(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    if db.exists(key)? {
        return Ok(Reply::ZERO);
    }
    db.set_text(key, arguments.next()?.clone(), false)?;
    db.emit(Class::String, "set", key);
    db.claim_created(key, b"");
    Ok(Reply::ONE)
}

/// `SETEX` and `PSETEX`.
fn set_for(
    db: &mut Db<'_>,
    mut arguments: Arguments<'_>,
    format: TimeFormat,
    command: &str,
) -> Result<Reply> {
    let (key, time) = (arguments.next()?, arguments.next()?);
    let expires = format.read_positive(db, time, command)?;
    db.set_text(key, arguments.next()?.clone(), false)?;
    db.emit(Class::String, "set", key);
    db.set_expires(key, Some(expires))?;
    db.emit(Class::Generic, "expire", key);
    Ok(Reply::OK)
}

fn getset(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let old = get(db, key)?;
    db.set_text(key, arguments.next()?.clone(), false)?;
    db.emit(Class::String, "set", key);
    Ok(old)
}

fn getdel(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let old = get(db, key)?;
    // A polling client must not delete a value that is still on its way from another region.
    if old != Reply::Null {
        db.delete(key)?;
    }
    Ok(old)
}

fn getex(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let mut expiry = Expiry::Default;
    while !arguments.is_empty() {
        match arguments.next()?.to_ascii_lowercase().as_slice() {
            b"persist" if matches!(expiry, Expiry::Default | Expiry::Remove) => {
                expiry = Expiry::Remove;
            }
            option => expiry.set(option, &mut arguments)?,
        }
    }
    let text = get(db, key)?;
    if text == Reply::Null {
        return Ok(text);
    }
    match expiry {
        Expiry::Default | Expiry::Keep => {}
        Expiry::Remove => {
            if db.notifies() && db.expires(key)?.is_some() {
                db.emit(Class::Generic, "persist", key);
            }
            db.set_expires(key, None)?;
        }
        Expiry::At(format, time) => {
            let expires = format.read_positive(db, time, "getex")?;
            db.set_expires(key, Some(expires))?;
            if expires > db.now {
                db.emit(Class::Generic, "expire", key);
            }
        }
    }
    Ok(text)
}

fn mget(db: &mut Db<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let values = arguments.rest().iter().map(|key| {
        // A key of another type counts as missing.
        text_if_string(db, key).map(Reply::bulk_or_null)
    });
    Ok(Reply::Array(values.collect::<Result<_>>()?))
}

fn mset(db: &mut Db<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    if arguments.len() % 2 == 1 {
        return Err(Error::wrong_count("mset"));
    }
    for (key, text) in arguments.pairs() {
        db.set_text(key, text.clone(), false)?;
        db.emit(Class::String, "set", key);
    }
    Ok(Reply::OK)
}

fn msetnx(db: &mut Db<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    if arguments.len() % 2 == 1 {
        return Err(Error::wrong_count("msetnx"));
    }
    for (key, _) in arguments.pairs() {
        if db.exists(key)? {
            return Ok(Reply::ZERO);
        }
    }

    mset(db, Arguments::new(arguments.rest()))?;
    for (key, _) in arguments.pairs() {
        db.claim_created(key, b"");
    }
    Ok(Reply::ONE)
}

fn add(db: &mut Db<'_>, key: &Bytes, delta: i64) -> Result<Reply> {
    let text = db.write::<Text>(key)?;
    if text.integer().is_none() {
        return Err(Error::NOT_INTEGER);
    }
    let sum = text.add(delta).ok_or(Error::OVERFLOW)?;
    db.emit(Class::String, "incrby", key);
    Ok(Reply::Integer(sum))
}

fn decrby(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, delta) = (arguments.next()?, arguments.integer()?);
    let delta = delta
        .checked_neg()
        .ok_or(Error::new("ERR decrement would overflow"))?;
    add(db, key, delta)
}

fn incrbyfloat(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let text = db.read::<Text>(key)?.map(Text::get);
    let value = match text {
        Some(text) => LongDouble::parse(&text).ok_or(Error::NOT_FLOAT)?,
        None => LongDouble::ZERO,
    };
    let delta = LongDouble::parse(arguments.next()?).ok_or(Error::NOT_FLOAT)?;
    let sum = value.add(delta).ok_or(Error::INFINITE)?;
    let sum = Bytes::from(sum.to_string());
    db.check_length(sum.len())?;
    db.write::<Text>(key)?.add_up_to(sum.clone());
    db.emit(Class::String, "incrbyfloat", key);
    Ok(Reply::Bulk(sum))
}

fn append(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, more) = (arguments.next()?, arguments.next()?);
    let mut whole = BytesMut::from(text(db, key)?);
    whole.extend_from_slice(more);
    let length = whole.len();
    db.set_text(key, whole.freeze(), true)?;
    db.emit(Class::String, "append", key);
    Ok(Reply::count(length))
}

fn getrange(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let (start, end) = (arguments.integer()?, arguments.integer()?);
    let text = text(db, key)?;
    if start < 0 && end < 0 && start > end {
        return Ok(Reply::Bulk(Bytes::new()));
    }
    let length = i64::try_from(text.len()).unwrap_or(i64::MAX);
    let index = |index: i64| {
        let index = if index < 0 { index + length } else { index };
        usize::try_from(index).unwrap_or(0)
    };
    let end = index(end).saturating_add(1).min(text.len());
    let start = index(start).min(end);
    Ok(Reply::Bulk(text.slice(start..end)))
}

fn setrange(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, offset, patch) = (arguments.next()?, arguments.integer()?, arguments.next()?);
    let offset =
        usize::try_from(offset).map_err(|_negative| Error::new("ERR offset is out of range"))?;
    let text = text(db, key)?;
    if patch.is_empty() {
        return Ok(Reply::count(text.len()));
    }
    let end = offset.saturating_add(patch.len());
    db.check_length(end)?;
    let mut changed = BytesMut::from(text);
    changed.resize(changed.len().max(end), 0);
    if let Some(range) = changed.get_mut(offset..end) {
        range.copy_from_slice(patch);
    }
    let length = changed.len();
    db.set_text(key, changed.freeze(), true)?;
    db.emit(Class::String, "setrange", key);
    Ok(Reply::count(length))
}
