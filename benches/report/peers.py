"""One region beside etcd, and beside servers that speak the protocol of Redis. All sync each write."""

import csv
import math
from collections.abc import Iterator, Sequence

from harness.cluster import Cluster
from harness.resp import Connection
from harness.servers import SYNCING, Etcd, Kvrocks, Redis, Server
from harness.topologies import EXAMPLES, cluster_like
from harness.workspace import HOST, Workspace
from report.programs import Setup, output_of, version_of
from report.results import Row

CLIENTS = 64
FULL_LOAD_S = 3
GATHER_TRIES = 10
REDIS_KEYS = 100_000
REDIS_CLIENTS = 50


class TunedKvrocks(Kvrocks):
    def arguments(self) -> list[str]:
        # The cache and the compression are those of the kvrocks.conf that comes with it; the built-in defaults differ.
        # A worker blocks while it syncs, so the default of 8 workers would let at most 8 clients share a sync.
        return super().arguments() + f"--workers {REDIS_CLIENTS} --rocksdb.block_cache_size 4096 --rocksdb.compression snappy".split()


def etcd(setup: Setup) -> Iterator[Row]:
    """three nodes with spread and with gathered leaders, beside three of etcd"""
    yield from three_nodes(setup, may_gather=False)
    yield from three_nodes(setup, may_gather=True)

    if program := setup.find("etcd"):
        with Workspace("report") as workspace:
            members = Etcd.start_cluster(workspace, program)
            ports = [member.port for member in members]
            setup.load("etcd", "fill", ports, CLIENTS, seconds=1)
            yield from writes_and_reads(setup, f"etcd {version_of(program)}", "etcd", members, ports)


def three_nodes(setup: Setup, may_gather: bool) -> Iterator[Row]:
    with cluster_like(EXAMPLES / "one-region.toml", setup.binary) as cluster:
        # A keyspace with its own number of partitions keeps its leaders spread, whatever the load.
        if not may_gather:
            cluster.keyspaces["default"]["partitions"] = cluster.partitions
        cluster.start()

        ports = [node.http for node in cluster.members]
        setup.load("sterna", "fill", ports, CLIENTS, seconds=1)

        wanted = 1 if may_gather else len(ports)
        for _ in range(GATHER_TRIES):
            setup.load("sterna", "writes", ports, CLIENTS, seconds=2)
            if leading_nodes(cluster) == wanted:
                break
        else:
            raise RuntimeError(f"{leading_nodes(cluster)} nodes lead partitions instead of {wanted}")

        name = f"Sterna, leaders {'gathered' if may_gather else 'spread'}"
        rows = writes_and_reads(setup, name, "sterna", cluster.members, ports)
        writes = [next(rows), next(rows)]

        # A node that gets too busy lets the leaders spread again.
        if leading_nodes(cluster) != wanted:
            raise RuntimeError(f"the leaders have moved while the writes of '{name}' were measured")
        yield from writes
        yield from rows


def leading_nodes(cluster: Cluster) -> int:
    return len(set(cluster.members[0].get_json("/v1/leaders/default")["leaders"]))


def writes_and_reads(setup: Setup, name: str, protocol: str, servers: Sequence[Server], ports: list[int]) -> Iterator[Row]:
    for workload in ("writes", "inserts", "reads"):
        before_s = sum(server.cpu_s() for server in servers)
        many = setup.load(protocol, workload, ports, CLIENTS, FULL_LOAD_S)
        cpu_s = sum(server.cpu_s() for server in servers) - before_s
        requests = many.per_second * setup.whole_seconds(FULL_LOAD_S)

        one = setup.load(protocol, workload, ports, clients=1, seconds=1)
        figures = {"a second": many.per_second, "p50, ms": many.p50_ms, "p99, ms": many.p99_ms}
        yield Row(f"etcd-{workload}", name, figures | {"CPU for each, µs": 1e6 * cpu_s / requests, "one client, a second": one.per_second})


def redis(setup: Setup) -> Iterator[Row]:
    """one node and three nodes under redis-benchmark, beside Redis, Valkey and Kvrocks"""
    for name, topology in {"Sterna, one node": "single.toml", "Sterna, three nodes": "one-region.toml"}.items():
        with cluster_like(EXAMPLES / topology, setup.binary) as cluster:
            cluster.start()
            yield redis_benchmark(setup, name, cluster.members[0].port)

    for name, file in {"Redis": "redis-server", "Valkey": "valkey-server", "Kvrocks": "kvrocks"}.items():
        if program := setup.find(file):
            with Workspace("report") as workspace:
                server = TunedKvrocks(workspace, program, file) if file == "kvrocks" else Redis(workspace, program, file, SYNCING)
                server.start()
                yield redis_benchmark(setup, f"{name} {version_of(program)}", server.port)


def redis_benchmark(setup: Setup, name: str, port: int) -> Row:
    # Random writes alone would leave most keys missing, and a GET of a missing key is cheaper.
    with Connection(port) as connection:
        for first in range(0, REDIS_KEYS, 1000):
            connection.call([(b"SET", b"key:%012d" % key, b"x" * 100) for key in range(first, first + 1000)])

    figures: dict[str, float] = {}
    for suffix, pipeline, requests in [("", 1, 40_000), (", pipelined", 16, 200_000)]:
        load = f"-t set,get -d 100 -r {REDIS_KEYS} -c {REDIS_CLIENTS} -P {pipeline} -n {math.ceil(requests * setup.scale)}"
        output = output_of(setup.find("redis-benchmark") or "redis-benchmark", *f"-h {HOST} -p {port} --csv {load}".split())
        figures |= {line["test"] + suffix: float(line["rps"]) for line in csv.DictReader(output.splitlines())}
    return Row("redis", name, figures)
