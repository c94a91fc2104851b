//! The library `redis`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mlua::{IntoLua as _, Lua, LuaString, MultiValue, Table, Value};
use sterna_core::evaluation::{Access, Reply};

use super::conversion::{LuaReply, argument};
use super::error::{Guard, ScriptError, error_table};
use super::inputs::{Inputs, string_bytes};
use super::memory::without_limit;
use super::meter::Meter;
use super::{info, sha1};
use crate::commands::{self, permissions};
use crate::db::Db;
use crate::error::Error;

/// A command counts as this many instructions.
const CALL_INSTRUCTIONS: u64 = 200;

/// What the functions of one run share.
pub(super) struct Caller<'a, 'db> {
    pub(super) db: &'a mut Db<'db>,
    pub(super) guard: &'a Guard,
    pub(super) is_read_only: bool,
    /// The bytes that the round has changed before the script.
    pub(super) effects_before: usize,
    /// Whether the script has run a command that writes or publishes.
    pub(super) has_written: bool,
    /// The error of the last command that was refused.
    pub(super) refusal: Option<Bytes>,
}

impl Caller<'_, '_> {
    /// The result of a script that has ended with this reply. If that is the error of a refused command, the script has no effect.
    pub(super) fn result(&self, reply: Reply) -> Result<Reply, Error> {
        match (reply, &self.refusal) {
            (Reply::Error(text), Some(refusal)) if text.starts_with(refusal) => {
                Err(if self.has_written {
                    Error::Aborted(text)
                } else {
                    Error::Refused(text)
                })
            }
            (reply, _) => Ok(reply),
        }
    }

    /// `redis.call`.
    pub(super) fn call(&mut self, lua: &Lua, arguments: &MultiValue) -> mlua::Result<Value> {
        let command = read_command(lua, arguments)?;
        self.db.protocol = self.guard.protocol.load(Ordering::Relaxed);
        if let Some(sections) = info::sections(&command) {
            let reply = info::reply(self.db, sections).map_err(|error| self.guard.stop(error))?;
            return self.end_call(lua, &reply);
        }
        if (command.first()).is_some_and(|name| name.eq_ignore_ascii_case(b"pubsub")) {
            return Err(command_error(
                "ERR scripts run apart from the subscriptions, and cannot call PUBSUB: send it outside of the script",
            ));
        }
        let found = command.first().and_then(|name| commands::find(name));
        let found = found.and_then(|found| Some((found, commands::form(found, &command)?)));
        let Some((found, (_, arity))) = found else {
            return Err(command_error(
                "ERR Unknown Redis command called from script",
            ));
        };
        if !commands::accepts(arity, &command) {
            return Err(command_error(
                "ERR Wrong number of args calling Redis command from script",
            ));
        }
        if !found.in_scripts {
            return Err(command_error(
                "ERR This Redis command is not allowed from script",
            ));
        }
        let is_write = found.has_effect();
        if self.is_read_only && is_write {
            return Err(command_error(
                "ERR Write commands are not allowed from read-only scripts.",
            ));
        }
        let result = commands::call(self.db, &command);
        self.db.note_checked(found.keys.of(&command));
        let reply = match result {
            Ok(reply) => reply,
            Err(Error::Reply(text)) => return Err(ScriptError::Reply(text).into()),
            Err(Error::Refused(text)) => {
                self.refusal = Some(text.clone());
                return Err(ScriptError::Reply(text).into());
            }
            Err(Error::Wait(..) | Error::Again) => {
                let text = format!(
                    "ERR '{}' has too much to do for a script: nothing was written; call it without one",
                    found.name
                );
                return Err(self.guard.stop(Error::Aborted(text.into())));
            }
            Err(error @ (Error::Aborted(_) | Error::Deferred(_) | Error::Store(_))) => {
                return Err(self.guard.stop(error));
            }
        };
        self.has_written |= is_write;
        let effects = self.db.effects_bytes().saturating_sub(self.effects_before);
        (self.db.check_effects(effects)).map_err(|error| self.guard.stop(error))?;
        self.end_call(lua, &reply)
    }

    /// Counts a call, and converts its reply.
    fn end_call(&self, lua: &Lua, reply: &Reply) -> mlua::Result<Value> {
        self.guard.count(CALL_INSTRUCTIONS)?;
        without_limit(lua, reply.size(), || {
            LuaReply(reply, self.db.protocol).into_lua(lua)
        })
    }
}

fn read_command(lua: &Lua, arguments: &MultiValue) -> mlua::Result<Vec<Bytes>> {
    if arguments.is_empty() {
        return Err(usage_error(
            "ERR Please specify at least one argument for this redis lib call",
        ));
    }
    Meter::new(lua).take(arguments.iter().map(string_bytes).sum())?;
    let command: Option<Vec<Bytes>> = arguments.iter().map(argument).collect();
    command.ok_or_else(|| {
        usage_error("ERR Lua redis lib command arguments must be strings or integers")
    })
}

/// The error for a command that a script cannot call.
fn command_error(text: &'static str) -> mlua::Error {
    ScriptError::Reply(Bytes::from_static(text.as_bytes())).into()
}

/// Makes the library, without `call` and `pcall`.
pub(super) fn library(lua: &Lua, guard: &Arc<Guard>) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    let levels = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"];
    for (level, name) in levels.into_iter().enumerate() {
        redis.set(name, level)?;
    }
    let parts = [
        ("NONE", 0),
        ("AOF", 1),
        ("SLAVE", 2),
        ("REPLICA", 2),
        ("ALL", 3),
    ];
    for (name, value) in parts {
        redis.set(format!("REPL_{name}"), value)?;
    }
    redis.set("sha1hex", lua.create_function(sha1hex)?)?;
    redis.set("log", lua.create_function(log)?)?;
    redis.set("error_reply", lua.create_function(error_reply)?)?;
    redis.set("status_reply", lua.create_function(status_reply)?)?;
    redis.set("set_repl", lua.create_function(set_repl)?)?;
    redis.set("acl_check_cmd", lua.create_function(acl_check_cmd)?)?;
    redis.set("breakpoint", lua.create_function(|_, ()| Ok(false))?)?;
    redis.set("debug", lua.create_function(|_, ()| Ok(()))?)?;
    redis.set("replicate_commands", lua.create_function(|_, ()| Ok(true))?)?;
    let guard = Arc::clone(guard);
    let setresp = move |lua: &Lua, values: MultiValue| {
        let inputs = Inputs::new(lua, values);
        if inputs.len() != 1 {
            return Err(usage_error("ERR redis.setresp() requires one argument."));
        }
        match inputs.integer(1) {
            Ok(2) => guard.protocol.store(2, Ordering::Relaxed),
            Ok(3) => guard.protocol.store(3, Ordering::Relaxed),
            _ => return Err(usage_error("ERR RESP version must be 2 or 3.")),
        }
        Ok(())
    };
    redis.set("setresp", lua.create_function(setresp)?)?;
    Ok(redis)
}

/// The error for a library function that got wrong arguments.
fn usage_error(text: &'static str) -> mlua::Error {
    ScriptError::Refused(text).into()
}

fn sha1hex(lua: &Lua, values: MultiValue) -> mlua::Result<LuaString> {
    let inputs = Inputs::new(lua, values);
    if inputs.len() != 1 {
        return Err(usage_error("ERR wrong number of arguments"));
    }
    lua.create_string(sha1(&inputs.string(1).unwrap_or_default()))
}

/// Checks its arguments, and writes nothing.
fn log(lua: &Lua, values: MultiValue) -> mlua::Result<()> {
    let inputs = Inputs::new(lua, values);
    if inputs.len() < 2 {
        return Err(usage_error(
            "ERR redis.log() requires two arguments or more.",
        ));
    }
    match inputs.integer(1) {
        Ok(0..=3) => Ok(()),
        Ok(_) => Err(usage_error("ERR Invalid debug level.")),
        Err(_) => Err(usage_error(
            "ERR First argument must be a number (log level).",
        )),
    }
}

/// The only argument, if it is a string.
fn only_string(mut values: MultiValue) -> Option<LuaString> {
    match (values.pop_front(), values.pop_front()) {
        (Some(Value::String(text)), None) => Some(text),
        _ => None,
    }
}

fn error_reply(lua: &Lua, values: MultiValue) -> mlua::Result<Table> {
    let Some(text) = only_string(values) else {
        return error_table(lua, b"ERR wrong number or type of arguments", false);
    };
    let text = text.as_bytes();
    let text = text.strip_prefix(b"-").unwrap_or(&text);
    if text.contains(&b' ') {
        return error_table(lua, text, false);
    }
    error_table(lua, &[b"ERR ", text].concat(), false)
}

fn status_reply(lua: &Lua, values: MultiValue) -> mlua::Result<Table> {
    let Some(text) = only_string(values) else {
        return error_table(lua, b"ERR wrong number or type of arguments", false);
    };
    let table = lua.create_table()?;
    table.raw_set("ok", text)?;
    Ok(table)
}

/// Only validates the argument, because all writes are replicated.
fn set_repl(lua: &Lua, values: MultiValue) -> mlua::Result<()> {
    let inputs = Inputs::new(lua, values);
    if inputs.len() != 1 {
        return Err(usage_error("ERR redis.set_repl() requires two arguments."));
    }
    match inputs.integer(1) {
        Ok(0..=3) => Ok(()),
        _ => Err(usage_error(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

/// Whether the client's token allows a command and its keys.
fn acl_check_cmd(lua: &Lua, values: MultiValue) -> mlua::Result<bool> {
    let command = read_command(lua, &Inputs::new(lua, values).values)?;
    if info::sections(&command).is_some() {
        return Ok(true);
    }
    let Some(found) = command.first().and_then(|name| commands::find(name)) else {
        return Err(usage_error(
            "ERR Invalid command passed to redis.acl_check_cmd()",
        ));
    };
    let access = lua.app_data_ref::<Access>().ok_or(ScriptError::Aborted)?;
    let prefix = access.prefix.as_deref().unwrap_or_default();
    let allows_keys = found.keys.of(&command).all(|key| key.starts_with(prefix));
    Ok(allows_keys && permissions::check(&access, found, &command).is_ok())
}
