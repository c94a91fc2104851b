//! What a token allows. The table of commands decides it, for a command alone, in a transaction and in a script.

use bytes::Bytes;
use sterna_core::evaluation::{Access, WriteAccess};

use super::{Command, Effect, Keys, Reads};
use crate::error::{Error, Result};
use crate::scripts::ScriptUse;

/// Checks everything but single keys. `command` begins with its name.
pub(crate) fn check(access: &Access, found: &Command, command: &[Bytes]) -> Result<()> {
    let name = found.name;
    // `SCRIPT FLUSH` removes the scripts of all tokens.
    let flushes_scripts =
        name == "script" && matches!(ScriptUse::of(command), Some(ScriptUse::Flush));
    let changes_setting = name == "sterna.notify" && command.len() > 1;
    let affects_all = flushes_scripts || changes_setting;

    let lacks_write = match access.writes {
        WriteAccess::All => false,
        WriteAccess::Data => affects_all || found.has_effect() && found.keys == Keys::Keyspace,
        WriteAccess::None => affects_all || found.has_effect(),
    };
    if lacks_write {
        return Err(Error::refused(format!(
            "NOPERM this token may not run '{name}': it needs the permission `write`"
        )));
    }
    let reads = || match found.reads {
        _ if access.writes == WriteAccess::Data && returns_number(name, command) => true,
        Reads::Never => false,
        Reads::Always => true,
        Reads::If(has_option) => has_option(command),
    };
    if access.is_write_only && reads() {
        return Err(Error::refused(format!(
            "NOPERM this token may not run '{name}': it needs the permission `read`"
        )));
    }
    let Some(prefix) = &access.prefix else {
        return Ok(());
    };
    if found.keys == Keys::Keyspace || affects_all {
        return Err(Error::refused(
            "NOPERM this token may only use keys with a prefix, and no commands on all keys or on all scripts",
        ));
    }
    let channel = command.get(1).filter(|_| found.effect == Effect::Publish);
    if channel.is_some_and(|channel| !channel.starts_with(prefix)) {
        return Err(Error::refused("NOPERM this token may not use this channel"));
    }
    Ok(())
}

/// Whether a write replies with a stored number or stored bits. The permission `write` allows that without `read`.
fn returns_number(name: &str, command: &[Bytes]) -> bool {
    match name {
        "incr" | "incrby" | "incrbyfloat" | "decr" | "decrby" | "hincrby" | "hincrbyfloat"
        | "zincrby" | "setbit" | "bitfield" => true,
        // The last two arguments are a score and a member.
        "zadd" => command
            .iter()
            .skip(2)
            .rev()
            .skip(2)
            .any(|it| it.eq_ignore_ascii_case(b"incr")),
        _ => false,
    }
}

/// Whether a `SET` replies with the old value. Its options follow the value.
pub(super) fn set_has_get(command: &[Bytes]) -> bool {
    let mut options = command.iter().skip(3);
    options.any(|option| option.eq_ignore_ascii_case(b"get"))
}

/// Whether a `BITFIELD` has the operation `GET`. No valid argument of an operation is that word.
pub(super) fn bitfield_has_get(command: &[Bytes]) -> bool {
    let mut words = command.iter().skip(2);
    words.any(|word| word.eq_ignore_ascii_case(b"get"))
}
