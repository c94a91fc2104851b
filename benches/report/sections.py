"""The sections of a run, in their order."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from report import catch_up, failover, peers, regions
from report.programs import LOAD, Setup
from report.results import Row


@dataclass
class Plan:
    """`turn` measures once, on new servers. Without its `tools` it cannot run, and it leaves out the `peers` that are missing."""

    turn: Callable[[Setup], Iterator[Row]]
    tools: tuple[str, ...] = ()
    peers: tuple[str, ...] = ()


SECTIONS = {
    "regions": Plan(regions.regions, tools=(LOAD,), peers=("redis-server",)),
    "failover": Plan(failover.failover, peers=("etcd",)),
    "catch-up": Plan(catch_up.catch_up),
    "etcd": Plan(peers.etcd, tools=(LOAD,), peers=("etcd",)),
    "redis": Plan(peers.redis, tools=("redis-benchmark",), peers=("redis-server", "valkey-server", "kvrocks")),
}
