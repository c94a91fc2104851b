//! Keyspace notifications: the command that configures them, and the `keymiss` events of all commands.

#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::{Command, Effect, Keys, Routing, permissions};
use crate::db::{Class, Classes, Db};
use crate::error::{Error, Result};

pub(super) const COMMANDS: &[Command] =
    &[
        Command::new("sterna.notify", -1, Effect::None, Keys::None, setting)
            .routed(Routing::Everywhere)
            .not_in_scripts(),
    ];

/// `STERNA.NOTIFY [classes]` reads or stores `notify-keyspace-events`.
fn setting(db: &mut Db<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    match arguments.rest() {
        [] => Ok(Reply::Bulk(db.classes().config_text().into())),
        [text] => {
            let classes = Classes::parse(text).ok_or(Error::new(
                "ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - Invalid event class character. Use 'Ag$lshzxeKEtmdn'.",
            ))?;
            db.set_classes(classes).map(|()| Reply::OK)
        }
        _ => Err(Error::wrong_count("sterna.notify")),
    }
}

/// Evaluates a command with `run`, and publishes its events. `command` begins with its name.
pub(super) fn observe(
    db: &mut Db<'_>,
    found: &'static Command,
    command: &[Bytes],
    run: impl FnOnce(&mut Db<'_>) -> Result<Reply>,
) -> Result<Reply> {
    let keys: Vec<&Bytes> = found.keys.of(command).collect();
    for key in &keys {
        db.catch_up_on(key)?;
    }
    if !found.is_write() && !db.notifies_of(Class::Miss) {
        return run(db);
    }
    let existing = db.begin_events(&keys)?;
    let reply = run(db)?;
    let read = read_keys(found, command);
    for &key in keys.iter().take(read.end).skip(read.start) {
        if !existing.contains(key) {
            db.notify(Class::Miss, "keymiss", db.database(), key);
        }
    }
    if found.is_write() {
        db.publish_events(&keys, existing)?;
    }
    Ok(reply)
}

/// The indexes of those keys of a command for which Redis reports a miss.
fn read_keys(found: &Command, command: &[Bytes]) -> Range<usize> {
    let writes = |it: &Bytes| it.eq_ignore_ascii_case(b"set") || it.eq_ignore_ascii_case(b"incrby");
    match found.name {
        "memory" | "object" | "watch" => 0..0,
        "copy" | "georadius" | "georadiusbymember" | "getdel" | "getex" | "getset" | "sort"
        | "xack" | "xautoclaim" | "xclaim" => 0..1,
        "set" if permissions::set_has_get(command) => 0..1,
        "bitfield" if !command.iter().skip(2).any(writes) => 0..1,
        "pfmerge" => 0..usize::MAX,
        name if name == "bitop" || name.ends_with("store") && name != "restore" => 1..usize::MAX,
        _ if found.effect == Effect::Read => 0..usize::MAX,
        _ => 0..0,
    }
}
