"""Three nodes of Sterna or of etcd, and the faults of their machines."""

import asyncio
import json
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from clients import HOST
from nodes import Cluster
from protocols import ERRORS, KEYSPACE, request
from servers import Server, wait
from traffic import Clients, etcd, key, redis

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
    cluster = Cluster(binary, "redis", patience_s=120)
    cluster.partitions = 16
    cluster.keyspaces |= dict.fromkeys(FOR_SCRIPTS, "redis") | {"values": "lww"}
    try:
        first, *_ = [cluster.add_region(name) for name in regions]
        if mb_per_s:
            library = cluster.folder / "disk.so"
            subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).parent / "../capacity/disk.c"], check=True)
            for node in first:
                node.environment |= {"LD_PRELOAD": str(library), "WRITE_MB_PER_S": str(mb_per_s)}

        cluster.run("cert init --certs certs --cluster day")
        cluster.launch_new(cluster.members)
        cluster.await_ready(cluster.members)
        yield cluster
    finally:
        cluster.close(keeps_logs=False)


def leader_of(cluster: Cluster, keyspace: str) -> Server:
    """The first node, if there is no leader."""
    first = cluster.members[0]
    [address] = json.loads(request(first.http, "GET", f"/v1/leaders/{keyspace}"))["leaders"]
    return next((node for node in cluster.members if address == f"{HOST}:{node.http}"), first)


def redis_group(cluster: Cluster) -> Group:
    nodes = cluster.members[:3]
    ports = [node.port for node in nodes]
    readers = Clients(ports, lambda: redis("GET", key()))
    writers = Clients(ports, lambda: redis("SET", key(), "v"))
    return Group(nodes, lambda: leader_of(cluster, KEYSPACE), readers, writers)


@contextmanager
def etcd_group(binary: Path) -> Iterator[Group]:
    with ExitStack() as stack:
        nodes = [stack.enter_context(Server(binary, data_bytes=0)) for _ in range(3)]
        peers = {node: f"http://{HOST}:{node.free_port()}" for node in nodes}
        members = ",".join(f"{node.port}={url}" for node, url in peers.items())

        for node, peer in peers.items():
            client = f"http://{HOST}:{node.port}"
            arguments = f"""--name {node.port} --logger zap --log-outputs log --initial-cluster {members} --listen-peer-urls {peer}
                --initial-advertise-peer-urls {peer} --listen-client-urls {client} --advertise-client-urls {client}"""
            node.process = subprocess.Popen([binary, *arguments.split()], cwd=node.folder)
            node.cleanup.callback(node.kill)

        def leads(node: Server) -> bool:
            with suppress(*ERRORS):
                return "\netcd_server_is_leader 1" in request(node.port, "GET", "/metrics")
            return False

        wait("etcd has a leader", lambda: any(map(leads, nodes)), 60)
        ports = [node.port for node in nodes]
        readers = Clients(ports, lambda: etcd("range", key=key()))
        writers = Clients(ports, lambda: etcd("put", key=key(), value="v"))
        yield Group(nodes, lambda: next(filter(leads, nodes), nodes[0]), readers, writers)


async def pause(nodes: Sequence[Server], seconds: float) -> None:
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    await asyncio.sleep(seconds)
    for node in nodes:
        node.process.send_signal(signal.SIGCONT)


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
