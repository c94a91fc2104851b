//! Runs a script.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{BufMut as _, Bytes, BytesMut};
use mlua::{LuaString, Table, Value};
use sterna_core::evaluation::Reply;

use super::Script;
use super::call::Caller;
use super::conversion::to_reply;
use super::meter::Meter;
use super::sandbox::Sandbox;
use crate::db::{Db, Waiting};
use crate::error::{Error, Result};
use crate::version::{REDIS_VERSION, REDIS_VERSION_NUMBER};

/// How a script is called.
pub(crate) struct Call<'a> {
    pub(crate) keys: &'a [Bytes],
    pub(crate) arguments: &'a [Bytes],
    /// Set for `EVAL_RO` and `EVALSHA_RO`.
    pub(crate) is_read_only: bool,
}

/// Runs a script, and replies with what it returns.
pub(crate) fn run(db: &mut Db<'_>, script: &Script, call: &Call<'_>) -> Result<Reply> {
    if call.is_read_only && script.flags.is_some_and(|it| !it.no_writes) {
        return Err(Error::new(
            "ERR Can not execute a script with write flag using *_ro command.",
        ));
    }
    let sandbox = db.scripts.sandbox()?;
    let guard = &sandbox.guard;
    guard.begin(db.scripts.script_deadline());
    sandbox.random.seed(db.rng.i32(..));
    sandbox.json.reset();
    sandbox.lua.set_app_data(db.access.clone());
    let (protocol, database) = (db.protocol, db.database());
    let waiting = std::mem::replace(&mut db.waiting, Waiting::Never);
    let mut caller = Caller {
        effects_before: db.effects_bytes(),
        db,
        guard,
        is_read_only: call.is_read_only || script.flags.is_some_and(|it| it.no_writes),
        has_written: false,
        refusal: None,
    };
    let result = run_in(&sandbox, &mut caller, script, call).map(|reply| caller.result(reply));
    (db.protocol, db.waiting) = (protocol, waiting);
    db.select(database);
    sandbox.clean();
    if let Some(reason) = guard.take_reason() {
        return Err(reason);
    }
    result.map_err(|error| format!("ERR Error running script {}, {error}", script.name()))?
}

fn run_in(
    sandbox: &Arc<Sandbox>,
    caller: &mut Caller<'_, '_>,
    script: &Script,
    call: &Call<'_>,
) -> mlua::Result<Reply> {
    let (lua, guard) = (&sandbox.lua, &sandbox.guard);
    sandbox.redis.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    sandbox
        .redis
        .raw_set("REDIS_VERSION_NUM", REDIS_VERSION_NUMBER)?;

    // Interning strings with colliding hashes is slow.
    let mut meter = Meter::new(lua);
    let mut strings = |values: &[Bytes]| {
        let table = lua.create_table_with_capacity(values.len(), 0)?;
        for value in values {
            meter.work(1)?;
            table.raw_push(LuaString::wrap(value))?;
        }
        mlua::Result::Ok(table)
    };
    sandbox.globals.raw_set("KEYS", strings(call.keys)?)?;
    sandbox.globals.raw_set("ARGV", strings(call.arguments)?)?;
    let (is_ok, value): (bool, Value) = lua.scope(|scope| {
        let function = scope.create_function_mut(|lua, arguments| caller.call(lua, &arguments))?;
        sandbox.redis.raw_set("call", function)?;
        sandbox.run(&lua.registry_value(&script.function)?)
    })?;
    if is_ok {
        return to_reply(lua, &value, guard.protocol.load(Ordering::Relaxed));
    }
    match guard.caught(lua, value)? {
        Value::Table(error) => describe(&error, script),
        value => Err(mlua::Error::runtime(value.to_string()?)),
    }
}

/// The error that ended a script, with the place where it was raised.
fn describe(error: &Table, script: &Script) -> mlua::Result<Reply> {
    let mut text = BytesMut::new();
    let field = |name: &str| error.raw_get::<Option<LuaString>>(name);
    match field("err")? {
        Some(reason) => text.put_slice(&reason.as_bytes()),
        None => text.put_slice(b"ERR the script raised a table without the field 'err'"),
    }
    if let (Some(source), Some(line)) = (field("source")?, field("line")?) {
        text.put_slice(b" script: ");
        text.put_slice(&script.sha);
        text.put_slice(b", on ");
        text.put_slice(&source.as_bytes());
        text.put_slice(b":");
        text.put_slice(&line.as_bytes());
        text.put_slice(b".");
    }
    Ok(Reply::Error(text.freeze()))
}
