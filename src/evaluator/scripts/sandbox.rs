//! The Lua state in which scripts run.

use std::sync::Arc;

use mlua::debug::DebugEvent;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState};
use sterna_core::Time;

use super::error::Guard;
use super::memory::MEMORY_BYTES_MAX;
use super::meter::Meter;
use super::random::{self, Random};
use super::{bits, call, json, msgpack, packing, search, sort};
use crate::Clock;

/// Garbage is collected after a script that leaves more memory in use than this.
const MEMORY_BYTES_KEPT: usize = 24 << 20;
/// How often the instructions are counted. One of them may copy or compare megabytes.
const HOOK_INSTRUCTIONS: u32 = 100;

/// A Lua state with the libraries and limits for scripts.
#[derive(Debug)]
pub(super) struct Sandbox {
    pub(super) lua: Lua,
    pub(super) guard: Arc<Guard>,
    pub(super) random: Arc<Random>,
    pub(super) json: Arc<json::Shared>,
    /// The variables that all scripts see.
    pub(super) globals: Table,
    /// The library `redis`.
    pub(super) redis: Table,
    /// See `sandbox.lua`.
    compile: Function,
    run: Function,
}

impl Sandbox {
    pub(super) fn new(clock: Option<Clock>) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let guard = Arc::new(Guard::new(clock));
        lua.set_app_data(Arc::clone(&guard));
        let redis = call::library(&lua, &guard)?;
        let rust = lua.create_table()?;
        rust.set("redis", &redis)?;
        let json = Arc::new(json::Shared::default());
        rust.set("bit", bits::library(&lua)?)?;
        rust.set("cjson", json::library(&lua, &json)?)?;
        rust.set("cmsgpack", msgpack::library(&lua)?)?;
        rust.set("search", search::library(&lua)?)?;
        rust.set("struct", packing::library(&lua)?)?;
        let random = Arc::new(Random::default());
        random::register(&lua, &rust, &random)?;
        rust.set("caught", {
            let guard = Arc::clone(&guard);
            lua.create_function(move |lua, value: Value| guard.caught(lua, value))?
        })?;
        rust.set("count", {
            let guard = Arc::clone(&guard);
            lua.create_function(move |_, instructions| guard.count(instructions))?
        })?;
        let seconds = move |_: &Lua, ()| {
            Ok(clock.map_or(0.0, |now| now().since(Time::default()).as_secs_f64()))
        };
        rust.set("clock", lua.create_function(seconds)?)?;
        let take = |lua: &Lua, bytes| Meter::new(lua).take(bytes);
        rust.set("take", lua.create_function(take)?)?;
        let sort = |lua: &Lua, table: Table| sort::sort(lua, &table);
        rust.set("sort", lua.create_function(sort)?)?;
        rust.set(
            "position",
            lua.create_function(|lua, ()| Ok(position(lua)))?,
        )?;
        let setup = lua.load(include_str!("sandbox.lua")).set_name("=(sandbox)");
        let (visible, globals, compile, run) = setup.call(rust)?;
        lua.set_globals(visible)?;
        let triggers = HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS);
        lua.set_global_hook(triggers.on_calls(), {
            let guard = Arc::clone(&guard);
            move |lua, debug| {
                match debug.event() {
                    DebugEvent::Count => guard.count(HOOK_INSTRUCTIONS.into())?,
                    // Call events also fire when C calls a function, and when Rust creates a value under the memory limit.
                    _ => guard.count_call(lua.used_memory())?,
                }
                Ok(VmState::Continue)
            }
        })?;
        Ok(Self {
            lua,
            guard,
            random,
            json,
            globals,
            redis,
            compile,
            run,
        })
    }

    /// Compiles a script. Returns its function, or the error in its text.
    pub(super) fn compile(&self, code: &[u8]) -> mlua::Result<Result<Function, String>> {
        let arguments = (LuaString::wrap(code), "@user_script");
        let (function, reason): (Option<Function>, Option<LuaString>) =
            self.compile.call(arguments)?;
        Ok(function.ok_or_else(|| {
            reason
                .map(|text| text.to_string_lossy())
                .unwrap_or_default()
        }))
    }

    /// Runs a script. Returns whether it succeeded, and its result or error.
    pub(super) fn run(&self, script: &Function) -> mlua::Result<(bool, Value)> {
        self.lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        let result = self.run.call(script);
        self.lua.set_memory_limit(0)?;
        result
    }

    /// Collects garbage after a script that used much memory.
    pub(super) fn clean(&self) {
        if self.lua.used_memory() > MEMORY_BYTES_KEPT {
            // The script may have filled these tables.
            for name in ["KEYS", "ARGV"] {
                _ = self.globals.raw_set(name, false);
            }
            self.lua.expire_registry_values();
            // Fails only if the deadline passes just now. Then the next script cleans up.
            _ = self.lua.gc_collect();
        }
    }
}

/// Where an error was raised: the source and the line. Called by the function that handles the error.
fn position(lua: &Lua) -> (Option<String>, Option<i64>) {
    let mut may_skip_builtin = true;
    for level in 2.. {
        let found = lua.inspect_stack(level, |function| {
            let source = function.source();
            let name = source.source.unwrap_or_default();
            let is_skipped = name == "=(sandbox)" || source.what == "C" && may_skip_builtin;
            may_skip_builtin &= source.what != "C";
            let line = function
                .current_line()
                .and_then(|line| i64::try_from(line).ok());
            (!is_skipped).then(|| (Some(name.into_owned()), Some(line.unwrap_or(-1))))
        });
        match found {
            Some(Some(place)) => return place,
            Some(None) => {}
            None => break,
        }
    }
    (None, None)
}
