#!/usr/bin/env python3
"""Looks for small requests that pay for large data. Prints the worst ratios of processor time, in under ten minutes.

Redis commands whose work is small run beside a Redis that syncs each write: on small keys, on large ones, and in turn on large keys that
together exceed the cache. Calls of HTTP and of tables with a small result run beside a plain read, with little data and with 500 times as much.
One client uses one node. Needs Linux, Python 3.15 and redis-server. The exit code is 1 if a goal is missed.
"""

import argparse
import sys
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from harness.cli import positive, program, run_main
from harness.cluster import Cluster
from harness.report import number, print_table
from harness.servers import SYNCING, Redis
from harness.topologies import EXAMPLES, cluster_like
from wide.calls import time_calls
from wide.commands import Shape, cases, time_commands
from wide.timing import CALLS, Result

REDIS_RATIO_MAX = 20
GROWTH_MAX = 5
MORE_DATA = 500
# The cache gets this much for each element of one large key. So it holds about half of the keys that are used in turn.
CACHE_BYTES_PER_ELEMENT = 1300
CACHE_MIB_MIN = 64
WORST = 20
CALLS_PART = "http"


def main() -> bool:
    given = parse_arguments()
    elements = round(given.elements)

    holds = True
    if given.only != [CALLS_PART]:
        holds &= report_commands(list(measure_commands(given.binary, given.redis, elements, given.only)), given.rows)
    if not given.only or CALLS_PART in given.only:
        holds &= report_calls(given.binary, elements, given.rows)
    return holds


def parse_arguments() -> argparse.Namespace:
    parts = [*cases(), CALLS_PART]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BINARY", type=program, help="a release build of sterna")
    parser.add_argument("--redis", type=program, default="redis-server", help="default: the redis-server in PATH")
    parser.add_argument("--elements", type=positive, default=50_000, help="the size of large data (default: 50000)")
    parser.add_argument("--only", nargs="+", choices=parts, default=[], metavar="PART", help=f"some of {', '.join(parts)}")
    parser.add_argument("--rows", type=int, default=WORST, help=f"how many of the worst to print (default: {WORST})")
    given = parser.parse_args()

    if given.elements < 10_000:
        parser.error("--elements must be at least 10000")
    return given


def one_node(binary: Path) -> Cluster:
    return cluster_like(EXAMPLES / "single.toml", binary)


def measure_commands(binary: Path, redis_program: Path, elements: int, only: list[str]) -> Iterator[Result]:
    cache_mib = max(CACHE_MIB_MIN, elements * CACHE_BYTES_PER_ELEMENT >> 20)

    for shape in [Shape("small", 100, 1), Shape("large", elements, 1), Shape("beyond the cache", elements, CALLS)]:
        print(f"Redis commands: {shape.name}", file=sys.stderr, flush=True)

        with one_node(binary) as cluster:
            [node] = cluster.members
            node.options = ["--cache-mib", str(cache_mib)]
            cluster.start()

            redis = Redis(cluster, redis_program, "redis", SYNCING)
            redis.start()
            yield from time_commands(node, redis, shape, only)


def report_commands(results: list[Result], rows: int) -> bool:
    results.sort(key=lambda result: result.ratio, reverse=True)
    cells = [[it.call, it.data, number(1e6 * it.cpu_s), number(1e6 * it.reference_s), number(it.ratio)] for it in results]
    print_table(["command", "keys", "µs", "Redis, µs", "ratio"], cells[:rows])

    misses = sum(result.ratio > REDIS_RATIO_MAX for result in results)
    median = results[len(results) // 2].ratio
    print(f"\n{misses} of {len(results)} cases take more than {REDIS_RATIO_MAX} times as long as in Redis. The median is {number(median)}.\n")
    return not misses


def report_calls(binary: Path, elements: int, rows: int) -> bool:
    results = []
    for name, size in [("little", elements // MORE_DATA), ("much", elements)]:
        print(f"HTTP and tables: {name} data", file=sys.stderr, flush=True)
        with one_node(binary) as cluster:
            cluster.start()
            results.append(list(time_calls(cluster.members[0], name, size)))

    pairs = sorted(zip(*results, strict=True), key=lambda pair: pair[1].cpu_s / pair[0].cpu_s, reverse=True)
    cells = [[much.call, number(1e6 * much.cpu_s), number(much.ratio), number(much.cpu_s / little.cpu_s)] for little, much in pairs]
    print_table(["call", "µs", "ratio to a plain read", f"ratio to 1/{MORE_DATA} of the data"], cells[:rows])

    misses = sum(much.cpu_s > GROWTH_MAX * little.cpu_s for little, much in pairs)
    print(f"\n{misses} of {len(pairs)} calls take more than {GROWTH_MAX} times as long with {MORE_DATA} times the data.")
    return not misses


if __name__ == "__main__":
    run_main(main)
