-- Writes the keys with the numbers from ARGV[1] to ARGV[2].
-- Of 100 keys, 50 are strings, 20 hashes, 10 sets, 10 sorted sets, 8 lists and 2 streams with a group. A third expires,
-- and a tenth is in another database. One collection in 1,000 has 600 elements instead of 5, and one string in 5,000 is
-- a HyperLogLog.
for i = tonumber(ARGV[1]), tonumber(ARGV[2]) do
    local key, kind, round = "key:" .. i, i % 100, math.floor(i / 100)
    redis.call("select", round % 10 == 9 and 5 or 0)
    local size = round % 1000 == 1 and 600 or 5
    if i % 10000 == 1 then
        key = "hll:" .. i
        for n = 1, 300 do redis.call("pfadd", key, n * i) end
    elseif kind < 50 then
        redis.call("set", key, kind < 10 and i or (i .. " some text "):rep(kind / 5))
    else
        for n = 1, size do
            local element = i % 2 == 0 and n * i or "element-" .. n
            if kind < 70 then redis.call("hset", key, "field-" .. n, element)
            elseif kind < 80 then redis.call("sadd", key, element)
            elseif kind < 90 then redis.call("zadd", key, n * i / 7, element)
            elseif kind < 98 then redis.call("rpush", key, element)
            else redis.call("xadd", key, i .. "-" .. n, "field", element) end
        end
        if kind >= 98 then
            redis.call("xgroup", "create", key, "workers", 0)
            redis.call("xreadgroup", "group", "workers", "worker", "count", 2, "streams", key, ">")
        end
    end
    if i % 3 == 0 then redis.call("pexpireat", key, string.format("%d", 4000000000000 + i)) end
end
