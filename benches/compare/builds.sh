#!/usr/bin/env bash
# Compares several builds of Sterna in turns: requests a second over HTTP with three nodes, and in Redis pipelines with one.
# Usage: benches/compare/builds.sh ROUNDS BINARY...
set -euo pipefail
if [[ $# -lt 2 || ! $1 =~ ^[0-9]+$ ]]; then
    echo "usage: $0 ROUNDS BINARY..." >&2
    exit 2
fi
for binary in "${@:2}"; do
    [[ -f $binary && -x $binary ]] || { echo "there is no program $binary" >&2 && exit 2; }
done
rounds=$1
mapfile -t binaries < <(realpath "${@:2}")
export STERNA_BIN=${binaries[0]}
# shellcheck source=/dev/null
source "$(dirname "$0")/../common.sh"

for _ in $(seq "$rounds"); do
    for sterna in "${binaries[@]}"; do
        start_sterna 3
        for workload in write read; do
            echo "$sterna, HTTP $workload: $(seconds=4 sterna_load 64 $workload)"
        done
        stop
        start_sterna 1
        redis-benchmark -p 7111 -t set,get -d 100 -c 50 -r 100000 -P 16 -n 500000 --csv |
            awk -F '"' -v name="$sterna" 'NR > 1 { print name ", " $2 " -P 16: " int($4) "/s" }'
        stop
    done
done
