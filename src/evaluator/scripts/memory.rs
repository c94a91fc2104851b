//! The limit of memory, and how to do without it for a moment.

use mlua::Lua;

/// The Lua state may take this much memory, in bytes, and so may each function that it calls.
pub(super) const MEMORY_BYTES_MAX: usize = 64 << 20;
/// See [`without_limit`].
const UNLIMITED_BYTES_MAX: usize = 1 << 18;

/// Works without the limit of memory, which costs time at each step. Only for few bytes: tables may take a hundred times as much.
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
