#!/usr/bin/env bash
# The earlier name of benches/cache/run.py.
exec "$(dirname "$0")/cache/run.py" "$@"
