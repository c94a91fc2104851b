//! When the fields of hashes expire.

mod options;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::expiry::TimeFormat;
use super::{Command, Keys};
use crate::db::{Class, Db};
use crate::error::Result;
use crate::types::hash::Hash;

use options::{Condition, NewTtl, Options, Verb, field_names, read_deadline};

pub(super) const COMMANDS: &[Command] = &[
    Command::remove("hexpire", -6, Keys::FIRST, |db, arguments| {
        hexpire(db, arguments, TimeFormat::EX, "hexpire")
    }),
    Command::remove("hpexpire", -6, Keys::FIRST, |db, arguments| {
        hexpire(db, arguments, TimeFormat::PX, "hpexpire")
    }),
    Command::remove("hexpireat", -6, Keys::FIRST, |db, arguments| {
        hexpire(db, arguments, TimeFormat::EXAT, "hexpireat")
    }),
    Command::remove("hpexpireat", -6, Keys::FIRST, |db, arguments| {
        hexpire(db, arguments, TimeFormat::PXAT, "hpexpireat")
    }),
    Command::read("httl", -5, Keys::FIRST, |db, arguments| {
        remaining(db, arguments, TimeFormat::EX)
    }),
    Command::read("hpttl", -5, Keys::FIRST, |db, arguments| {
        remaining(db, arguments, TimeFormat::PX)
    }),
    Command::read("hexpiretime", -5, Keys::FIRST, |db, arguments| {
        remaining(db, arguments, TimeFormat::EXAT)
    }),
    Command::read("hpexpiretime", -5, Keys::FIRST, |db, arguments| {
        remaining(db, arguments, TimeFormat::PXAT)
    }),
    Command::remove("hpersist", -5, Keys::FIRST, hpersist),
    Command::remove("hgetdel", -5, Keys::FIRST, hgetdel).reading(),
    Command::remove("hgetex", -5, Keys::FIRST, hgetex).reading(),
    Command::write("hsetex", -6, Keys::FIRST, hsetex),
];

const BAD_COUNT: &str = "ERR Number of fields must be a positive integer";

/// What a command has done with a field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Missing,
    NoDeadline,
    Unchanged,
    Expiring,
    Persisted,
    Deleted,
}

impl Outcome {
    fn reply(self) -> Reply {
        Reply::Integer(match self {
            Self::Missing => -2,
            Self::NoDeadline => -1,
            Self::Unchanged => 0,
            Self::Expiring | Self::Persisted => 1,
            Self::Deleted => 2,
        })
    }

    fn event(self) -> Option<&'static str> {
        match self {
            Self::Missing | Self::NoDeadline | Self::Unchanged => None,
            Self::Expiring => Some("hexpire"),
            Self::Persisted => Some("hpersist"),
            Self::Deleted => Some("hdel"),
        }
    }
}

/// For each field that a command names: the value that it had, and what became of it.
type Changed = Vec<(Option<Bytes>, Outcome)>;

fn hexpire(
    db: &mut Db<'_>,
    mut arguments: Arguments<'_>,
    format: TimeFormat,
    command: &str,
) -> Result<Reply> {
    let key = hash_key(db, &mut arguments)?;
    let at = read_deadline(db, arguments.next()?, format, command)?;
    let condition = Condition::read(&mut arguments);
    let bad_count = "ERR Parameter `numFields` should be greater than 0";
    let names = field_names(arguments, bad_count)?;

    change_ttls(db, key, names, NewTtl::Until(at, condition)).map(outcomes)
}

fn hpersist(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = hash_key(db, &mut arguments)?;
    let names = field_names(arguments, BAD_COUNT)?;
    change_ttls(db, key, names, NewTtl::Persist).map(outcomes)
}

fn hgetdel(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = hash_key(db, &mut arguments)?;
    let names = field_names(arguments, BAD_COUNT)?;
    change_ttls(db, key, names, NewTtl::Until(0, Condition::Always)).map(values)
}

fn hgetex(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = hash_key(db, &mut arguments)?;
    let options = Options::read(db, arguments, Verb::Get)?;
    change_ttls(db, key, options.fields, options.ttl.unwrap_or(NewTtl::Keep)).map(values)
}

fn hsetex(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let options = Options::read(db, arguments, Verb::Set)?;
    let fields = Arguments::new(options.fields);
    for (name, value) in fields.pairs() {
        db.check_name(name)?;
        db.check_length(value.len())?;
    }

    let names: Vec<Bytes> = fields.pairs().map(|(name, _)| name.clone()).collect();
    if let Some(must_exist) = options.must_exist {
        let hash = db.read_named::<Hash>(key, &names)?;
        let exists = |name| hash.is_some_and(|hash| hash.get(name).is_some());
        if names.iter().any(|name| exists(name) != must_exist) {
            return Ok(Reply::ZERO);
        }

        for name in names.iter().filter(|_| !must_exist) {
            db.claim_created(key, name);
        }
    }

    let hash = db.write_named::<Hash>(key, &names)?;
    let unchanged = Vec::from_iter(names.iter().filter(|it| !hash.is_changed(it)));
    for (name, value) in fields.pairs() {
        if options.ttl.is_some() {
            hash.set_keeping_deadline(name, value.clone());
        } else {
            hash.set(name, value.clone());
        }
    }
    if options.must_exist == Some(true) {
        db.note_dependent(key, unchanged);
    } else {
        db.note_independent(key, &names);
    }
    db.emit(Class::Hash, "hset", key);

    if let Some(ttl) = options.ttl {
        change_ttls(db, key, &names, ttl)?;
    }
    Ok(Reply::ONE)
}

fn remaining(db: &mut Db<'_>, mut arguments: Arguments<'_>, format: TimeFormat) -> Result<Reply> {
    let key = hash_key(db, &mut arguments)?;
    let names = field_names(arguments, BAD_COUNT)?;
    let start = format.start(db);
    let hash = db.read_named::<Hash>(key, names)?;

    let reply = |name| {
        let hash = hash.filter(|hash| hash.get(name).is_some());
        match hash.map(|hash| hash.deadline(name)) {
            None => Outcome::Missing.reply(),
            Some(None) => Outcome::NoDeadline.reply(),
            // Unlike `TTL`, these commands round up.
            Some(Some(at)) => {
                Reply::Integer((at.cast_signed() - start + format.unit_ms - 1) / format.unit_ms)
            }
        }
    };
    Ok(Reply::Array(names.iter().map(reply).collect()))
}

/// Reads the key. As in Redis, a wrong type is reported before wrong arguments.
fn hash_key<'a>(db: &mut Db<'_>, arguments: &mut Arguments<'a>) -> Result<&'a Bytes> {
    let key = arguments.next()?;
    db.read_named::<Hash>(key, [])?;
    Ok(key)
}

/// Changes the times to live of fields, and emits the event.
fn change_ttls(db: &mut Db<'_>, key: &Bytes, names: &[Bytes], ttl: NewTtl) -> Result<Changed> {
    let now = db.now;
    // A hash that `HSETEX` has just filled up must still get its deadlines.
    db.needs_space = false;
    let Some(hash) = db.edit_named::<Hash>(key, names)? else {
        return Ok(vec![(None, Outcome::Missing); names.len()]);
    };

    let change = |name| match hash.get(name) {
        None => (None, Outcome::Missing),
        value => (value, change_ttl(hash, name, ttl, now)),
    };
    let changed: Changed = names.iter().map(change).collect();

    if let Some(event) = changed.iter().find_map(|(_, outcome)| outcome.event()) {
        db.emit(Class::Hash, event, key);
    }
    Ok(changed)
}

fn change_ttl(hash: &mut Hash, name: &Bytes, ttl: NewTtl, now: u64) -> Outcome {
    let current = hash.deadline(name);
    match ttl {
        NewTtl::Keep => Outcome::Unchanged,
        NewTtl::Persist if current.is_none() => Outcome::NoDeadline,
        NewTtl::Persist => {
            hash.set_deadline(name, None);
            Outcome::Persisted
        }
        NewTtl::Until(at, condition) if !condition.allows(current, at) => Outcome::Unchanged,
        NewTtl::Until(at, _) if at <= now => {
            hash.remove(name);
            Outcome::Deleted
        }
        NewTtl::Until(at, _) => {
            hash.set_deadline(name, Some(at));
            Outcome::Expiring
        }
    }
}

fn outcomes(changed: Changed) -> Reply {
    Reply::Array(changed.into_iter().map(|(_, it)| it.reply()).collect())
}

fn values(changed: Changed) -> Reply {
    let values = changed.into_iter().map(|(value, _)| value);
    Reply::Array(values.map(Reply::bulk_or_null).collect())
}
