#!/usr/bin/env bash
# Moves keys of all types from each server into three regions, and back out of another region. Compares all values, times of expiry
# and groups of consumers, and prints the times and the peak memory. It needs redis-cli and GNU time.
#
#   benches/move.sh STERNA KEYS [SERVER…]     SERVER is a program of Redis 7 or later, or of Valkey [default: redis-server]
#
# PORT_OFFSET moves the ports of `sterna dev`, and REDIS_PORT is the first of two for the servers. With LIVE=1, the keys come from
# the running server instead of its file. TOPOLOGY is a file like regions/local.toml, perhaps with fewer nodes.
set -euo pipefail
sterna=$(realpath "${1:?usage: benches/move.sh STERNA KEYS [SERVER…]}")
keys=${2:?give the number of keys}
shift 2
offset=${PORT_OFFSET:-0}
topology=()
if [ -n "${TOPOLOGY:-}" ]; then topology=(--topology "$(realpath "$TOPOLOGY")"); fi
source=${REDIS_PORT:-6399}
back=$((source + 1))
export STERNA_ENDPOINT=http://127.0.0.1:$((7101 + offset))
for port in $((7101 + offset)) "$source" "$back"; do
    if (: </dev/tcp/127.0.0.1/"$port") 2>/dev/null; then
        echo "port $port is in use: set PORT_OFFSET or REDIS_PORT" >&2
        exit 2
    fi
done
dir=$(mktemp -d)
trap '[ $? = 0 ] || tail -n 20 "$dir"/run/*.log >&2; stop; rm -rf "$dir"' EXIT

stop() {
    kill $(jobs -p) 2>/dev/null || true
    wait || true
}

# Repeats a command until it succeeds, for at most ten minutes.
await() {
    local until=$((SECONDS + 600))
    while ! "$@" >/dev/null 2>&1 && [ $SECONDS -lt $until ]; do sleep 0.2; done
    if [ $SECONDS -ge $until ]; then "$@"; fi
}

is_ready() { [ "$(redis-cli -p "$1" ping)" = PONG ]; }

# Starts a server on a port, with the file of that name.
start_server() {
    "$1" --bind 127.0.0.1 --port "$2" --dir "$dir/run" --dbfilename "$2.rdb" --save '' --enable-debug-command local \
        --repl-diskless-sync-delay 0 >>"$dir/run/servers.log" &
    await is_ready "$2"
}

# Of 100 keys, 50 are strings, 20 hashes, 10 sets, 10 sorted sets, 8 lists and 2 streams with a group. A third expires, and a tenth
# is in another database. One collection in 1,000 has 600 elements instead of 5, and one string in 5,000 is a HyperLogLog.
fill='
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
end'

# A sum over what DEBUG DIGEST leaves out. It replaces each HyperLogLog by its count, because its registers have several encodings.
details='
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
return sum'

digest() {
    echo "$(redis-cli -e -p "$1" eval "$details" 0) $(redis-cli -e -p "$1" debug digest)"
}

measure() {
    /usr/bin/time -f "$1: %e s, peak memory %M KiB" "$sterna" "${@:2}"
}

import_live() {
    local start=$SECONDS import
    "$sterna" import "redis://127.0.0.1:$source" >"$dir/run/import.log" &
    import=$!
    until grep -q '^current' "$dir/run/import.log"; do
        kill -0 $import
        sleep 0.1
    done
    echo "current after $((SECONDS - start)) s, peak memory $(awk '/VmHWM/ { print $2 }' /proc/$import/status) KiB"
    kill $import
    wait $import
    tail -1 "$dir/run/import.log"
}

for server in "${@:-redis-server}"; do
    rm -rf "$dir/run"
    mkdir "$dir/run"
    "$server" --version
    start_server "$server" "$source"
    for first in $(seq 1 10000 "$keys"); do
        redis-cli -e -p "$source" eval "$fill" 0 "$first" $((first + 9999 < keys ? first + 9999 : keys)) >/dev/null
    done
    redis-cli -e -p "$source" save >/dev/null
    echo "$keys keys, $(du -k "$dir/run/$source.rdb" | cut -f1) KiB"

    (cd "$dir/run" && exec "$sterna" dev "${topology[@]}" --plain --data data --port-offset "$offset" >sterna.log 2>&1) &
    cluster=$!
    await "$sterna" import "$dir/run/$source.rdb" --check
    if [ -n "${LIVE:-}" ]; then import_live; else measure import import "$dir/run/$source.rdb"; fi
    start=$SECONDS
    await "$sterna" verify
    echo "all regions are equal $((SECONDS - start)) s later"
    measure export export "$dir/run/$back.rdb" --endpoint "http://127.0.0.1:$((7301 + offset))"
    echo "all nodes: peak memory $(awk '/VmHWM/ { print $2 }' /proc/$cluster/status) KiB"
    kill $cluster

    start_server "$server" "$back"
    before=$(digest "$source")
    after=$(digest "$back")
    if [ "$before" != "$after" ] || ! [[ $before =~ ^[0-9]+\ [0-9a-f]{40}$ ]]; then
        echo "DIFFERENT: $before before, $after after" >&2
        exit 1
    fi
    echo "equal: $after"
    stop
done
