-- Applies a `KeyEdit` to a Redis key. Replies with null if the element is not the expected one.
local key, part, name, ttl, olds = KEYS[1], ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])
local old, new = { unpack(ARGV, 5, 4 + olds) }, { unpack(ARGV, 5 + olds) }
---@type fun(command: string, ...: string): any
local function call(command, ...) return redis.call(command, key, ...) end
---@type fun(found: string|false): boolean
local function holds(found) return (found or nil) == old[1] end

local types = { value = "string", field = "hash", member = "set", score = "zset", item = "list", entry = "stream" }
local found = call("TYPE").ok
-- An added element must not bring back a key that has expired.
if found == "none" and part ~= "value" then return false end
if part == "key" and olds == 1 and not holds(found == "string" and call("GET")) then return false end
if part == "key" then return ttl == "0" and call("PERSIST") or call("EXPIRE", ttl) end
if found ~= "none" and found ~= types[part] then return false end

if part == "value" then
  return holds(call("GET")) and (new[1] and call("SET", new[1], "KEEPTTL") or call("DEL"))
elseif part == "field" then
  if not holds(call("HGET", name)) then return false end
  if not new[1] then return call("HDEL", name) end

  -- HSET would lift the field's deadline. Fields have those since Redis 7.4.
  local expires = redis.REDIS_VERSION_NUM >= 0x070400 and call("HPTTL", "FIELDS", "1", name)[1] >= 0
  return expires and call("HSETEX", "KEEPTTL", "FIELDS", "1", name, new[1]) or call("HSET", name, new[1])
elseif part == "member" then
  return holds(call("SISMEMBER", name) == 1 and "") and call(new[1] and "SADD" or "SREM", name)
elseif part == "score" then
  return holds(call("ZSCORE", name)) and (new[1] and call("ZADD", new[1], name) or call("ZREM", name))
elseif olds == 0 then
  return part == "item" and call("RPUSH", new[1]) or call("XADD", "*", unpack(new))
elseif part == "item" then
  return call("PLACE", "IF", old[1], "ITEM", name, unpack(new))
end
local entries = call("XRANGE", name, name)
if #entries > 1 then return redis.error_reply("ERR several regions have used this id: remove its entries with XDEL") end
return #entries == 1 and cjson.encode(entries[1][2]) == cjson.encode(old) and call("XDEL", entries[1][1])
