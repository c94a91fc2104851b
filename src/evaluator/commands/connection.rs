//! Commands that need no data.

use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::{Command, Effect, Keys, Routing};
use crate::db::Db;
use crate::error::{Error, Result};

pub(super) const COMMANDS: &[Command] = &[
    Command::new("echo", 2, Effect::None, Keys::None, |_, mut arguments| {
        Ok(Reply::Bulk(arguments.next()?.clone()))
    }),
    Command::new("ping", -1, Effect::None, Keys::None, ping),
    // For transactions and scripts. Elsewhere the endpoint handles `SELECT`.
    Command::new(
        "select",
        2,
        Effect::None,
        Keys::None,
        |db, mut arguments| {
            db.select(arguments.database()?);
            Ok(Reply::OK)
        },
    )
    .routed(Routing::Joint),
    Command::new("time", 1, Effect::None, Keys::None, time),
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
