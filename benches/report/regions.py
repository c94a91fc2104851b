"""Writes in three regions of three nodes: their latency, their lag and their highest rate."""

import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from harness.cluster import Cluster
from harness.http import HttpConnection
from harness.resp import Connection
from harness.servers import SYNCING, Redis
from harness.topologies import EXAMPLES, cluster_like
from harness.waiting import wait
from harness.workspace import HOST, Workspace
from report.programs import Setup, Throughput, version_of
from report.results import Row

RATE = 30  # writes a second in each region, which nine nodes on two processors take without queues
CLIENTS = 90
FULL_LOAD_S = 5
GATHER_TRIES = 4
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
        yield from rates(setup, cluster)

    if program := setup.find("redis-server"):
        yield nine_copies_of_redis(setup, program)


def rates(setup: Setup, cluster: Cluster) -> Iterator[Row]:
    http_ports = [node.http for node in cluster.members]
    await_gathering(cluster, lambda: setup.load("sterna", "writes", http_ports, CLIENTS, seconds=2))
    yield rate(setup, cluster, "over HTTP", "sterna", http_ports)

    yield rate(setup, cluster, "with Redis clients", "resp", [node.port for node in cluster.members])

    create_table(cluster)
    yield rate(setup, cluster, "with DynamoDB clients", "tables", http_ports)


def await_gathering(cluster: Cluster, load: Callable[[], object]) -> None:
    """Leaders gather only under load, and not on a node that is too busy. Then the load is measured as it is."""
    for _ in range(GATHER_TRIES):
        load()
        if all(len(set(node.get_json("/v1/leaders/default")["leaders"])) == 1 for node in cluster.members):
            return


def create_table(cluster: Cluster) -> None:
    """The one to which `sterna-load` writes."""
    key = {"KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}], "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}]}
    with HttpConnection(cluster.members[0].http) as connection:
        connection.dynamodb("/", "CreateTable", {"TableName": "bench", "BillingMode": "PAY_PER_REQUEST", **key})

    def has_table(port: int) -> bool:
        with HttpConnection(port) as connection:
            return "bench" in connection.dynamodb("/", "ListTables", {})["TableNames"]

    cluster.wait("all nodes have the table", lambda: all(has_table(node.http) for node in cluster.members))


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
    backlog_s = await_regions(cluster)
    return rate_row(setup, name, writes, cluster.cpu_s() - before_s, backlog_s)


def await_regions(cluster: Cluster) -> float:
    return cluster.wait("no region has a backlog", lambda: not any(node.metric("replication_backlog{") for node in cluster.members))


def nine_copies_of_redis(setup: Setup, program: Path) -> Row:
    """The least that nine synced copies cost: one server takes all writes, and waits for none of the others."""
    with Workspace("report") as workspace:
        primary = Redis(workspace, program, "primary", f"{SYNCING} --repl-diskless-sync-delay 0")
        replicas = [Redis(workspace, program, f"replica-{number}", f"{SYNCING} --replicaof {HOST} {primary.port}") for number in range(8)]
        servers = [primary, *replicas]
        for server in servers:
            server.start()

        def replication(server: Redis) -> dict[str, str]:
            with Connection(server.port) as connection:
                return connection.info("replication")

        wait("all replicas follow", lambda: all(replication(replica)["master_link_status"] == "up" for replica in replicas))

        before_s = sum(server.cpu_s() for server in servers)
        writes = setup.load("resp", "writes", [primary.port], CLIENTS, FULL_LOAD_S)
        backlog_s = wait("all replicas are level", lambda: len({replication(server)["master_repl_offset"] for server in servers}) == 1)

        cpu_s = sum(server.cpu_s() for server in servers) - before_s
        return rate_row(setup, f"Redis {version_of(program)}, nine copies", writes, cpu_s, backlog_s)


def rate_row(setup: Setup, name: str, writes: Throughput, cpu_s: float, backlog_s: float) -> Row:
    count = writes.per_second * setup.whole_seconds(FULL_LOAD_S)
    figures = {"writes a second": writes.per_second, "p50, ms": writes.p50_ms, "p99, ms": writes.p99_ms}
    return Row("rate", name, figures | {"CPU for each, µs": 1e6 * cpu_s / count, "backlog gone after, s": backlog_s})
