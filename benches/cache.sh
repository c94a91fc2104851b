#!/usr/bin/env bash
# Three regions with one node each use a cache until they have written ten times `max_bytes`: first all three, then two while the third
# is stopped. Prints the size, the disk space and the memory over time, and the hits beside those of Redis with as many keys. Ends with 1
# if the size exceeds 110 %, the hits are more than two points below those of Redis, or the regions differ. Needs Linux and redis-server.
#
#   benches/cache.sh BINARY [--max-mib 32] [--partitions 4] [--case all|away] [--first-port 7100]
set -euo pipefail
exec python3 "$(dirname "$0")/cache.py" "$@"
