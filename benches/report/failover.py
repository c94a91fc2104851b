"""How long writes pause when a leader or a whole region is killed."""

import asyncio
import itertools
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from harness.cluster import Cluster, Node
from harness.servers import Etcd, Server
from harness.topologies import EXAMPLES, cluster_like
from harness.workspace import HOST, Workspace
from report.programs import Setup, version_of
from report.regions import SETTLE_S
from report.results import Row
from stress.traffic import Clients, Tally, etcd, key, redis

RATE = 50  # writes a second, so the shortest possible pause is 20 ms
BEFORE_S = 1
TIMEOUT_S = 2
COLUMN = "longest pause, s"


def failover(setup: Setup) -> Iterator[Row]:
    """the pause of writes when a leader or a region is killed"""
    with cluster_like(EXAMPLES / "local.toml", setup.binary) as cluster:
        cluster.start()
        time.sleep(SETTLE_S)

        yield kill_leader(cluster)
        yield from kill_region(cluster)

    if program := setup.find("etcd"):
        yield kill_etcd_leader(program)


def kill_leader(cluster: Cluster) -> Row:
    leader = await_leader(cluster, "redis")
    survivors = [node for node in cluster.region("us-east") if node is not leader]
    [pause_s] = pauses_s([leader], [redis_writers(survivors, "redis")], after_s=3)

    leader.start()
    return Row("failover", "Sterna: the leader's node dies", {COLUMN: pause_s})


def kill_region(cluster: Cluster) -> Iterator[Row]:
    await_leader(cluster, "strong")
    writers = [redis_writers(cluster.region("eu-west"), keyspace) for keyspace in ("redis", "strong")]
    ordinary_s, strong_s = pauses_s(cluster.region("us-east"), writers, after_s=8)

    yield Row("failover", "Sterna: another region dies", {COLUMN: ordinary_s})
    yield Row("failover", "Sterna, strong: the leading region dies", {COLUMN: strong_s})


def kill_etcd_leader(program: Path) -> Row:
    with Workspace("failover") as workspace:
        members = Etcd.start_cluster(workspace, program)
        leaders = [member for member in members if member.is_leader()]
        ports = [member.port for member in members if member not in leaders]
        writers = Clients(ports, lambda: etcd("put", key=key(), value="v"), timeout_s=TIMEOUT_S)

        if len(leaders) != 1:
            raise RuntimeError(f"etcd has {len(leaders)} leaders")
        [pause_s] = pauses_s(leaders, [writers], after_s=4)
        return Row("failover", f"etcd {version_of(program)}: the leader's node dies", {COLUMN: pause_s})


def await_leader(cluster: Cluster, keyspace: str) -> Node:
    """Waits until a node of us-east leads the only partition of the keyspace."""
    nodes = {f"{HOST}:{node.http}": node for node in cluster.region("us-east")}
    address = None

    def is_led_there() -> bool:
        nonlocal address
        [address] = cluster.members[0].get_json(f"/v1/leaders/{keyspace}")["leaders"]
        return address in nodes

    cluster.wait(f"us-east leads the keyspace {keyspace}", is_led_there)
    return nodes[str(address)]


def redis_writers(nodes: Sequence[Node], keyspace: str) -> Clients:
    ports = [node.port for node in nodes]
    return Clients(ports, lambda: redis("SET", key(), "v"), login=redis("AUTH", keyspace, "any"), timeout_s=TIMEOUT_S)


def pauses_s(victims: Sequence[Server], groups: list[Clients], after_s: float) -> list[float]:
    """Kills the victims while all groups write. Returns the longest time between two acknowledged writes of each group."""
    killed_at = time.monotonic() + BEFORE_S

    def kill() -> None:
        for victim in victims:
            victim.kill()

    tallies = asyncio.run(write_during(kill, groups, after_s))

    # Otherwise the longest pause would be the one that has no end, or no beginning.
    for tally in tallies:
        times = tally.served_at
        if not times or times[0] > killed_at or times[-1] < killed_at + after_s - 0.5:
            raise RuntimeError(f"writes did not succeed both before the fault and {after_s} s after it: {tally}")
    return [max(later - earlier for earlier, later in itertools.pairwise(tally.served_at)) for tally in tallies]


async def write_during(fault: Callable[[], None], groups: list[Clients], after_s: float) -> list[Tally]:
    writes = asyncio.gather(*(clients.offer(RATE, BEFORE_S + after_s) for clients in groups))
    await asyncio.sleep(BEFORE_S)

    # A kill waits for the end of its process, and the clients must go on meanwhile.
    await asyncio.to_thread(fault)
    return await writes
