#!/usr/bin/env bash
# Fills one node with values of 100 bytes. Measures it with 100,000 and 10,000,000 keys, and a backup and restore of 1,000,000.
# Takes about ten minutes and 10 GB of disk space.
# Usage: benches/growth.sh [rounds of backups]
source "$(dirname "$0")/common.sh"

keys=0
fill() {
    seq $keys $(($1 - 1)) |
        awk '{ printf "{\"key\":\"bench-%d\",\"value\":\"", $1; for (n = 0; n < 20; n++) printf "%05x", rand() * 1048575; print "\"}" }' |
        "$sterna" import - --format ndjson
    keys=$1
    # An idle node merges its tables. It looks at them every ten seconds.
    local used=0 before=-100
    while [ $((used - before)) -ge 100 ]; do
        sleep 15
        before=$used used=$(awk '{ print $14 + $15 }' "/proc/$process/stat")
    done
}

measure() {
    for workload in read read read write write write; do
        echo "$keys keys, $workload: $(sterna_load 64 $workload --keys $keys --value-bytes 100)"
    done
    grep VmHWM "/proc/$process/status"
}

light_load() {
    echo "reads and writes $1: $(seconds=8 sterna_load 8 mixed:0.5 --rate 300 --keys $keys --value-bytes 100)"
}

start_sterna 1
process=$(jobs -p)
fill 100000
measure
fill 1000000
for _ in $(seq "${1:-5}"); do
    light_load "as usual"
    "$sterna" backup "$dir/backups" --full &
    light_load "during a backup"
    wait $!
done
fill 10000000
measure
stop
if [ -d "$dir/backups" ]; then
    start_sterna 1
    time "$sterna" restore "$dir/backups"
fi
