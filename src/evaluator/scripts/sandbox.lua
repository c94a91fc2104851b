-- Makes the globals of scripts. Runs once for each Lua state.
-- `rust` has the functions that are written in Rust. Those that raise errors of their own are called by scripts directly, because an
-- error names the line of the caller.
--
-- Redis and Valkey correct their copies of Lua 5.1.5. We link an unchanged one, so this stands for each of their corrections:
--
--   CVE-2014-5461    stack of vararg functions   the package `lua-src` has it
--   CVE-2015-4335    compiled code               `compile` refuses it
--   CVE-2015-8080, CVE-2018-11219, CVE-2020-14147  `struct`, CVE-2018-11218 `cmsgpack`, CVE-2022-24834 `cjson` and `cmsgpack`,
--   CVE-2021-32626   deep replies, CVE-2024-31449 `bit.tohex`: all of these are written in Rust here
--   CVE-2022-24735, CVE-2022-24736  read-only tables: `protect`, and the wrappers of `rawset` and `table.insert`
--   CVE-2024-46981   destructors                 scripts have no `newproxy`, and `collectgarbage` only counts
--   CVE-2025-46817   `unpack` in `lbaselib.c`    the wrapper of `unpack`
--                    index -2^31 in `ltable.c`   the wrappers of `unpack` and `table.insert` refuse it. `t[-2^31]` cannot be wrapped:
--                                                a test checks that the compiler has made harmless code of it
--   CVE-2025-46818   environments, metatables    scripts have no `getfenv` and `setfenv`, and the metatable of strings is protected
--   CVE-2025-46819   `[==[` of 2 GiB in `llex.c` no text is that long: see `memory.rs`
--   CVE-2025-49844   name of a chunk is freed    `compile` keeps the name on the stack, and never calls a reader of the script
--   no number        hash of long strings        strings that collide are only slow, and calls look at the clock: see `sandbox.rs`

local rust = ...
local error, getmetatable, next, rawget, rawset, setmetatable, tostring, type =
  error, getmetatable, next, rawget, rawset, setmetatable, tostring, type
local pcall, xpcall, load, resume, select, tonumber = pcall, xpcall, load, coroutine.resume, select, tonumber
local collectgarbage, concat, byte, sub, modf = collectgarbage, table.concat, string.byte, string.sub, math.modf
local caught, count, find, position, take = rust.caught, rust.count, rust.search.find, rust.position, rust.take

local READONLY = 'Attempt to modify a readonly table'

local globals = { _VERSION = _VERSION }
for _, name in ipairs {
  'assert', 'error', 'gcinfo', 'getmetatable', 'ipairs', 'next', 'pairs', 'rawequal', 'select', 'setmetatable', 'tonumber', 'tostring',
  'type',
} do
  globals[name] = _G[name]
end

-- Scripts see an empty proxy in place of each protected table.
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

-- A message handler must not raise that the script is stopped: Lua would call it again for that error, until its stack is full.
function globals.xpcall(action, handler)
  return plain_results(xpcall(action, function(raised)
    local is_running, reason = pcall(caught, raised)
    if not is_running then
      return reason
    end
    return handler(reason)
  end))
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

-- Some texts take quadratic time to compile. So the compiler gets pieces, and can be stopped between them.
local PIECE_BYTES = 4096

local function compile(text, name)
  if byte(text) == 27 then
    return nil, 'compiled code cannot be loaded'
  end
  -- C would copy the name up to a zero byte into a new string, which nothing would protect from the garbage collector.
  name = sub(name, 1, (find(name, '\0', 1, true) or 0) - 1)
  local at = 0
  local chunk, reason = load(function()
    if at > 0 and at < #text then
      count(0)
    end
    at = at + PIECE_BYTES
    return sub(text, at - PIECE_BYTES + 1, at)
  end, name)
  if chunk then
    return chunk
  end
  return nil, caught(reason)
end

function globals.loadstring(text, name)
  if type(text) ~= 'string' and type(text) ~= 'number' then
    error("bad argument #1 to 'loadstring' (string expected, got " .. type(text) .. ')', 2)
  end
  return compile(tostring(text), name or text)
end

function globals.load(reader, name)
  local pieces = {}
  repeat
    local piece = reader()
    pieces[#pieces + 1] = piece
  until not piece or piece == ''
  return compile(concat(pieces), name or '=(load)')
end

function globals.collectgarbage(what)
  return what == 'count' and collectgarbage('count') or 0
end

-- Wrappers for C functions that trust their numeric arguments, or whose run time the memory limit does not bound. The functions get the
-- checked numbers, not the original arguments. Non-numbers are passed on, so that the functions report the error.

local unpack, rep, insert, remove, sort = unpack, string.rep, table.insert, table.remove, table.sort
-- As in Lua's `luaconf.h`.
local RESULTS_MAX = 8000
-- More items do not fit into the memory. But a table with gaps may have any length.
local ITEMS_MAX = 2 ^ 22

-- Truncates a number as C does. `nil` if the value is not a number.
local function integer(value)
  local number = tonumber(value)
  return number and number % 1 ~= 0 and modf(number) or number
end

-- Whether the number and both its neighbours fit into a C `int`.
local function is_small(number)
  return number > -2 ^ 31 and number < 2 ^ 31 - 1
end

function globals.unpack(values, first, last)
  if type(values) ~= 'table' then
    error("bad argument #1 to 'unpack' (table expected, got " .. type(values) .. ')', 2)
  elseif first == nil and last == nil and #values < RESULTS_MAX then
    -- Arguments count towards the limit.
    return unpack(values)
  end
  local from, to = integer(first == nil and 1 or first), integer(last == nil and #values or last)
  if not (from and to) then
    return unpack(values, first, last)
  elseif from > to and from < 2 ^ 31 then
    return
  elseif not (is_small(from) and is_small(to) and to - from + 1 < RESULTS_MAX) then
    error('too many results to unpack', 2)
  end
  return unpack(values, from, to)
end

function string.rep(text, times)
  local number = integer(times)
  if number and not is_small(number) then
    error("bad argument #2 to 'rep' (number out of range)", 2)
  end
  return rep(text, text == '' and number and 0 or number or times)
end

-- Checks the cost of shifting the items from a position to the end of a table.
local function check_move(name, values, at)
  local moved = #values - at
  if not is_small(at) or moved > ITEMS_MAX then
    error("bad argument #2 to '" .. name .. "' (position out of bounds)", 3)
  elseif moved > 1000 then
    count(0)
  end
end

function table.insert(values, ...)
  if originals[values] then
    error(READONLY, 0)
  end
  local at, value = ...
  at = select('#', ...) == 2 and type(values) == 'table' and integer(at)
  if not at then
    return insert(values, ...)
  end
  check_move('insert', values, at)
  return insert(values, at, value)
end

function table.remove(values, place)
  local at = place and type(values) == 'table' and integer(place)
  if not at then
    return remove(values, place)
  elseif at >= 1 and at <= #values then
    check_move('remove', values, at)
    return remove(values, at)
  end
end

local function is_less(left, right)
  return left < right
end

function table.sort(values, is_before)
  if type(values) == 'table' and #values > ITEMS_MAX then
    error("bad argument #1 to 'sort' (array too big)", 2)
  elseif type(values) == 'table' and is_before == nil and rust.sort(values) then
    return
  end
  return sort(values, is_before == nil and is_less or is_before)
end

-- These read each of their arguments, which may be the same long string thousands of times.

local function measure(...)
  local _, _, _, _, _, _, _, _, ninth = ...
  if ninth ~= nil then
    local bytes, all = 0, { ... }
    for _, value in next, all do
      bytes = bytes + (type(value) == 'string' and #value or 0)
    end
    take(bytes)
  end
end

local char, format, max, min = string.char, string.format, math.max, math.min
function string.char(...) measure(...) return char(...) end
function string.format(...) measure(...) return format(...) end
function math.max(...) measure(...) return max(...) end
function math.min(...) measure(...) return min(...) end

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

local create, wrap = coroutine.create, coroutine.wrap
local COROUTINE_INSTRUCTIONS = 1000

function coroutine.create(body)
  count(COROUTINE_INSTRUCTIONS)
  return create(body)
end

function coroutine.wrap(body)
  count(COROUTINE_INSTRUCTIONS)
  return wrap(body)
end

local libraries = {
  bit = rust.bit, cjson = rust.cjson, cmsgpack = rust.cmsgpack, coroutine = coroutine, math = math, redis = rust.redis, string = string,
  os = { clock = rust.clock }, struct = rust.struct, table = table,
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

local function on_error(raised)
  local is_running, reason = pcall(caught, raised)
  if not is_running then
    return reason
  end
  local source, line = position()
  if type(reason) ~= 'table' then
    reason = tostring(reason)
    -- A function in C names the line of its caller, which may be a wrapper.
    local _, last = find(reason, '^%(sandbox%):%d+: ')
    if last then
      reason = (source == '@user_script' and 'user_script:' .. line .. ': ' or '') .. sub(reason, last + 1)
    end
    reason = { err = 'ERR ' .. reason }
  end
  reason.source, reason.line = source, line
  return reason
end

-- Runs a script. Returns whether it succeeded, and its result or error.
local function run(script)
  return xpcall(script, on_error)
end

return globals._G, globals, compile, run
