//! The memory limit of scripts, and how to suspend it briefly.

use mlua::Lua;

/// The Lua state may take this much memory, in bytes, and so may each function that it calls.
pub(super) const MEMORY_BYTES_MAX: usize = 64 << 20;
/// The largest input for which [`without_limit`] suspends the limit.
const UNLIMITED_BYTES_MAX: usize = 1 << 18;

/// Runs `work` without the memory limit, which slows each call into Lua. Only for small inputs: tables may be a hundred times larger.
pub(super) fn without_limit<R>(
    lua: &Lua,
    bytes: usize,
    work: impl FnOnce() -> mlua::Result<R>,
) -> mlua::Result<R> {
    if bytes > UNLIMITED_BYTES_MAX {
        return work();
    }
    let limit = lua.set_memory_limit(0)?;
    let result = work();
    lua.set_memory_limit(limit)?;
    // A loop that allocates nothing else would never meet the limit.
    if limit > 0 && lua.used_memory() > limit {
        return Err(mlua::Error::MemoryError("not enough memory".to_owned()));
    }
    result
}
