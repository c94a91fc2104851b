#!/usr/bin/env bash
# Sends a steady 12,000 SETs a second to one node of Sterna, and then to a Redis that syncs each write. Prints rate and latency.
#
# A long run shows the pauses that compactions and rewrites of the log cause. Latency counts from the time at which a request was
# due, so it includes the wait for a free connection. A server that cannot keep up takes longer, and shows a lower rate.
# Needs Debian's packages redis-server and redis-tools, and `cargo build --profile dist --workspace`.
# Each connection has one request under way. With fewer than the 500 of CLIENTS, requests queue in the client after each pause.
# Usage: benches/compare/steady.sh [seconds]
# shellcheck source=benches/common.sh
source "$(dirname "$0")/../common.sh"

seconds=${1:-600}
load=$(find_load)

steady_load() { # name, port
    # An election after the start must not count as a pause.
    await "$load" --clients 1 --keys 100 resp fill "127.0.0.1:$2"

    printf '%s: ' "$1"
    "$load" --rate 12000 --clients "${CLIENTS:-500}" --keys 1000000 --seconds "$seconds" resp writes "127.0.0.1:$2"
}

start_sterna 1
steady_load sterna 7111
stop

start_redis redis-server
steady_load redis 6399
