#!/usr/bin/env bash
# Compares builds of Sterna in turns: the processor time of the nine nodes of regions/local.toml while no client uses them.
# Needs Linux. Usage: benches/compare/idle.sh ROUNDS BINARY...
# shellcheck source=benches/compare/arguments.sh
source "$(dirname "$0")/arguments.sh"

for _ in $(seq "$rounds"); do
    for sterna in "${binaries[@]}"; do
        start_sterna 9
        # Until the leaders are where they belong.
        sleep 7
        before=$(processor_time)
        sleep 10
        echo "$sterna: $(($(processor_time) - before)) ms of processor time a second"
        stop
    done
done
