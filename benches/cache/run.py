#!/usr/bin/env python3
"""Three regions with one node each use a cache until they have written ten times its `max_bytes`: first all three, then two while the
third is stopped. Prints the size, the disk space and the memory over time, and the hits beside those of a Redis with as many keys.

A client reads 32 keys at once, and writes those that are missing. Keys have Zipf's distribution. Half of the reads are for keys that all
regions share, and half for keys of the client's region. Redis gets the same reads in the same order.

Needs Linux, Python 3.15 and Redis. The exit code is 1 if the size exceeds 110 %, the hits are more than two points below those of Redis,
or the regions differ.
"""

import argparse
import itertools
import random
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from harness.cli import positive, program, run_main
from harness.cluster import Cluster, Node, Settings
from harness.report import Figure, report_row
from harness.resp import Connection
from harness.servers import ERRORS, Redis
from harness.waiting import seconds_until
from harness.workspace import Workspace, disk_bytes

REGIONS = ("us", "eu", "ap")
ROUND_TRIPS_MS = {("us", "eu"): 70, ("us", "ap"): 150, ("eu", "ap"): 160}
TIMES_WRITTEN = 10
CLIENTS_PER_REGION = 2
PIPELINE = 32
VALUE_BYTES = 1000
# What a key counts in `max_bytes`: its name, its value, and 64 more.
KEY_BYTES = 10 + VALUE_BYTES + 64
# The shared keys, and those of each region, are so many times as many as fit.
KEYS_FACTOR = 10
ZIPF_EXPONENT = 0.99
SEED = 57
SAMPLE_EVERY_S = 0.05
EQUAL_LIMIT_S = 300
MIB = 1 << 20


class Load:
    """The clients of some regions, and what they have read."""

    def __init__(self, nodes: list[Node], max_bytes: int) -> None:
        self.nodes = nodes
        self.max_bytes = max_bytes
        self.fitting = max_bytes // KEY_BYTES
        self.ranks = range(self.fitting * KEYS_FACTOR)
        self.weights = list(itertools.accumulate((rank + 1) ** -ZIPF_EXPONENT for rank in self.ranks))
        self.random = random.Random(SEED)
        self.pipelines: list[list[bytes]] = []
        self.misses = 0
        self.seconds = 0.0
        self._turn = threading.Lock()
        self._stop = threading.Event()

    def run(self, sizes: list[int]) -> float:
        """Prints a line each time that the limit has been written. Returns the percentage of hits."""
        began = time.monotonic()
        print("written  seconds  size %  peak %  disk MiB  memory MiB")

        with ThreadPoolExecutor(len(self.nodes) * CLIENTS_PER_REGION) as threads:
            try:
                clients = [threads.submit(self._keep_using, node) for node in self.nodes * CLIENTS_PER_REGION]
                for times in range(1, TIMES_WRITTEN + 1):
                    while self.misses < times * self.fitting and not self._stop.wait(SAMPLE_EVERY_S):
                        pass
                    if self._stop.is_set():
                        break
                    self._report(times, time.monotonic() - began, max(sizes))
            finally:
                self._stop.set()

        for client in clients:
            client.result()
        self.seconds = time.monotonic() - began
        return self._hits(self.misses)

    def replay(self, binary: Path) -> tuple[float, int]:
        """Gives the reads to a Redis with room for as many keys. Returns its percentage of hits, and its keys in the end."""
        with Workspace("cache") as workspace:
            server = Redis(workspace, binary, "redis", "--maxmemory-policy allkeys-lru")
            server.start()

            with Connection(server.port) as redis:
                for first in range(0, self.fitting, PIPELINE):
                    use(redis, [b"%010d" % key for key in range(first, min(first + PIPELINE, self.fitting))])
                full_bytes = redis.info("memory")["used_memory"]
                redis.ask("FLUSHALL")
                redis.ask(f"CONFIG SET maxmemory {full_bytes}")

                # Its clock for LRU counts seconds, so it must not be faster than Sterna was.
                began = time.monotonic()
                misses = 0
                for number, keys in enumerate(self.pipelines):
                    misses += use(redis, keys)
                    time.sleep(max(0, began + self.seconds * number / len(self.pipelines) - time.monotonic()))
                return self._hits(misses), int(redis.ask("DBSIZE"))

    def _keep_using(self, node: Node) -> None:
        owners = (b"all", node.region.encode() + b"_")
        try:
            with Connection(node.port) as connection:
                while not self._stop.is_set():
                    ranks = self.random.choices(self.ranks, cum_weights=self.weights, k=PIPELINE)
                    keys = [b"%b%07d" % (owners[number % 2], rank) for number, rank in enumerate(ranks)]
                    missing = use(connection, keys)

                    with self._turn:
                        self.pipelines.append(keys)
                        self.misses += missing
        finally:
            # After a failure, nobody must wait for this client's misses.
            self._stop.set()

    def _report(self, times: int, seconds: float, peak_bytes: int) -> None:
        """Each figure is the greatest of the regions."""
        size = max(memory_figure(node, "used_memory") for node in self.nodes)
        memory = max(memory_figure(node, "used_memory_rss") for node in self.nodes)
        disk = max(disk_bytes(node.data) for node in self.nodes)

        percent = 100 / self.max_bytes
        line = f"{times:6}x {seconds:8.0f} {size * percent:7.1f} {peak_bytes * percent:7.1f} {disk / MIB:9.0f} {memory / MIB:11.0f}"
        print(line, flush=True)

    def _hits(self, misses: int) -> float:
        return 100 - 100 * misses / (len(self.pipelines) * PIPELINE)


def use(connection: Connection, keys: Sequence[bytes]) -> int:
    """Reads keys, and writes those that are missing. Returns how many were."""
    values = connection.call([(b"GET", key) for key in keys])
    missing = [key for key, value in zip(keys, values, strict=True) if not value]
    connection.call([(b"SET", key, random.randbytes(VALUE_BYTES)) for key in missing])
    return len(missing)


def memory_figure(node: Node, name: str) -> int:
    with Connection(node.port) as connection:
        return int(connection.info("memory")[name])


@contextmanager
def sampled_sizes(nodes: list[Node]) -> Iterator[list[int]]:
    """All sizes that the nodes show during the block."""
    sizes = [0]
    stop = threading.Event()

    def keep_sampling() -> None:
        while not stop.wait(SAMPLE_EVERY_S):
            for node in nodes:
                # A node may be stopped, or starting.
                with suppress(*ERRORS):
                    sizes.append(memory_figure(node, "used_memory"))

    sampler = threading.Thread(target=keep_sampling)
    sampler.start()
    try:
        yield sizes
    finally:
        stop.set()
        sampler.join()


def measure(given: argparse.Namespace, *, is_one_away: bool) -> Iterator[Figure]:
    max_bytes = int(given.max_mib * MIB)
    keyspace: Settings = {"merge": "redis", "replication": 1, "partitions": given.partitions}
    keyspace |= {"eviction": "allkeys-lru", "max_bytes": max_bytes}

    with Cluster("cache", given.binary, {"default": keyspace}) as cluster:
        cluster.links = [{"between": ends, "rtt_ms": rtt_ms} for ends, rtt_ms in ROUND_TRIPS_MS.items()]
        for region in REGIONS:
            [node] = cluster.add_region(region, size=1)
            # Buffers and caches grow up to their limits. With the default ones, that would take the whole run.
            node.options = ["--cache-mib", "64"]
        cluster.start()

        away = cluster.members[-1:] if is_one_away else []
        load = Load([node for node in cluster.members if node not in away], max_bytes)
        with sampled_sizes(cluster.members) as sizes:
            for node in away:
                node.kill()
            hits = load.run(sizes)
            for node in away:
                node.launch()

            # Each call compares once, so all nodes have answered at the same time.
            seconds = seconds_until(lambda: cluster.attempt("verify --wait 1ms").code == 0, EQUAL_LIMIT_S, poll_s=0.5)

        yield Figure("the regions are equal after, s", seconds)
        yield Figure("greatest size, % of the limit", 100 * max(sizes) / max_bytes, at_most=110)
        yield Figure(f"keys in the end, of {load.fitting} that fit", memory_figure(cluster.members[0], "used_memory") // KEY_BYTES)

    redis_hits, redis_keys = load.replay(given.redis)
    yield Figure(f"hits of Redis with {redis_keys} keys, %", redis_hits)
    yield Figure(f"hits in {len(load.pipelines) * PIPELINE} reads, %", hits, at_least=redis_hits - 2)


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BINARY", type=program, help="a release build of sterna")
    parser.add_argument("--max-mib", type=positive, default=32, help="the limit of the cache (default: 32)")
    parser.add_argument("--partitions", type=int, default=4, help="default: 4")
    parser.add_argument("--case", choices=["all", "away"], help="default: both")
    parser.add_argument("--redis", metavar="PROGRAM", type=program, default="redis-server", help="default: redis-server")
    given = parser.parse_args()

    verdicts = []
    for case in [given.case] if given.case else ["all", "away"]:
        print(f"{case}: {given.max_mib:g} MiB in {given.partitions} partitions", flush=True)
        verdicts.append(report_row(measure(given, is_one_away=case == "away")))
    return all(verdicts)


if __name__ == "__main__":
    run_main(main)
