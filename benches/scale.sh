#!/usr/bin/env bash
# Measures the processor time of the busiest node for a write, with 3, 6 and 9 nodes in one region, each a process. Clients send each
# key to the cluster port of its leader. Every partition gets as many writes.
# Larger regions are measured twice. With the same number of clients, as many writes share a log entry as with three nodes, but fewer
# share a packet or a sync. With as many clients for each node, a node has as many writes in flight, and its entries are larger.
# Needs redis-benchmark. Takes about two minutes.
# Usage: [NODES="3 6 9"] [PARTITIONS=32] [WRITES=384000] [PIPELINES="16 1"] [FIRST_PORT=7100] benches/scale.sh [BINARY]
if [ $# -gt 0 ]; then STERNA_BIN=$(realpath "$1"); fi
first_port=${FIRST_PORT:-7100}
http_port=$((first_port + 1))
source "$(dirname "$0")/common.sh"

partitions=${PARTITIONS:-32}
writes=${WRITES:-384000}
cluster_port=$((first_port + 301))
idle_seconds=3
export STERNA_ENDPOINT=http://127.0.0.1:$http_port

topology() {
    printf 'cluster = "scale"\npartitions = 1\n[[region]]\nname = "one"\n'
    for node in $(seq "$1"); do
        printf '[[region.node]]\nid = "node-%d"\nzone = "zone-%d"\n' "$node" $((node % 3))
        printf '%s = "127.0.0.1:%d"\n' http $((first_port + node)) peer $((first_port + 100 + node)) \
            redis $((first_port + 200 + node)) redis_cluster $((first_port + 300 + node))
    done
    printf '[[keyspace]]\nname = "default"\nmerge = "redis"\npartitions = %d\nreplication = 3\n' "$partitions"
}

# Whether all slots are served, and each of so many nodes leads its share of them.
is_even() {
    redis-cli -p $cluster_port cluster nodes | awk -v nodes="$1" -v each=$((16384 / partitions)) '
        { slots = 0; for (field = 9; field <= NF; field++) { split($field, ends, "-"); slots += ends[2] - ends[1] + 1 }
          all += slots; if (slots <= 16384 / nodes - each || slots >= 16384 / nodes + each) uneven = 1 }
        END { exit uneven || NR != nodes || all != 16384 }'
}

start() {
    local data
    data=$(mktemp -d -p "$dir")
    topology "$1" >"$data/topology.toml"
    "$sterna" cert init --certs "$data/certs" --cluster scale >/dev/null
    "$sterna" cert node --certs "$data/certs" --topology "$data/topology.toml" >/dev/null
    for node in $(seq -f 'node-%g' "$1"); do
        "$sterna" serve --topology "$data/topology.toml" --node "$node" --data "$data/$node" --certs "$data/certs" \
            >"$data/$node.log" 2>&1 &
    done
    await "$sterna" status
    await "$sterna" upgrade finish
    await is_even "$1"
}

# The time, and the processor time of each node so far, in seconds.
sample() {
    local pid
    printf '%s' "$(date +%s.%N)"
    for pid in $pids; do awk -v ticks="$(getconf CLK_TCK)" '{ printf " %.3f", ($14 + $15) / ticks }' "/proc/$pid/stat"; done
    echo
}

# For each partition, the port of its leader and a tag of one of its slots.
routes() {
    seq $((partitions * 32)) | sed 's/^/cluster keyslot /' | redis-cli -p $cluster_port >"$dir/slots"
    redis-cli -p $cluster_port cluster nodes | awk -v each=$((16384 / partitions)) '
        NR == FNR { tag[int($1 / each)] = NR; next }
        { split($2, address, "[:@]")
          for (field = 9; field <= NF; field++) {
              split($field, ends, "-")
              for (slot = ends[1]; slot < ends[2]; slot += each) print address[2], tag[slot / each] } }' "$dir/slots" -
}

# So many SETs in pipelines of this length, from so many clients for each partition. `redis-benchmark --cluster` of Redis 7.0 would
# use only one slot of each node.
load() {
    local port tag client clients=() value status=0
    value=$(printf '%0100d' 0)
    while read -r port tag; do
        redis-benchmark -p "$port" -n $(($1 / partitions)) -P "$2" -c "$3" -r 4000 -q set "{$tag}:__rand_int__" "$value" \
            >/dev/null 2>>"$dir/errors" &
        clients+=($!)
    done <"$dir/routes"
    for client in "${clients[@]}"; do
        wait "$client" || status=1
    done
    return $status
}

# The samples before and after such a load. On an overloaded machine leaders move, and the clients end: then it begins again.
measure() {
    local before
    for _ in 1 2 3; do
        await is_even "$nodes"
        routes >"$dir/routes"
        before=$(sample)
        if load "$@"; then echo "$before" && sample && return; fi
    done
    sort -u "$dir/errors" >&2
    return 1
}

# Reads four samples: around an idle time, and around so many writes. Prints microseconds for each write, and the idle load.
summarize() {
    awk -v writes="$1" '
        { for (field = 1; field <= NF; field++) at[NR, field] = $field }
        END {
            seconds = at[4, 1] - at[3, 1]
            for (node = 2; node <= NF; node++) {
                idle = (at[2, node] - at[1, node]) / (at[2, 1] - at[1, 1])
                used = at[4, node] - at[3, node]
                all += used
                if (used > most) { most = used; its_idle = idle }
            }
            micros = 1e6 / writes
            print writes / seconds, most * micros, (most - its_idle * seconds) * micros, all * micros, its_idle * 100
        }'
}

declare -A first
echo "$partitions partitions, 3 replicas, SET of 100 bytes; processor time for a write in microseconds"
row='%5s %8s %7s %8s %12s %12s %9s %9s %13s\n'
printf "$row" nodes pipeline clients writes/s "busiest node" "without idle" "all nodes" "idle core" "busiest/first"
for nodes in ${NODES:-3 6 9}; do
    start "$nodes"
    pids=$(jobs -p)
    idle=$(sample && sleep $idle_seconds && sample)
    measure $((writes / 4)) 16 2 >/dev/null
    for pipeline in ${PIPELINES:-16 1}; do
        count=$((pipeline > 1 ? writes : writes / 8))
        for each in $(printf '%s\n' 2 $((2 * nodes / 3)) | uniq); do
            busy=$(measure $count "$pipeline" "$each")
            read -r rate most net all rest < <(printf '%s\n' "$idle" "$busy" | summarize $count)
            : "${first[$pipeline]:=$most}"
            printf "$row" "$nodes" "$pipeline" $((each * partitions)) \
                $(awk "BEGIN { printf \"%d %.1f %.1f %.1f %.1f%% %.2f\", $rate, $most, $net, $all, $rest, $most / ${first[$pipeline]} }")
        done
    done
    stop
done
