"""Three nodes of Sterna or of etcd, and the faults of their machines."""

import asyncio
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.cluster import Cluster, Settings
from harness.preload import replace_disk
from harness.servers import Etcd, Server
from harness.workspace import HOST, Workspace
from stress.traffic import Clients, etcd, key, redis

KEYSPACE = "data"
# One of these keyspaces has the same leader as the quiet one.
FOR_SCRIPTS = [f"scripts-{number}" for number in range(5)]


@dataclass
class Group:
    """One Raft group, and clients at all its nodes."""

    nodes: Sequence[Server]
    leader: Callable[[], Server]
    readers: Clients
    writers: Clients


@contextmanager
def sterna(binary: Path, regions: str = "a", mb_per_s: int | None = None) -> Iterator[Cluster]:
    """The rate is that of each disk in the first region."""
    keyspaces: dict[str, Settings] = {name: {"merge": "redis"} for name in (KEYSPACE, *FOR_SCRIPTS)}
    with Cluster("stress", binary, keyspaces | {"values": {"merge": "lww"}}) as cluster:
        cluster.partitions = 16
        first, *_ = [cluster.add_region(name) for name in regions]
        if mb_per_s:
            replace_disk(first, "WRITE_MB_PER_S", mb_per_s)

        cluster.start()
        yield cluster


def leader_of(cluster: Cluster, keyspace: str) -> Server:
    """The first node, if there is no leader."""
    first = cluster.members[0]
    [address] = first.get_json(f"/v1/leaders/{keyspace}")["leaders"]
    return next((node for node in cluster.members if address == f"{HOST}:{node.http}"), first)


def redis_group(cluster: Cluster) -> Group:
    nodes = cluster.members[:3]
    ports = [node.port for node in nodes]
    readers = Clients(ports, lambda: redis("GET", key()))
    writers = Clients(ports, lambda: redis("SET", key(), "v"))
    return Group(nodes, lambda: leader_of(cluster, KEYSPACE), readers, writers)


@contextmanager
def etcd_group(binary: Path) -> Iterator[Group]:
    with Workspace("stress") as workspace:
        nodes = Etcd.start_cluster(workspace, binary)
        ports = [node.port for node in nodes]
        readers = Clients(ports, lambda: etcd("range", key=key()))
        writers = Clients(ports, lambda: etcd("put", key=key(), value="v"))
        yield Group(nodes, lambda: next(filter(Etcd.is_leader, nodes), nodes[0]), readers, writers)


async def pause(nodes: Sequence[Server], seconds: float) -> None:
    for node in nodes:
        node.process.send(signal.SIGSTOP)
    await asyncio.sleep(seconds)
    for node in nodes:
        node.process.send(signal.SIGCONT)


@contextmanager
def slow_syncs(nodes: Sequence[Server], millis: int) -> Iterator[None]:
    """Uses strace, because etcd does not call the C library."""
    options = f"-f -qq -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_exit={millis}ms".split()
    tracers = [subprocess.Popen(["strace", *options, "-p", str(node.process.pid)]) for node in nodes]
    try:
        yield
        if any(tracer.poll() is not None for tracer in tracers):
            raise RuntimeError("a node has ended, or strace may not attach to it")
    finally:
        for tracer in tracers:
            tracer.kill()
            tracer.wait()
