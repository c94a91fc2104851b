-- A sum over what DEBUG DIGEST leaves out. It replaces each HyperLogLog by its count, because its registers have
-- several encodings.
local sum = 0
for _, database in ipairs({0, 5}) do
    redis.call("select", database)
    for _, key in ipairs(redis.call("keys", "*")) do
        local all = {database, key, string.format("%d", redis.call("pexpiretime", key))}
        if key:sub(1, 4) == "hll:" then
            redis.call("set", key, redis.call("pfcount", key), "keepttl")
        elseif redis.call("type", key).ok == "stream" then
            all[4] = redis.call("xinfo", "groups", key)
            all[5] = redis.call("xpending", key, "workers")
        end
        sum = (sum + tonumber(redis.sha1hex(cjson.encode(all)):sub(1, 7), 16)) % 2^50
    end
end
return sum
