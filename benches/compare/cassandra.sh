#!/usr/bin/env bash
# Compares Sterna in two regions with Cassandra in two datacentres, in turns: requests a second, latency, and processor time.
#
# Each region has NODES nodes, and each node has all data. A write is answered when a majority of its region has synced it.
# One client loads the first region. The links have no delay.
# With NODES=3 on two processors, raise the warm-up until its rates are level: six JVMs take long to compile their code.
#
# Needs Linux, 3 GB of memory for each node, Java 17, Maven (to install Cassandra), and `cargo build --profile dist --workspace`.
# Usage: [NODES=1] [WARMUP_SECONDS=160] benches/compare/cassandra.sh [rounds]
# shellcheck source=benches/common.sh
source "$(dirname "$0")/../common.sh"

rounds=${1:-1}
seconds=5
replicas=${NODES:-1}
mapfile -t racks < <(seq "$replicas")
load=$(find_load)
settings=$PWD/benches/compare/cassandra

# Cassandra's own launcher also uses jemalloc if that is installed.
jemalloc=$(/sbin/ldconfig -p | awk '/libjemalloc\.so/ { path = $NF } END { print path }')

print_topology() {
    local region node
    printf 'cluster = "two-regions"\npartitions = 16\n'

    for region in 1 2; do
        printf '[[region]]\nname = "dc%s"\n' $region
        for node in "${racks[@]}"; do
            cat <<END
[[region.node]]
id = "dc$region-$node"
zone = "rack$node"
http = "127.0.0.1:7${region}0$node"
peer = "127.0.0.1:7${region}5$node"
END
        done
    done

    printf '[[keyspace]]\nname = "default"\nmerge = "lww"\nreplication = %s\n' "$replicas"
}

start_cassandra() {
    local data datacentre rack log deadline=$((SECONDS + 240))
    data=$(mktemp -d -p "$dir")

    for datacentre in 1 2; do
        for rack in "${racks[@]}"; do
            start_cassandra_node "$data/$datacentre-$rack" $datacentre "$rack"
        done
    done

    for log in "$data"/*/log; do
        until is_ready "$log"; do
            if ((SECONDS > deadline || $(jobs -pr | wc -l) < 2 * replicas)); then
                echo "Cassandra did not start:" >&2
                tail "$data"/*/log >&2
                exit 1
            fi
            sleep 1
        done
    done
}

start_cassandra_node() { # directory, datacentre, rack
    local address=127.0.$2.$3 agent=("$dir"/lib/jamm-*.jar)

    mkdir -p "$1/triggers"
    touch "$1/log"
    cp "$settings"/{cassandra.yaml,logback.xml} "$1"
    printf 'listen_address: %s\nrpc_address: %s\n' "$address" "$address" >>"$1/cassandra.yaml"
    printf 'dc=dc%s\nrack=rack%s\n' "$2" "$3" >"$1/cassandra-rackdc.properties"

    LD_PRELOAD=$jemalloc java "@$settings/jvm.options" "-javaagent:${agent[0]}" -cp "$1:$dir/lib/*" \
        -Dcassandra.storagedir="$1" org.apache.cassandra.service.CassandraDaemon >"$1/log" 2>&1 &
}

# Succeeds if the node with this log accepts clients, and has seen all others.
is_ready() {
    grep -q 'Startup complete' "$1" && (($(grep -o '[0-9.:]* is now UP' "$1" | sort -u | wc -l) == 2 * replicas - 1))
}

# The rates that this prints show whether the JVM was still getting faster at the end.
warm_up() { # seconds, server, addresses...
    local workload end=$((SECONDS + $1))

    while ((SECONDS < end)); do
        for workload in writes reads; do
            # Many clients starve the JVM's compiler threads, so most of the warm-up has only one for each node.
            # A cold JVM may time out. That only counts as a failure after the warm-up.
            "$load" --clients "$replicas" --seconds 8 "$2" $workload "${@:3}" >/dev/null || sleep 1

            printf '%s, warm-up, 64 clients, %s: ' "$2" $workload
            "$load" --clients 64 --seconds 2 "$2" $workload "${@:3}" 2>&1 || sleep 1
        done
    done
}

lean_loads() { # seconds of warm-up, server, addresses...
    local clients workload
    warm_up "$@"

    for clients in 1 64; do
        for workload in writes reads; do
            measure_load "$2, $clients clients, $workload" "$load" --clients $clients --seconds "$seconds" "$2" $workload "${@:3}"
            # Otherwise the next load would pay for what the second region has yet to apply.
            sleep 2
        done
    done
}

# Fails if random reads miss a key: a cluster that did not replicate would have done half the work.
check_second_region() { # server, addresses...
    "$load" --clients 3 --seconds 1 "$1" reads "${@:2}" >/dev/null
}

mvn --quiet --batch-mode --file "$settings/pom.xml" dependency:copy-dependencies -DoutputDirectory="$dir/lib" >&2
print_topology >"$dir/two-regions.toml"

sterna_first=() sterna_second=() cassandra_first=() cassandra_second=()
for rack in "${racks[@]}"; do
    sterna_first+=("127.0.0.1:710$rack")
    sterna_second+=("127.0.0.1:720$rack")
    cassandra_first+=("127.0.1.$rack:9042")
    cassandra_second+=("127.0.2.$rack:9042")
done

for _ in $(seq "$rounds"); do
    start_topology "$dir/two-regions.toml"
    await "$load" sterna fill "${sterna_first[@]}"
    lean_loads 20 sterna "${sterna_first[@]}"
    check_second_region sterna "${sterna_second[@]}"
    stop

    start_cassandra
    # Writes can miss a node until it has the table.
    await "$load" --keys 1 cassandra fill "${cassandra_first[@]}"
    await "$load" --keys 1 --seconds 1 cassandra writes "${cassandra_second[@]}"
    await "$load" cassandra fill "${cassandra_first[@]}"
    lean_loads "${WARMUP_SECONDS:-160}" cassandra "${cassandra_first[@]}"
    check_second_region cassandra "${cassandra_second[@]}"
    stop
done
