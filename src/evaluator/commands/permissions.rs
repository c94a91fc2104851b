//! What a token allows. The table of commands decides it, for a command alone, in a transaction and in a script.

use bytes::Bytes;
use sterna_core::evaluation::{Access, WriteAccess};

use super::{Command, Effect, Keys, Reads};
use crate::error::{Error, Result};
use crate::number::parse_integer;
use crate::scripts::ScriptUse;

/// Checks everything but single keys. `command` begins with its name.
pub(crate) fn check(access: &Access, found: &Command, command: &[Bytes]) -> Result<()> {
    let name = if flushes_scripts(found, command) {
        "script flush"
    } else {
        found.name
    };
    check_as(name, access, found, command).map_err(Error::Refused)
}

/// The error for a command that needs a permission which its token lacks.
pub fn lacks_permission(command: &str, permission: &str) -> Bytes {
    format!("NOPERM this token may not run '{command}': it needs the permission `{permission}`")
        .into()
}

/// Like [`check`], but a refusal calls the command `name`.
pub(super) fn check_as(
    name: &str,
    access: &Access,
    found: &Command,
    command: &[Bytes],
) -> std::result::Result<(), Bytes> {
    let changes_setting = found.name == "sterna.notify" && command.len() > 1;
    let affects_all = flushes_scripts(found, command) || changes_setting;

    let lacks_write = match access.writes {
        WriteAccess::All => false,
        WriteAccess::Data => affects_all || found.has_effect() && found.keys == Keys::Keyspace,
        WriteAccess::None => affects_all || found.has_effect(),
    };
    if lacks_write {
        return Err(lacks_permission(name, "write"));
    }
    let reads = || match found.reads {
        Reads::Never => false,
        Reads::Always => true,
        Reads::If(has_option) => has_option(command),
    };
    if access.is_write_only && reads() {
        return Err(lacks_permission(name, "read"));
    }
    let Some(prefix) = &access.prefix else {
        return Ok(());
    };
    if found.keys == Keys::Keyspace || affects_all {
        return Err(format!(
            "NOPERM this token may not run '{name}': it may only use keys with a prefix, and the command concerns the whole keyspace"
        ).into());
    }
    let channel = command.get(1).filter(|_| found.effect == Effect::Publish);
    if channel.is_some_and(|channel| !channel.starts_with(prefix)) {
        return Err("NOPERM this token may not use this channel".into());
    }
    Ok(())
}

/// `SCRIPT FLUSH` removes the scripts of all tokens.
fn flushes_scripts(found: &Command, command: &[Bytes]) -> bool {
    found.name == "script" && matches!(ScriptUse::of(command), Some(ScriptUse::Flush))
}

/// Whether a `ZADD` replies with the new score. Its last two arguments are a score and a member, and so no options.
pub(super) fn zadd_has_incr(command: &[Bytes]) -> bool {
    let mut options = command.iter().skip(2).rev().skip(2);
    options.any(|option| option.eq_ignore_ascii_case(b"incr"))
}

/// Whether a `SET` replies with the old value. Its options follow the value.
pub(super) fn set_has_get(command: &[Bytes]) -> bool {
    let mut options = command.iter().skip(3);
    options.any(|option| option.eq_ignore_ascii_case(b"get"))
}

/// Whether a `PFMERGE` names a key beside its target.
pub(super) fn pfmerge_has_source(command: &[Bytes]) -> bool {
    command.len() > 2
}

/// Whether an `EVAL` or one of its variants declares keys.
pub(super) fn script_has_keys(command: &[Bytes]) -> bool {
    let count = command.get(2).and_then(|count| parse_integer(count));
    count.is_some_and(|count| count > 0)
}
