#!/usr/bin/env python3
"""What clients notice of pauses, slow disks and overload, on three real nodes.

Needs Linux, Python 3.15, a C compiler, and for slow syncs strace with the right to attach. The exit code is 1 if Sterna misses a goal.
"""

import asyncio
import resource
import sys
from collections.abc import Awaitable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from harness.cli import make_parser, program, run_main
from harness.cluster import Node
from harness.http import encode_request
from harness.resp import Connection
from stress.systems import FOR_SCRIPTS, Group, etcd_group, leader_of, pause, redis_group, slow_syncs, sterna
from stress.traffic import Clients, bulk_load, fire_and_forget, key, redis, value

VALUE_BYTES = 100_000
LONG_SCRIPT = "local text = string.rep(1, 1e5) for i = 1, 3000 do redis.sha1hex(text) end return 1"


async def observe(name: str, group: Group, seconds: float, *faults: Awaitable[object], rate: float = 60) -> float:
    """Reads and writes at this rate each. Returns the longest wait, which is infinite after an error."""
    loads = asyncio.gather(group.readers.offer(rate, seconds), group.writers.offer(rate, seconds))
    await asyncio.gather(*faults)
    reads, writes = await loads

    print(f"  {name}\n    reads:  {reads}\n    writes: {writes}", flush=True)
    return float("inf") if reads.errors or writes.errors else max(reads.wait_s(1), writes.wait_s(1))


async def pauses(group: Group) -> bool:
    """The leader, and then every node, stops for 0.6, 1.2 and 2 s."""

    async def stop(*, is_all: bool) -> None:
        for seconds in (0.6, 1.2, 2):
            await asyncio.sleep(5)
            await pause(group.nodes if is_all else [group.leader()], seconds)

    of_leader = await observe("the leader pauses", group, 21, stop(is_all=False))
    of_all = await observe("all nodes pause", group, 21, stop(is_all=True))
    return max(of_leader, of_all) < 3


async def disks(group: Group) -> bool:
    """The leader's syncs take 200 ms; all take 250 ms, with one pause; all take 400 ms."""

    async def pause_once() -> None:
        await asyncio.sleep(6)
        await pause([group.leader()], 1)

    waits = [await observe("quick disks", group, 5)]
    with slow_syncs([group.leader()], 200):
        waits.append(await observe("the leader's syncs take 200 ms", group, 15))
        waits.append(await observe("the same, after 15 s", group, 5))
    with slow_syncs(group.nodes, 250):
        waits.append(await observe("all syncs take 250 ms, and the leader pauses", group, 15, pause_once()))
    with slow_syncs(group.nodes, 400):
        waits.append(await observe("all syncs take 400 ms", group, 15))
    return max(waits) < 5


def large_writers(nodes: list[Node], tries: int = 1) -> Clients:
    return Clients([node.http for node in nodes], lambda: encode_request(f"PUT /v1/kv/values/{key()}", value(VALUE_BYTES)), tries=tries)


async def overload(binary: Path) -> bool:
    """Disks of 5 MB/s get 10 and 25 MB/s of PUTs with three tries, beside a quiet keyspace."""
    seconds = 60
    with sterna(binary, mb_per_s=5) as cluster:
        patient = await large_writers(cluster.members).saturate(8, seconds)
    print(f"  8 clients that wait for their answers: {patient}", flush=True)

    is_met = not patient.errors
    for rate in (100, 250):
        with sterna(binary, mb_per_s=5) as cluster:
            writers = large_writers(cluster.members, tries=3)
            heavy, later, longest = await asyncio.gather(
                writers.offer(rate, seconds),
                large_writers(cluster.members).offer(5, 5, after_s=seconds + 5),
                observe(f"a quiet keyspace beside {rate} PUTs a second", redis_group(cluster), seconds, rate=10),
            )

        share = heavy.served_in_time / patient.served_in_time
        print(f"    PUTs:   {share:.0%} of the capacity, {heavy}\n    5 s later: {later}", flush=True)
        is_met &= share >= 0.8 and not later.errors and max(longest, later.wait_s(1)) <= 1
    return is_met


async def hangups(binary: Path) -> bool:
    """Disks of 5 MB/s get 10 MB/s of SETs whose clients hang up after 2.5 s, with three tries, beside other Redis clients."""
    seconds, side_writes = 60, 30

    def large_set() -> bytes:
        return redis("SET", key(), value(VALUE_BYTES))

    with sterna(binary, mb_per_s=5) as cluster:
        patient = await Clients([node.port for node in cluster.members], large_set).saturate(8, seconds)
    print(f"  8 clients that wait for their answers: {patient}", flush=True)

    with sterna(binary, mb_per_s=5) as cluster:
        ports = [node.port for node in cluster.members]
        impatient = Clients(ports, large_set, tries=3, timeout_s=2.5)

        async def load_later() -> int:
            await asyncio.sleep(seconds / 2)
            return await bulk_load(ports[0], [large_set() for _ in range(side_writes)])

        heavy, later, pooled, loaded, _ = await asyncio.gather(
            impatient.offer(100, seconds),
            impatient.offer(10, 10, after_s=seconds + 5),
            Clients(ports, lambda: redis("SET", key(), "v")).offer(1, seconds),
            load_later(),
            fire_and_forget(ports[1], redis("INCR", "forgotten"), side_writes),
        )
        with Connection(ports[1]) as connection:
            forgotten = int(connection.ask("INCRBY forgotten 0"))

    share = heavy.served_in_time / patient.served_in_time
    print(f"  SETs: {share:.0%} of the capacity, {heavy}\n  5 s later: {later}\n  clients that wait for 30 s: {pooled}")
    print(f"  of {side_writes} commands each, {loaded} of a bulk load have run, and {forgotten} whose clients closed at once", flush=True)

    is_normal = not later.errors and later.wait_s(1) <= 1
    return share >= 0.8 and is_normal and not pooled.errors and loaded == forgotten == side_writes


async def scripts(binary: Path) -> bool:
    """Four clients run long scripts in another keyspace with the same leader."""
    with sterna(binary) as cluster:
        group = redis_group(cluster)
        await observe("without scripts", group, 5, rate=10)
        [keyspace, *_] = [name for name in FOR_SCRIPTS if leader_of(cluster, name) is group.leader()]
        login = redis("AUTH", keyspace, "any")

        busy = Clients([group.leader().port], lambda: redis("EVAL", LONG_SCRIPT, "0"), login)
        ran, longest = await asyncio.gather(busy.saturate(4, 10), observe("beside the scripts", group, 10, rate=10))

    print(f"    scripts: {ran}")
    return longest <= 1 and not ran.errors


async def region(binary: Path) -> bool:
    """Another region writes 4 MB/s, and the disks here have 5."""
    with sterna(binary, regions="ab", mb_per_s=5) as cluster:
        others, own, longest = await asyncio.gather(
            large_writers(cluster.members[3:]).offer(40, 90),
            large_writers(cluster.members[:3]).offer(2, 90),
            observe("the slow region", redis_group(cluster), 90, rate=10),
        )

    print(f"    PUTs:   {own}\n  the other region: {others}")
    return longest < 5 and not own.errors and not others.errors


COMPARED = {row.__name__: row for row in (pauses, disks)}
OWN = {row.__name__: row for row in (overload, hangups, scripts, region)}


async def run_row(name: str, binary: Path, etcd: Path | None) -> bool:
    print(f"{name}: Sterna", flush=True)
    if name in OWN:
        return await OWN[name](binary)

    with sterna(binary) as cluster:
        is_met = await COMPARED[name](redis_group(cluster))

    if etcd:
        print(f"{name}: etcd", flush=True)
        with etcd_group(etcd) as group:
            await COMPARED[name](group)
    return is_met


def main() -> bool:
    rows = {**COMPARED, **OWN}
    parser = make_parser(__doc__, "rows", rows)
    parser.add_argument("binary", metavar="BINARY", type=program, help="a release build of sterna")
    parser.add_argument("rows", metavar="ROW", nargs="*", default=[], help="default: all")
    parser.add_argument("--etcd", metavar="BINARY", type=program, help="also run `pauses` and `disks` with this etcd")
    given = parser.parse_intermixed_args()

    if unknown := [name for name in given.rows if name not in rows]:
        parser.error(f"there is no row {unknown[0]}: choose from {', '.join(rows)}")

    # Each waiting request has a connection.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    if missed := [name for name in given.rows or rows if not asyncio.run(run_row(name, given.binary, given.etcd))]:
        print(f"MISSED: {', '.join(missed)}")
    return not missed


if __name__ == "__main__":
    run_main(main)
