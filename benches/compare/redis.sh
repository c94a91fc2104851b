#!/usr/bin/env bash
# Runs redis-benchmark in turns against Redis and Valkey, if that is installed, which sync each write, and against one and three nodes of Sterna.
# Usage: benches/compare/redis.sh [rounds]
source "$(dirname "$0")/../common.sh"

load() { # name, port
    redis-benchmark -p "$2" -t set,get,incr,lpush,hset,zadd -d 100 -c 50 -r 100000 -P $pipeline -n $((20000 + 10000 * pipeline)) --csv |
        awk -F '"' -v name="$1, -P $pipeline:" 'NR > 1 { name = name " " $2 " " int($4) } END { print name }'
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
        for count in 1 3; do
            start_sterna $count
            load "sterna, $count nodes" 7111
        done
    done
done
