#!/usr/bin/env python3
"""Moves keys of all types from Redis into three regions, and back out of another region. Prints the times and the peak memory.

Needs Linux, Python 3.15, and Redis 7 or later, or Valkey. The exit code is 1 if a value, a time of expiry or a group of consumers differs.
"""

import argparse
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from harness.cli import program, run_main
from harness.cluster import Cluster
from harness.report import Figure, report_row
from harness.resp import Connection
from harness.servers import Redis
from harness.topologies import EXAMPLES, cluster_like
from harness.workspace import HOST

FILL = Path(__file__).with_name("fill.lua").read_bytes()
DETAILS = Path(__file__).with_name("details.lua").read_bytes()
FILL_BATCH = 10_000
REDIS_OPTIONS = "--enable-debug-command local --repl-diskless-sync-delay 0"
PATIENCE_S = 3600


def move(given: argparse.Namespace) -> Iterator[Figure]:
    with cluster_like(given.topology, given.binary) as cluster:
        cluster.patience_s = PATIENCE_S
        source = Redis(cluster, given.redis, "source", REDIS_OPTIONS)
        source.start()
        fill(source, given.keys)
        yield Figure(f"the file of {given.keys} keys, MB", (source.data / "dump.rdb").stat().st_size / 1e6)

        cluster.start()
        if given.live:
            yield from measure(cluster, f"import redis://{HOST}:{source.port}", lambda output: "\ncurrent" in f"\n{output}")
        else:
            yield from measure(cluster, f"import {source.name}/dump.rdb")

        seconds = cluster.wait("the regions are equal", lambda: cluster.attempt("verify").code == 0)
        yield Figure("then all regions are equal after, s", seconds)

        back = Redis(cluster, given.redis, "back", REDIS_OPTIONS)
        yield from measure(cluster, f"export {back.name}/dump.rdb --endpoint http://{HOST}:{cluster.members[-1].http}")
        yield Figure("peak memory of all nodes, MB", 1000 * sum(node.peak_memory_gb() for node in cluster.members))

        back.start()
        before, after = digest(source), digest(back)
        if before != after:
            raise RuntimeError(f"the data differs: {before} before, and {after} after")
        print(f"  equal: {after}")


def fill(server: Redis, keys: int) -> None:
    with Connection(server.port, timeout_s=PATIENCE_S) as connection:
        for first in range(1, keys + 1, FILL_BATCH):
            connection.call([(b"EVAL", FILL, b"0", b"%d" % first, b"%d" % min(keys, first + FILL_BATCH - 1))])
        connection.ask("SAVE")


def measure(cluster: Cluster, command: str, may_stop: Callable[[str], bool] = lambda _: False) -> Iterator[Figure]:
    """Runs a command of `sterna` to its end, or until its output shows that it may be stopped."""
    name = command.split()[0]
    log = cluster.folder / f"{name}.log"
    process = cluster.spawn(command, log)
    peak_bytes = 0

    def is_done() -> bool:
        nonlocal peak_bytes
        # The process may end at any time.
        with suppress(OSError, RuntimeError):
            peak_bytes = max(process.peak_memory_bytes(), peak_bytes)
        return process.has_ended() or may_stop(log.read_text())

    seconds = cluster.wait(f"the {name} ends", is_done)
    process.send(signal.SIGTERM)
    if process.await_end(PATIENCE_S):
        raise RuntimeError(f"`sterna {command}` has failed: {log.read_text()[-600:]}")

    yield Figure(f"{name}, s", seconds)
    yield Figure(f"{name}: peak memory, MB", peak_bytes / 1e6)


def digest(server: Redis) -> str:
    with Connection(server.port, timeout_s=PATIENCE_S) as connection:
        return b" ".join(connection.call([(b"EVAL", DETAILS, b"0"), (b"DEBUG", b"DIGEST")])).decode()


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BINARY", type=program, help="a release build of sterna")
    parser.add_argument("keys", metavar="KEYS", type=int, help="the number of keys")
    parser.add_argument("--redis", metavar="PROGRAM", type=program, default="redis-server", help="default: redis-server")
    parser.add_argument("--live", action="store_true", help="take the keys from the running server instead of its file")
    parser.add_argument("--topology", metavar="FILE", type=Path, default=EXAMPLES / "local.toml", help="default: regions/local.toml")
    given = parser.parse_args()

    if given.keys < 1:
        parser.error("KEYS must be at least 1")
    return report_row(move(given))


if __name__ == "__main__":
    run_main(main)
