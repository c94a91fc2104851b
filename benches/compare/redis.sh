#!/usr/bin/env bash
# Runs redis-benchmark in turns against Redis, Valkey and Kvrocks, which sync each write, and against one and three nodes of Sterna.
# Valkey and Kvrocks are left out unless `valkey-server` and `kvrocks` are installed.
# Usage: benches/compare/redis.sh [rounds]
# shellcheck source=benches/common.sh
source "$(dirname "$0")/../common.sh"

clients=50

# The cache and the compression are those of the kvrocks.conf that comes with it; the built-in defaults differ.
# A worker blocks while it syncs, so the default of 8 workers would let at most 8 clients share a sync.
start_kvrocks() {
    kvrocks --bind 127.0.0.1 --port 6399 --dir "$(mktemp -d -p "$dir")" --workers $clients \
        --rocksdb.block_cache_size 4096 --rocksdb.compression snappy --rocksdb.write_options.sync yes >/dev/null &
    await redis-cli -p 6399 ping
}

load() { # name, port, [requests for each command that writes to one collection]
    local requests=$((20000 + 10000 * pipeline))
    local options=(-p "$2" -d 100 -c "$clients" -r 100000 -P "$pipeline" --csv)

    {
        redis-benchmark "${options[@]}" -t set,get,incr -n $requests
        redis-benchmark "${options[@]}" -t lpush,hset,zadd -n "${3:-$requests}"
    } | awk -F '"' -v name="$1, -P $pipeline:" '$2 != "test" { name = name " " $2 " " int($4) } END { print name }'
    stop
}

for _ in $(seq "${1:-3}"); do
    for pipeline in 16 1; do
        start_redis
        load redis 6399

        if command -v valkey-server >/dev/null; then
            start_redis valkey-server
            load valkey 6399
        fi

        if command -v kvrocks >/dev/null; then
            start_kvrocks
            # Its writes to one key do not share a sync, so the full number would take minutes.
            load kvrocks 6399 16000
        fi

        for count in 1 3; do
            start_sterna $count
            load "sterna, $count nodes" 7111
        done
    done
done
