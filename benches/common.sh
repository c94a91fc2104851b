# shellcheck shell=bash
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
http_port=${http_port:-7101}
if (: <"/dev/tcp/127.0.0.1/$http_port") 2>/dev/null; then
    echo "port $http_port is in use: stop the cluster that runs there" >&2
    exit 2
fi
dir=$(mktemp -d)
trap 'stop; rm -rf "$dir"' EXIT

stop() {
    # shellcheck disable=SC2046 # Each process id is an argument.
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

# Runs a load, and adds the processor time that the servers need meanwhile.
measure_load() {
    local name=$1 before after
    shift
    before=$(processor_time)
    local result
    result=$("$@")
    after=$(processor_time)
    echo "$name: $result, $(((after - before) * 10000 / seconds / ${result%%/*})) µs of processor time for each"
}

# Prints the path of sterna-load, which is built beside Sterna.
find_load() {
    local path=${sterna%/*}/sterna-load
    if [ ! -x "$path" ]; then
        echo "there is no $path: type \`cargo build --profile dist --workspace\` first" >&2
        return 2
    fi
    echo "$path"
}

# Starts a new cluster of 1, 3 or 9 nodes, each in a process of its own.
start_sterna() {
    case $1 in
    1) start_topology regions/single.toml ;;
    9) start_topology regions/local.toml --emulate-links ;;
    *) start_topology regions/one-region.toml ;;
    esac
}

# Starts all nodes of a topology file that is named after its cluster. More arguments go to `sterna serve`.
start_topology() {
    local data node nodes
    data=$(mktemp -d -p "$dir")
    nodes=$(awk -F '"' '/^id = / { print $2 }' "$1")

    "$sterna" cert init --certs "$data/certs" --cluster "$(basename "$1" .toml)" >/dev/null
    "$sterna" cert node --certs "$data/certs" --topology "$1" >/dev/null
    for node in $nodes; do
        "$sterna" serve --topology "$1" --node "$node" --data "$data/$node" --certs "$data/certs" \
            "${@:2}" >"$data/$node.log" 2>&1 &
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
