# shellcheck shell=bash disable=SC2034
# Reads the arguments ROUNDS BINARY... of a script that compares builds, into `rounds` and `binaries`.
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
