#!/usr/bin/env bash
# Builds target/pgo/sterna with profile-guided optimisation: compiles `dist` with counters, runs typical loads, and compiles it again.
# Needs `rustup component add llvm-tools`, jq and redis-benchmark. Uses the ports of `sterna dev`. Takes about 20 minutes on two processors.
# Usage: benches/pgo.sh
set -euo pipefail
cd "$(dirname "$0")/.."

host=$(rustc --print host-tuple)
profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
for program in "$profdata" jq redis-benchmark; do
    command -v "$program" >/dev/null || { echo "there is no $program: the first lines of $0 say what it needs" >&2 && exit 2; }
done
out=$PWD/target/pgo

# With --target, build scripts do not get the flag.
build() { # flag of the compiler
    CARGO_ENCODED_RUSTFLAGS=$1 cargo build --profile dist --features object-storage --locked --bin sterna --target "$host" --target-dir "$out"
}

build "-Cprofile-generate=$out/counts"
rm -rf "$out/counts"
STERNA_BIN=$out/$host/dist/sterna
# shellcheck source=/dev/null
source benches/common.sh

for nodes in 1 3; do
    start_sterna $nodes
    for clients in 1 64; do
        for workload in write read; do
            printf '%s nodes, %s clients, %s: ' $nodes $clients $workload
            seconds=3 sterna_load $clients $workload
        done
    done
    for pipeline in 1 16; do
        redis-benchmark -q -p 7111 -t set,get,incr,lpush,rpop,sadd,hset,zadd -d 100 -r 100000 -P $pipeline -n $((5000 + 2000 * pipeline))
    done
    stop
done
"$STERNA_BIN" dev --data "${dir:?}/regions" >/dev/null &
await "$STERNA_BIN" status
"$STERNA_BIN" bench --workload mixed:0.5 --rate 100 --duration 15s
# A node writes its counts when it ends.
stop

"$profdata" merge --output "$out/sterna.profdata" "$out/counts"
build "-Cprofile-use=$out/sterna.profdata"
cp "$STERNA_BIN" "$out/sterna"
echo "built $out/sterna"
