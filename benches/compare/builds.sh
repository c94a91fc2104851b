#!/usr/bin/env bash
# Compares several builds of Sterna in turns: requests a second over HTTP with three nodes, and in Redis pipelines with one.
# Usage: benches/compare/builds.sh ROUNDS BINARY...
# shellcheck source=benches/compare/arguments.sh
source "$(dirname "$0")/arguments.sh"

for _ in $(seq "$rounds"); do
    for sterna in "${binaries[@]}"; do
        start_sterna 3
        # Leaders need a few seconds of load before they gather.
        seconds=5 sterna_load 64 write >/dev/null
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
