# What the benchmark scripts share. They need jq and `cargo build --profile dist`, or another program in STERNA_BIN.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

seconds=10
sterna=${STERNA_BIN:-$PWD/target/dist/sterna}
if [ ! -x "$sterna" ]; then
    echo "there is no $sterna: type \`cargo build --profile dist\` first" >&2
    exit 2
fi
# The load would go to that cluster.
unset STERNA_ENDPOINT
if (: </dev/tcp/127.0.0.1/${http_port:=7101}) 2>/dev/null; then
    echo "port $http_port is in use: stop the cluster that runs there" >&2
    exit 2
fi
dir=$(mktemp -d)
trap 'stop; rm -rf "$dir"' EXIT

stop() {
    kill $(jobs -p) 2>/dev/null || true
    wait || true
    # Otherwise the next server would share the disk with what this one has written.
    sync
}

# Repeats a command until it succeeds, for at most a minute.
await() {
    for _ in $(seq 300); do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.2
    done
    "$@"
}

# Prints what all servers have used so far, in hundredths of a second.
processor_time() {
    jobs -p | xargs -I PID cat /proc/PID/stat | awk '{ sum += $14 + $15 } END { print sum }'
}

# Starts a new cluster of 1, 3 or 9 nodes, each in a process of its own.
start_sterna() {
    local data node links=() cluster=one-region nodes="us-east-1 us-east-2 us-east-3"
    if [ "$1" = 1 ]; then cluster=single nodes=local-1; fi
    if [ "$1" = 9 ]; then cluster=local nodes=$(echo {us-east,eu-west,ap-northeast}-{1,2,3}) links=(--emulate-links); fi
    data=$(mktemp -d -p "$dir")
    "$sterna" cert init --certs "$data/certs" --cluster $cluster >/dev/null
    "$sterna" cert node --certs "$data/certs" --topology regions/$cluster.toml >/dev/null
    for node in $nodes; do
        "$sterna" serve --topology regions/$cluster.toml --node $node --data "$data/$node" --certs "$data/certs" \
            "${links[@]}" >"$data/$node.log" 2>&1 &
    done
    await "$sterna" status
    await "$sterna" upgrade finish
}

# Starts redis-server, or another such program.
start_redis() {
    "${1:-redis-server}" --bind 127.0.0.1 --port 6399 --dir "$(mktemp -d -p "$dir")" --save '' --appendonly yes --appendfsync always >/dev/null &
    await redis-cli -p 6399 ping
}

# Prints requests a second, and their median and 99th percentile. The arguments are clients, workload, and more options.
sterna_load() {
    "$sterna" bench --json --warmup 1ms --duration ${seconds}s --seed $RANDOM --concurrency "$1" --workload "${@:2}" |
        jq -r '[.lines[] | "\(.ops_per_second | floor)/s, p50 \(.latency_micros.p50 / 1000) ms, p99 \(.latency_micros.p99 / 1000) ms"]
            | join("; ")'
}
