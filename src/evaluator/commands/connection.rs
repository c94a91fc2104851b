//! Commands that need no data.

use super::{Command, Effect, Keys};
use crate::arguments::Arguments;
use crate::db::Db;
use crate::error::{Error, Result};
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "echo",
        arity: 2,
        effect: Effect::None,
        keys: Keys::None,
        run: |_, mut arguments| Ok(Reply::Bulk(arguments.next()?.clone())),
    },
    Command {
        name: "ping",
        arity: -1,
        effect: Effect::None,
        keys: Keys::None,
        run: ping,
    },
    // For transactions and scripts. Elsewhere the endpoint does it.
    Command::new(
        "select",
        2,
        Effect::None,
        Keys::None,
        |db, mut arguments| {
            db.select(arguments.database()?);
            Ok(Reply::OK)
        },
    ),
    Command {
        name: "time",
        arity: 1,
        effect: Effect::None,
        keys: Keys::None,
        run: time,
    },
];

fn ping(_: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    if arguments.is_empty() {
        return Ok(Reply::Status("PONG".into()));
    }
    let text = arguments.next()?.clone();
    if !arguments.is_empty() {
        return Err(Error::wrong_count("ping"));
    }
    Ok(Reply::Bulk(text))
}

fn time(db: &mut Db<'_>, _: Arguments<'_>) -> Result<Reply> {
    let (seconds, micros) = (db.now / 1000, db.now % 1000 * 1000);
    let numbers = [seconds, micros].map(|number| number.to_string().into());
    Ok(Reply::bulks(numbers))
}
