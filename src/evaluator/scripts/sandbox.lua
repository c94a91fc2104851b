-- Makes the globals of scripts. Runs once for each Lua state.
-- `rust` has the functions that are written in Rust. Those that raise errors of their own are called by scripts directly, because an
-- error names the line of the caller.

local rust = ...
local error, getmetatable, next, rawget, rawset, setmetatable, tostring, type =
  error, getmetatable, next, rawget, rawset, setmetatable, tostring, type
local pcall, xpcall, loadstring, resume = pcall, xpcall, loadstring, coroutine.resume
local collectgarbage, concat, byte = collectgarbage, table.concat, string.byte
local caught, position = rust.caught, rust.position

local READONLY = 'Attempt to modify a readonly table'

local globals = { _VERSION = _VERSION }
for _, name in ipairs {
  'assert', 'error', 'gcinfo', 'getmetatable', 'ipairs', 'next', 'pairs', 'rawequal', 'select', 'setmetatable', 'tonumber', 'tostring',
  'type',
} do
  globals[name] = _G[name]
end

-- Scripts see an empty table in place of each protected one, which has the original behind it.
local originals = {}
local function protect(original)
  local guard = {}
  originals[guard] = original
  return setmetatable(guard, {
    __index = original,
    __newindex = function() error(READONLY, 2) end,
    __metatable = false,
  })
end

-- Errors that Rust has raised become what scripts expect, and scripts cannot catch that they are stopped.

local function results(is_ok, ...)
  if is_ok then
    return true, ...
  end
  local reason = caught((...))
  if type(reason) == 'table' and (type(reason.err) == 'string' or type(reason.err) == 'number') then
    reason = reason.err
  end
  return false, reason
end

function globals.pcall(...)
  return results(pcall(...))
end

local function plain_results(is_ok, ...)
  if is_ok then
    return true, ...
  end
  return false, caught((...))
end

function globals.xpcall(action, handler)
  return plain_results(xpcall(action, function(reason) return handler(caught(reason)) end))
end

function rust.redis.pcall(...)
  local _, reply = plain_results(pcall(rust.redis.call, ...))
  return reply
end

-- Other functions that could get around the protection.

function globals.rawget(values, key)
  return rawget(originals[values] or values, key)
end

function globals.rawset(values, key, value)
  if originals[values] then
    error(READONLY, 0)
  end
  return rawset(values, key, value)
end

function globals.loadstring(text, name)
  if type(text) == 'string' and byte(text) == 27 then
    return nil, 'compiled code cannot be loaded'
  end
  return loadstring(text, name)
end

function globals.load(reader, name)
  local pieces = {}
  repeat
    local piece = reader()
    pieces[#pieces + 1] = piece
  until not piece or piece == ''
  return globals.loadstring(concat(pieces), name or '=(load)')
end

function globals.collectgarbage(what)
  return what == 'count' and collectgarbage('count') or 0
end

-- The `unpack` of Lua 5.1 does not check its range, and the process would crash.

local tonumber, unpack = tonumber, unpack
-- As in Lua's `luaconf.h`.
local RESULTS_MAX = 8000

function globals.unpack(values, first, last)
  if type(values) ~= 'table' then
    error("bad argument #1 to 'unpack' (table expected, got " .. type(values) .. ')', 2)
  end
  local from, to = tonumber(first or 1), tonumber(last or #values)
  if from and to and from >= to + 1 then
    return
  elseif from and to and not (to - from + 1 < RESULTS_MAX and from >= -2 ^ 31 and to < 2 ^ 31) then
    error('too many results to unpack', 2)
  elseif first == nil and last == nil then
    -- Arguments count towards the limit.
    return unpack(values)
  end
  return unpack(values, first, last)
end

-- Searches that can be stopped.

local next_match = rust.search.next_match

function string.gmatch(text, pattern)
  local at = 0
  local function advance(after, ...)
    at = after or at
    return ...
  end
  return function() return advance(next_match(text, pattern, at)) end
end
string.find, string.gfind, string.gsub, string.match = rust.search.find, string.gmatch, rust.search.gsub, rust.search.match

-- Each coroutine counts its instructions from zero, so short ones would never reach the hook.

local create, wrap, count = coroutine.create, coroutine.wrap, rust.count

function coroutine.create(body)
  count()
  return create(body)
end

function coroutine.wrap(body)
  count()
  return wrap(body)
end

local libraries = {
  bit = rust.bit, cjson = rust.cjson, cmsgpack = rust.cmsgpack, coroutine = coroutine, math = math, redis = rust.redis, string = string,
  struct = rust.struct, table = table,
}
coroutine.resume = function(...) return plain_results(resume(...)) end
math.random, math.randomseed = rust.random, rust.randomseed
for name, library in next, libraries do
  globals[name] = protect(library)
end
getmetatable('').__metatable = protect { __index = globals.string }

setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
globals._G = protect(globals)

local function on_error(reason)
  reason = caught(reason)
  if type(reason) ~= 'table' then
    reason = { err = 'ERR ' .. tostring(reason) }
  end
  reason.source, reason.line = position()
  return reason
end

-- Runs a script. Returns whether it succeeded, and its result or error.
local function run(script)
  local is_ok, result = xpcall(script, on_error)
  -- `table.insert` does not respect the protection.
  for guard in next, originals do
    while next(guard) ~= nil do
      rawset(guard, next(guard), nil)
    end
  end
  return is_ok, result
end

return globals._G, globals, run
