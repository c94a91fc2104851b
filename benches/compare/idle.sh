#!/usr/bin/env bash
# Compares builds of Sterna in turns: the processor time of the nine nodes of regions/local.toml while no client uses them.
# Needs Linux. Usage: benches/compare/idle.sh ROUNDS BINARY...
set -euo pipefail
if [[ $# -lt 2 || ! $1 =~ ^[0-9]+$ ]]; then
    echo "usage: $0 ROUNDS BINARY..." >&2
    exit 2
fi
rounds=$1
mapfile -t binaries < <(realpath "${@:2}")
export STERNA_BIN=${binaries[0]}
# shellcheck source=/dev/null
source "$(dirname "$0")/../common.sh"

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
