//! The Lua state in which scripts run.

use std::sync::Arc;

use mlua::{Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Value, VmState};

use super::error::Guard;
use super::memory::MEMORY_BYTES_MAX;
use super::random::{self, Random};
use super::{bits, call, json, msgpack, packing, search};
use crate::Clock;

/// When more is left after a script, it is cleaned up.
const MEMORY_BYTES_KEPT: usize = 24 << 20;
/// How often the instructions are counted.
const HOOK_INSTRUCTIONS: u32 = 1_000;

/// See the module.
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
            lua.create_function(move |_, ()| guard.count(HOOK_INSTRUCTIONS.into()))?
        })?;
        rust.set(
            "position",
            lua.create_function(|lua, ()| Ok(position(lua)))?,
        )?;
        let setup = lua.load(include_str!("sandbox.lua")).set_name("=(sandbox)");
        let (visible, globals, run): (Table, Table, Function) = setup.call(rust)?;
        lua.set_globals(visible)?;
        let triggers = HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS);
        lua.set_global_hook(triggers, {
            let guard = Arc::clone(&guard);
            move |_, _| {
                guard.count(HOOK_INSTRUCTIONS.into())?;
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
            run,
        })
    }

    /// Runs a script. Returns whether it succeeded, and its result or error.
    pub(super) fn run(&self, script: &Function) -> mlua::Result<(bool, Value)> {
        self.lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        let result = self.run.call(script);
        self.lua.set_memory_limit(0)?;
        result
    }

    /// Frees memory after a script that took much.
    pub(super) fn clean(&self) {
        if self.lua.used_memory() > MEMORY_BYTES_KEPT {
            self.lua.expire_registry_values();
            // It fails only if a destructor does, and scripts have none.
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
