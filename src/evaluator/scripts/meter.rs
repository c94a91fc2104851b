//! Limits what one function that is written in Rust does for a script. Lua counts neither its time nor its memory, and a small value
//! can mean much work: a table may contain itself, or the same long string a million times.

use std::sync::Arc;

use mlua::Lua;

use super::error::{Guard, ScriptError};
use super::memory::MEMORY_BYTES_MAX;

/// After this many steps, the time is checked.
const STEPS_PER_CHECK: usize = 1024;
/// This many steps count as one instruction.
const STEPS_PER_INSTRUCTION: usize = 16;

/// Counts the work and memory of one function call. Its errors stop the script.
pub(super) struct Meter<'a> {
    lua: &'a Lua,
    steps: usize,
    bytes: usize,
}

impl<'a> Meter<'a> {
    pub(super) fn new(lua: &'a Lua) -> Self {
        Self {
            lua,
            steps: 0,
            bytes: 0,
        }
    }

    /// Counts small steps, such as examining one character.
    pub(super) fn work(&mut self, steps: usize) -> mlua::Result<()> {
        self.steps += steps;
        if self.steps < STEPS_PER_CHECK {
            return Ok(());
        }
        let instructions = std::mem::take(&mut self.steps) / STEPS_PER_INSTRUCTION;
        self.guard()?.count(instructions as u64)
    }

    /// Counts memory outside of Lua, before it is allocated.
    pub(super) fn take(&mut self, bytes: usize) -> mlua::Result<()> {
        self.bytes += bytes;
        if self.bytes > MEMORY_BYTES_MAX {
            return Err(self.guard()?.stop_for_memory());
        }
        self.work(1)
    }

    fn guard(&self) -> mlua::Result<Arc<Guard>> {
        let guard = self.lua.app_data_ref::<Arc<Guard>>();
        Ok(Arc::clone(&*guard.ok_or(ScriptError::Aborted)?))
    }
}
