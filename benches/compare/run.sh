#!/usr/bin/env bash
# Compares Sterna with etcd and Redis on this machine, in turns: requests a second, latency, and processor time.
#
# Sterna and etcd run three nodes, which sync each write. Redis runs one node, which does, too. One client loads Sterna and etcd.
# Needs Go, Debian's packages redis-server and redis-tools, and `cargo build --profile dist --workspace`.
# Usage: benches/compare/run.sh [rounds]
source "$(dirname "$0")/../common.sh"

rounds=${1:-3}
seconds=5
load=$(find_load)
(cd benches/compare/etcd && go build -o "$dir/etcd" .)

lean_loads() { # server, addresses...
    local clients workload
    await "$load" "$1" fill "${@:2}"
    # The leaders of Sterna need a few seconds of load before they gather.
    "$load" --seconds $seconds "$1" writes "${@:2}" >/dev/null
    for clients in 1 64; do
        for workload in writes reads; do
            measure_load "$1, $clients clients, $workload" "$load" --clients $clients --seconds $seconds "$1" $workload "${@:2}"
        done
    done
}

# Prints requests a second, and their median and 99th percentile. The arguments are clients, a command, and more options.
redis_load() {
    redis-benchmark -t "$2" -d 1024 -r 20000 -n $(($1 * 1000 + 3000)) -c "$1" --csv "${@:3}" | tail -n 1 |
        awk -F '","|"' '{ printf "%d/s, p50 %s ms, p99 %s ms\n", $3, $6, $8 }'
}

{ cat regions/one-region.toml && printf '[[keyspace]]\nname = "slots"\nmerge = "redis"\npartitions = 4\n'; } >"$dir/slots.toml"
cluster=$(for n in 1 2 3; do printf 'e%s=http://127.0.0.1:2%s80,' $n $n; done)
for round in $(seq "$rounds"); do
    start_sterna 3
    lean_loads sterna 127.0.0.1:710{1,2,3}
    stop
    start_sterna 3
    "$sterna" topology apply "$dir/slots.toml" >/dev/null
    # Until the leaders are where they belong.
    sleep 5
    for command in set get; do
        echo "sterna --cluster, 64 clients, $command: $(redis_load 64 $command --cluster -p 7161 --user slots -a any)"
    done
    stop
    for n in 1 2 3; do
        "$dir/etcd" --name e$n --data-dir "$dir/$round/etcd-$n" --initial-cluster "${cluster%,}" --log-level error \
            --listen-peer-urls http://127.0.0.1:2${n}80 --initial-advertise-peer-urls http://127.0.0.1:2${n}80 \
            --listen-client-urls http://127.0.0.1:2${n}79 --advertise-client-urls http://127.0.0.1:2${n}79 \
            >"$dir/etcd-$n.log" 2>&1 &
    done
    lean_loads etcd 127.0.0.1:2{1,2,3}79
    stop
    start_redis
    for clients in 1 64; do
        for command in set get; do
            echo "redis, $clients clients, $command: $(redis_load $clients $command -p 6399)"
        done
    done
    stop
done
