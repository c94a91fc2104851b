"""Writes in three regions of three nodes: their latency, their lag and their highest rate."""

import time
from collections.abc import Iterator
from typing import Any

from harness.cluster import Cluster
from harness.topologies import EXAMPLES, cluster_like
from report.programs import Setup
from report.results import Row

RATE = 30  # writes a second in each region, which nine nodes on two processors take without queues
CLIENTS = 90
FULL_LOAD_S = 5
SETTLE_S = 3  # until the leaders are where they belong


def regions(setup: Setup) -> Iterator[Row]:
    """latency, lag and rate of writes in three regions"""
    with cluster_like(EXAMPLES / "local.toml", setup.binary) as cluster:
        cluster.start()
        time.sleep(SETTLE_S)

        ordinary = light_load(cluster, 10 * setup.scale, "--lag")
        yield latency("ordinary write", ordinary)
        yield from map(lag, ordinary["lags"])

        yield latency("strong write", light_load(cluster, 4 * setup.scale, "-k strong"))
        yield rate(setup, cluster, "over HTTP", "sterna", [node.http for node in cluster.members])
        yield rate(setup, cluster, "with Redis clients", "resp", [node.port for node in cluster.members])


def light_load(cluster: Cluster, seconds: float, options: str) -> Any:
    report = cluster.run_json(f"bench --rate {RATE} --concurrency 64 --warmup 1s --duration {1000 * seconds:.0f}ms {options}")

    # Quantiles that leave out failed requests would flatter.
    for line in report["lines"]:
        if line["ok"] < line["ops"] or line["unsent"]:
            raise RuntimeError(f"in {line['region']}, {line['unsent']} writes were not sent, and these failed: {line['errors']}")
    return report


def latency(name: str, report: Any) -> Row:
    figures: dict[str, float] = {}
    for line in report["lines"]:
        figures |= {f"{line['region']}, {quantile}": line["latency_micros"][quantile] / 1000 for quantile in ("p50", "p99")}
    return Row("latency", name, figures)


def lag(pair: Any) -> Row:
    name = f"{pair['from']} to {pair['to']}"
    if pair["given_up"] or not pair["samples"]:
        raise RuntimeError(f"writes from {name} have not arrived")

    quantiles = pair["since_acked_micros"]
    micros = {"one-way delay": pair["one_way_micros"], "p50": quantiles["p50"], "p99": quantiles["p99"]}
    return Row("lag", name, {column: value / 1000 for column, value in micros.items()})


def rate(setup: Setup, cluster: Cluster, name: str, protocol: str, ports: list[int]) -> Row:
    before_s = cluster.cpu_s()
    writes = setup.load(protocol, "writes", ports, CLIENTS, FULL_LOAD_S)
    backlog_s = cluster.wait("no region has a backlog", lambda: not any(node.metric("replication_backlog{") for node in cluster.members))
    cpu_s = (cluster.cpu_s() - before_s) / (writes.per_second * setup.whole_seconds(FULL_LOAD_S))

    figures = {"writes a second": writes.per_second, "p50, ms": writes.p50_ms, "p99, ms": writes.p99_ms}
    return Row("rate", name, figures | {"CPU for each, µs": 1e6 * cpu_s, "backlog gone after, s": backlog_s})
