#!/usr/bin/env bash
# Compares builds of Sterna in turns: the processor time of one node for a Redis command, with the sweeps and checkpoints that follow.
# Needs Linux and redis-cli. Usage: benches/compare/cpu.sh ROUNDS BINARY...
# shellcheck source=benches/compare/arguments.sh
source "$(dirname "$0")/arguments.sh"

keys=50000
value=$(printf '%0100d' 0)

# Runs a program, waits until the node has been idle for longer than a checkpoint may be put off, and prints its time for one key.
measure() { # name, program...
    local before last=-100 now
    before=$(processor_time)
    "${@:2}" >/dev/null
    while now=$(processor_time) && ((now - last > 5)); do
        last=$now
        sleep 3.2
    done
    awk -v name="$sterna, $1" -v ticks=$((last - before)) -v parts=$(($(getconf CLK_TCK) * keys)) \
        'BEGIN { printf "%s: %.1f µs\n", name, ticks * 1e6 / parts }'
}

# Sends a command for each key, whose number replaces `&`.
each() {
    seq $keys | sed "s/.*/$1/" | redis-cli -p 7111 --pipe
}

for _ in $(seq "$rounds"); do
    for sterna in "${binaries[@]}"; do
        start_sterna 1
        measure "SET EX, until it is collected" each "SET session:& $value EX 1"
        measure "HSET of nine new fields" each "HSET hash:& a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8 i 9"
        measure "HSET of an existing field" each "HSET hash:& e new"
        measure "DEL of that hash" each "DEL hash:&"
        measure "SET of a new key" each "SET string:& $value"
        measure "ZADD of a new member" each "ZADD scores & member:&"
        measure "ZADD of an existing member" each "ZADD scores 1& member:&"
        measure "KEYS, for each key" redis-cli -p 7111 KEYS '*'
        measure "FLUSHALL, for each key" redis-cli -p 7111 FLUSHALL
        stop
    done
done
