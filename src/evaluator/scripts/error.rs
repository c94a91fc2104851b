//! Errors on their way through Lua, and why a script is stopped.

use std::fmt;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use mlua::{Lua, Table, Value};
use sterna_core::Time;

use crate::Clock;
use crate::error::Error;

/// A script may execute this many instructions: for about a second on a slow machine.
const INSTRUCTIONS_MAX: u64 = 50_000_000;
/// After calls that may have read this many bytes, the time is checked.
const CALL_BYTES_PER_CHECK: usize = 32 << 20;

/// An error that a function written in Rust raises in a script.
#[derive(Clone, Debug)]
pub(super) enum ScriptError {
    /// A plain message.
    Text(String),
    /// The error of a command: a table with the field `err`.
    Reply(Bytes),
    /// A table with the field `err`, for a function that got wrong arguments.
    Refused(&'static str),
    /// The script is stopped. See [`Guard::stop`].
    Aborted,
}

impl fmt::Display for ScriptError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => out.write_str(text),
            Self::Reply(text) => out.write_str(&String::from_utf8_lossy(text)),
            Self::Refused(text) => out.write_str(text),
            Self::Aborted => out.write_str("the script was stopped"),
        }
    }
}

impl std::error::Error for ScriptError {}

impl From<ScriptError> for mlua::Error {
    fn from(raised: ScriptError) -> Self {
        Self::external(raised)
    }
}

/// An error that names the line from which the current function was called.
pub(super) fn failure(lua: &Lua, text: impl fmt::Display) -> mlua::Error {
    let place = lua.inspect_stack(1, |caller| {
        let line = caller.current_line()?;
        Some(format!("{}:{line}: ", caller.source().short_src?))
    });
    let place = place.flatten().unwrap_or_default();
    ScriptError::Text(format!("{place}{text}")).into()
}

/// The error for a wrong argument of the current function.
pub(super) fn bad_argument(lua: &Lua, number: usize, reason: impl fmt::Display) -> mlua::Error {
    let name = lua.inspect_stack(0, |function| Some(function.names().name?.into_owned()));
    let name = name.flatten().unwrap_or_else(|| "?".to_owned());
    failure(
        lua,
        format_args!("bad argument #{number} to '{name}' ({reason})"),
    )
}

/// What the functions of a Lua state share while a script runs.
#[derive(Debug)]
pub(super) struct Guard {
    /// How many instructions the script may still execute.
    instructions: AtomicU64,
    /// See [`Guard::count_call`].
    call_bytes: AtomicUsize,
    /// When the script must end, in microseconds of `clock`.
    deadline: AtomicU64,
    clock: Option<Clock>,
    /// The RESP version in which the script gets replies.
    pub(super) protocol: AtomicU8,
    /// Why the script must stop.
    stopped: Mutex<Option<Error>>,
}

impl Guard {
    pub(super) fn new(clock: Option<Clock>) -> Self {
        Self {
            clock,
            deadline: AtomicU64::new(0),
            instructions: AtomicU64::new(0),
            call_bytes: AtomicUsize::new(0),
            protocol: AtomicU8::new(2),
            stopped: Mutex::new(None),
        }
    }

    /// Resets the limits for a new script.
    pub(super) fn begin(&self, deadline: Time) {
        self.instructions.store(INSTRUCTIONS_MAX, Ordering::Relaxed);
        self.call_bytes.store(0, Ordering::Relaxed);
        self.deadline.store(deadline.0, Ordering::Relaxed);
        self.protocol.store(2, Ordering::Relaxed);
    }

    fn now(&self) -> u64 {
        self.clock.map_or(0, |clock| clock().0)
    }

    /// Stops the script. It cannot catch the error that this returns.
    pub(super) fn stop(&self, reason: Error) -> mlua::Error {
        let mut stopped = self.stopped.lock().unwrap_or_else(PoisonError::into_inner);
        stopped.get_or_insert(reason);
        ScriptError::Aborted.into()
    }

    /// Stops a script that takes too much memory.
    pub(super) fn stop_for_memory(&self) -> mlua::Error {
        let text = "ERR the script took more than 64 MiB of memory and was stopped: nothing that it changed was written";
        self.stop(Error::Aborted(Bytes::from_static(text.as_bytes())))
    }

    /// Why the script was stopped, if it was.
    pub(super) fn take_reason(&self) -> Option<Error> {
        let mut stopped = self.stopped.lock().unwrap_or_else(PoisonError::into_inner);
        stopped.take()
    }

    fn is_stopped(&self) -> bool {
        let stopped = self.stopped.lock().unwrap_or_else(PoisonError::into_inner);
        stopped.is_some()
    }

    /// Counts work of the script.
    pub(super) fn count(&self, instructions: u64) -> mlua::Result<()> {
        let left = self.instructions.load(Ordering::Relaxed);
        self.instructions
            .store(left.saturating_sub(instructions), Ordering::Relaxed);
        if left > instructions && self.now() < self.deadline.load(Ordering::Relaxed) {
            return Ok(());
        }
        let text =
            "ERR the script ran for too long and was stopped: nothing that it changed was written";
        Err(self.stop(Error::Aborted(Bytes::from_static(text.as_bytes()))))
    }

    /// Counts the call of a function, which may read all the memory of the Lua state. Fails only once, so that the functions that handle
    /// the error can be called.
    pub(super) fn count_call(&self, memory_bytes: usize) -> mlua::Result<()> {
        let bytes = self.call_bytes.load(Ordering::Relaxed) + memory_bytes;
        self.call_bytes
            .store(bytes % CALL_BYTES_PER_CHECK, Ordering::Relaxed);
        if bytes < CALL_BYTES_PER_CHECK || self.is_stopped() {
            return Ok(());
        }
        self.count(0)
    }

    /// What a script gets when it has caught an error. Fails if the script was stopped.
    pub(super) fn caught(&self, lua: &Lua, value: Value) -> mlua::Result<Value> {
        if self.is_stopped() {
            return Err(ScriptError::Aborted.into());
        }
        let is_out_of_memory = match &value {
            Value::String(text) => *text.as_bytes() == *b"not enough memory",
            Value::Error(error) => matches!(cause(error), mlua::Error::MemoryError(_)),
            _ => false,
        };
        if is_out_of_memory {
            return Err(self.stop_for_memory());
        }
        let Value::Error(error) = &value else {
            return Ok(value);
        };
        let error = cause(error);
        match error.downcast_ref::<ScriptError>() {
            Some(ScriptError::Reply(text)) => error_table(lua, text, true).map(Value::Table),
            Some(ScriptError::Refused(text)) => {
                error_table(lua, text.as_bytes(), false).map(Value::Table)
            }
            Some(ScriptError::Text(text)) => lua.create_string(text).map(Value::String),
            Some(ScriptError::Aborted) => Err(ScriptError::Aborted.into()),
            None => lua.create_string(error.to_string()).map(Value::String),
        }
    }
}

/// The error that a function returned, without what Lua has added.
fn cause(error: &mlua::Error) -> &mlua::Error {
    match error {
        mlua::Error::CallbackError { cause: inner, .. } => cause(inner),
        error => error,
    }
}

/// An error as `redis.pcall` returns it.
pub(super) fn error_table(lua: &Lua, text: &[u8], is_counted: bool) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("err", lua.create_string(text)?)?;
    if is_counted {
        table.raw_set("ignore_error_stats_update", true)?;
    }
    Ok(table)
}
