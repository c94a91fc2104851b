#!/usr/bin/env python3
"""Compares builds of Sterna in turns, and prints the median of each figure.

Needs Linux, Python 3.15, for the row `rates` redis-benchmark, and for `regions` sterna-load.
"""

import csv
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from builds.regions import links, regions
from harness.cli import make_parser, positive, program, run_main
from harness.cluster import Cluster, Node
from harness.report import Figure, number, print_table
from harness.resp import Connection
from harness.topologies import EXAMPLES, cluster_like

VALUE = "0" * 100
# Each is sent for all keys, whose numbers replace the braces.
COMMANDS = {
    "SET EX, until it is collected": f"SET session:{{0}} {VALUE} EX 1",
    "HSET of nine new fields": "HSET hash:{0} a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8 i 9",
    "HSET of an existing field": "HSET hash:{0} e new",
    "DEL of that hash": "DEL hash:{0}",
    "SET of a new key": f"SET string:{{0}} {VALUE}",
    "ZADD of a new member": "ZADD scores {0} member:{0}",
    "ZADD of an existing member": "ZADD scores 1{0} member:{0}",
}
KEYS = 50_000
PIPELINE = 1000
CALM_S = 3.2  # longer than a checkpoint may be put off
CALM_CPU_S = 0.05


def rates(binary: Path, scale: float) -> Iterator[Figure]:
    """requests a second over HTTP with three nodes, and in Redis pipelines with one"""
    with cluster_like(EXAMPLES / "one-region.toml", binary) as cluster:
        cluster.start()
        # Leaders need a few seconds of load before they gather.
        http_rate(cluster, "write", 5 * scale)
        for workload in ("write", "read"):
            yield Figure(f"HTTP {workload}s a second", http_rate(cluster, workload, 4 * scale))

    with cluster_like(EXAMPLES / "single.toml", binary) as cluster:
        cluster.start()
        command = f"redis-benchmark -p {cluster.members[0].port} -t set,get -d 100 -c 50 -r 100000 -P 16 -n {500_000 * scale:.0f} --csv"
        output = subprocess.run(command.split(), capture_output=True, text=True, check=True).stdout
        for line in csv.DictReader(output.splitlines()):
            yield Figure(f"{line['test']} a second, -P 16", float(line["rps"]))


def commands(binary: Path, scale: float) -> Iterator[Figure]:
    """the processor time of one node for common Redis commands, with the sweeps and checkpoints that follow them"""
    keys = range(max(1, round(KEYS * scale)))
    with cluster_like(EXAMPLES / "single.toml", binary) as cluster:
        cluster.start()
        [node] = cluster.members

        for name, pattern in COMMANDS.items():
            yield Figure(f"{name}, µs", 1e6 * cpu_s_of(node, [pattern.format(key) for key in keys]) / len(keys))
        for command in ("KEYS *", "FLUSHALL"):
            yield Figure(f"{command}, µs for each key", 1e6 * cpu_s_of(node, [command]) / len(keys))


def idle(binary: Path, scale: float) -> Iterator[Figure]:
    """the processor time of the nine nodes of regions/local.toml while no client uses them"""
    with cluster_like(EXAMPLES / "local.toml", binary) as cluster:
        cluster.start()
        # Until the leaders are where they belong.
        time.sleep(7 * scale)

        before_s = cluster.cpu_s()
        time.sleep(10 * scale)
        yield Figure("nine idle nodes, ms a second", 1000 * (cluster.cpu_s() - before_s) / (10 * scale))


def http_rate(cluster: Cluster, workload: str, seconds: float) -> float:
    report = cluster.run_json(f"bench --warmup 1ms --duration {1000 * seconds:.0f}ms --concurrency 64 --workload {workload}")
    return float(report["lines"][0]["ops_per_second"])


def cpu_s_of(node: Node, lines: list[str]) -> float:
    """Sends commands, and counts until the node is idle."""
    before_s = node.cpu_s()
    with Connection(node.port) as connection:
        for start in range(0, len(lines), PIPELINE):
            connection.call([line.encode().split() for line in lines[start : start + PIPELINE]])

    while True:
        last_s = node.cpu_s()
        time.sleep(CALM_S)
        if node.cpu_s() - last_s <= CALM_CPU_S:
            return last_s - before_s


ROWS = {row.__name__: row for row in (rates, commands, idle, regions, links)}


def main() -> bool:
    parser = make_parser(__doc__, "rows", ROWS)
    parser.add_argument("row", metavar="ROW", choices=ROWS)
    parser.add_argument("binaries", metavar="BINARY", nargs="+", type=program, help="release builds of sterna")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--scale", type=positive, default=1, help="shrinks sizes and times for a trial")
    given = parser.parse_intermixed_args()

    if given.rounds < 1:
        parser.error("--rounds must be at least 1")

    samples: dict[str, list[list[float]]] = defaultdict(lambda: [[] for _ in given.binaries])
    for _ in range(given.rounds):
        for column, binary in enumerate(given.binaries):
            print(binary, flush=True)
            for figure in ROWS[given.row](binary, given.scale):
                figure.report()
                samples[figure.what][column].append(figure.value)

    print()
    medians = [[what, *(number(statistics.median(values)) for values in columns)] for what, columns in samples.items()]
    print_table(["median", *map(str, given.binaries)], medians)
    return True


if __name__ == "__main__":
    run_main(main)
