"""What a write costs in three regions: the processor time of all nodes, the lag, and the bytes between the regions."""

import math
import random
import statistics
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness.cluster import Cluster
from harness.http import HttpConnection
from harness.report import Figure
from harness.topologies import EXAMPLES, cluster_like
from report.programs import Setup
from report.regions import SETTLE_S, await_regions, light_load, rates
from wan.cluster import WanCluster
from wan.rows import bytes_during

STEADY_RATE = 2400
STEADY_S = 4
SLOW_RATE = 10
SMALL_VALUE_BYTES = 94
READERS_S = 9  # after the reads that measure the lag, followers apply each entry at once for about this long


def regions(binary: Path, scale: float) -> Iterator[Figure]:
    """the processor time of the nine nodes of regions/local.toml for a write of 1 KiB, and the lag; needs sterna-load"""
    with cluster_like(EXAMPLES / "local.toml", binary) as cluster:
        cluster.start()
        time.sleep(SETTLE_S)
        yield Figure("light load: lag beyond the link, ms", extra_lag_ms(light_load(cluster, 3 * scale, "--lag")))

        # The leaders gather meanwhile.
        steady_load(cluster, READERS_S)
        yield Figure(f"HTTP at {STEADY_RATE:,} a second, µs", steady_cpu_micros(cluster, STEADY_S * scale))

        for row in rates(Setup(binary, scale), cluster):
            yield Figure(f"full load {row.name}, µs", row.figures["CPU for each, µs"])
            yield Figure(f"full load {row.name}, a second", row.figures["writes a second"])

        report = cluster.run_json(f"bench --concurrency 30 --lag --warmup 1s --duration {3000 * scale:.0f}ms")
        yield Figure("full load: lag beyond the link, ms", extra_lag_ms(report))


def links(binary: Path, scale: float) -> Iterator[Figure]:
    """the bytes to and from each other region for an HTTP write of 94 bytes, ten times a second"""
    writes = math.ceil(80 * scale)
    for name, nodes, partitions in [("three nodes", 1, 1), ("three nodes, 16 partitions", 1, 16), ("nine nodes, 16 partitions", 3, 16)]:
        with WanCluster(binary, nodes, regions="abc", partitions=partitions, keyspaces=("default",)) as cluster:
            time.sleep(2 * SETTLE_S)
            idle = bytes_during(cluster.relay.sent_bytes, writes / SLOW_RATE)

            before = cluster.relay.sent_bytes()
            write_slowly(cluster, writes)
            busy = cluster.relay.sent_bytes() - before

            yield Figure(f"{name}, bytes", (busy - idle) / writes / 2)


def write_slowly(cluster: WanCluster, writes: int) -> None:
    with HttpConnection(cluster.region("a")[0].http) as connection:
        began = time.monotonic()
        for number in range(writes):
            connection.send(f"PUT /v1/kv/default/k{number}", random.randbytes(SMALL_VALUE_BYTES))
            time.sleep(max(0, began + (number + 1) / SLOW_RATE - time.monotonic()))


def steady_load(cluster: Cluster, seconds: float) -> int:
    """Returns the number of writes, which is less than the rate asks for if the nodes cannot keep up."""
    report = cluster.run_json(f"bench --rate {STEADY_RATE // 3} --concurrency 64 --warmup 1ms --duration {1000 * seconds:.0f}ms")
    return sum(line["ok"] for line in report["lines"])


def steady_cpu_micros(cluster: Cluster, seconds: float) -> float:
    await_regions(cluster)
    before_s = sum(node.cpu_s() for node in cluster.members)

    writes = steady_load(cluster, seconds)
    await_regions(cluster)
    return 1e6 * (sum(node.cpu_s() for node in cluster.members) - before_s) / writes


def extra_lag_ms(report: Any) -> float:
    """The median lag less the delay of the link, as the mean over all pairs of regions."""
    return statistics.fmean(pair["since_acked_micros"]["p50"] - pair["one_way_micros"] for pair in report["lags"]) / 1000
