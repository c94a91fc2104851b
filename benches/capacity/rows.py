"""The rows of the benchmark. Each has one node with one Redis partition."""

import itertools
import random
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from capacity.node import UnsyncedWrites, one_kvrocks, one_node, start
from harness.cluster import Node
from harness.keys import Keys, Timing
from harness.preload import replace_disk
from harness.report import Figure
from harness.resp import Connection
from harness.servers import Server
from harness.waiting import wait

SCALE = 1024
CRASHES_PER_PASS = 4
DISK_RESERVE_BYTES = 768 << 20  # between the defaults of disk_low_bytes and disk_full_bytes


@dataclass
class Options:
    binary: Path
    gigabytes: float | None
    seconds: float

    def size(self, usual_gigabytes: float) -> float:
        return (self.gigabytes or usual_gigabytes) * 1e9


Figures = Iterator[Figure]


def full(options: Options) -> Figures:
    """30 GB of values of 1 KiB are loaded and overwritten, then overwritten and read during a scrub; then kill -9"""
    size = options.size(30)
    with one_node(options.binary, size) as (_, node):
        start(node)
        keys = Keys(node.port, size)
        yield from load_and_overwrite(node, keys, options, stall_max_s=2)
        yield Figure("memory, GB", node.peak_memory_gb(), at_most=1.5)

        def write_or_read(connection: Connection, batch: list[int]) -> None:
            if random.getrandbits(1):
                keys.write_batch(connection, batch, 3)
            else:
                keys.check_batch(connection, batch)

        node.request("POST /v1/scrub")
        with samples_of(node.disk_gb) as disk:
            yield from timed("during a scrub", keys.run(keys.at_random(options.seconds), write_or_read), stall_max_s=2)
        yield Figure("during a scrub: disk, GB", max(disk))
        yield Figure("during a scrub: memory, GB", node.peak_memory_gb(), at_most=1.5)

        yield from restart(node)
        keys.run(keys.at_random(5), keys.check_batch)


def kvrocks(options: Options) -> Figures:
    """BINARY is Kvrocks, which syncs each write: 3 GB are loaded and overwritten"""
    size = options.size(3)
    with one_kvrocks(options.binary, size) as server:
        start(server)
        yield from load_and_overwrite(server, Keys(server.port, size), options, stall_max_s=None)


def bulk(options: Options) -> Figures:
    """5 GB of values of 16 KiB are loaded; then kill -9"""
    size = options.size(5)
    with one_node(options.binary, size) as (_, node):
        start(node)
        keys = Keys(node.port, size, 16 << 10)
        with samples_of(lambda: node.disk_gb("store/*.jnl")) as journals:
            yield from timed("load", keys.write(keys.all, 1), stall_max_s=2)

        yield Figure("journals, GB", max(journals), at_most=0.27)
        yield Figure("memory, GB", node.peak_memory_gb(), at_most=1.5)
        yield from restart(node)
        keys.run(keys.at_random(5), keys.check_batch)


def cold(options: Options) -> Figures:
    """0.3 GB; each read of the disk takes 20 ms; 32 clients read random keys, and one reads a cached key"""
    size = options.size(0.3)
    with one_node(options.binary, size) as (_, node):
        start(node)
        keys = Keys(node.port, size)
        keys.write(keys.all, 1)

        node.kill()
        replace_disk([node], "SLOW_READ_MS", 20)
        start(node)
        keys.run(itertools.chain([0], keys.at_random(3)), keys.check_batch, clients=32, pipeline=1)

        with ThreadPoolExecutor() as threads:
            cached = threads.submit(keys.run, (0 for _ in keys.at_random(10)), keys.check_batch, clients=1, pipeline=1)
            others = keys.run(keys.at_random(10), keys.check_batch, clients=32, pipeline=1)

        yield Figure("cold keys a second", others.keys_per_s, at_least=190)
        yield Figure("cached key: longest wait, s", cached.result().longest_s, at_most=0.2)


def space(options: Options) -> Figures:
    """half of 1.5 GB of values of 16 KiB is deleted"""
    size = options.size(1.5)
    with one_node(options.binary, size) as (_, node):
        start(node)
        keys = Keys(node.port, size, 16 << 10)
        keys.write(keys.all, 1)
        keys.write(keys.all[::2], 0)

        with samples_of(node.disk_gb) as disk:
            seconds = wait("the space returns", lambda: node.disk_gb("store/keyspaces/**/*") < 0.6 * size / 1e9)

        yield Figure("tables have 1.2 times the values after, s", seconds)
        yield Figure("disk after the deletes, GB", disk[0])
        yield Figure("most disk since then, GB", max(disk), at_most=disk[0] + size / 2e9)
        keys.run(keys.all, keys.check_batch)


def room(options: Options) -> Figures:
    """0.8 GB are to grow without room, and then with hardly enough, while a client writes. Nothing else may use the disk"""
    size = options.size(0.8)
    with one_node(options.binary, size) as (cluster, node):
        start(node)
        keys = Keys(node.port, size, 4000)
        keys.write(keys.all, 1)

        def write_slowly(connection: Connection, batch: list[int]) -> None:
            keys.write_batch(connection, batch, 2)
            time.sleep(0.05)

        keys.run(keys.at_random(30), write_slowly, clients=1, pipeline=1)

        for share in (0.5625, 1.1):
            low = int(shutil.disk_usage(cluster.folder).free - share * size)
            cluster.limits = {"disk_low_bytes": low, "disk_full_bytes": low - DISK_RESERVE_BYTES}
            cluster.apply()

            # The store reads its limits at the start.
            node.kill()
            start(node)

            with ThreadPoolExecutor() as threads, samples_of(lambda: shutil.disk_usage(cluster.folder).free) as free:
                growth = threads.submit(cluster.attempt, "keyspace grow redis --partitions 16 --yes")
                keys.run(keys.at_random(options.seconds), write_slowly, clients=1, pipeline=1)

            ending = growth.result().output.strip().splitlines()[-1]
            print(f"  with {share * size / 1e6:.0f} MB above disk_low_bytes: {ending}")
            yield Figure("least space above the limit, MB", (min(free) - low) / 1e6)
            yield Figure("space above it in the end, MB", (free[-1] - low) / 1e6, at_least=0)

        keys.run(keys.all, keys.check_batch)


def scaled(options: Options) -> Figures:
    """with all sizes divided by 1,024, the equivalent of 1,000 GB is loaded and overwritten, with kills and power failures"""
    size = options.size(1000) / SCALE
    with one_node(options.binary, size) as (_, node):
        node.environment["STERNA_TEST_STORE_SCALE"] = str(SCALE)
        unsynced = UnsyncedWrites(node)
        start(node)
        keys = Keys(node.port, size)

        harmed_files = 0
        for version in (1, 2):
            for crash in range(CRASHES_PER_PASS):
                write_until_killed(node, keys, version, count=len(keys.all) // (CRASHES_PER_PASS + 1))
                if crash > 0:
                    harmed_files += unsynced.lose()
                unsynced.keep()
                start(node)

            # No acknowledged write is repeated, so the check finds what any crash has lost.
            yield from timed(f"end of pass {version}", keys.write(lacking(keys, version), version), stall_max_s=None)
            keys.run(keys.all, keys.check_batch)

        node.request("POST /v1/scrub")
        wait("the scrub has ended", lambda: node.metric("scrub_passes_total"), limit_s=300 + size / 1e6)
        yield Figure("files that have lost unsynced writes", harmed_files)
        yield Figure("bytes in tables per byte", node.metric("store_bytes") / size)


def write_until_killed(node: Node, keys: Keys, version: int, count: int) -> None:
    killer = threading.Timer(random.uniform(0, 0.05), node.kill)

    def keys_with_kill() -> Iterator[int]:
        left = lacking(keys, version)
        yield from itertools.islice(left, count)
        killer.start()
        yield from left

    with suppress(ConnectionError):
        keys.write(keys_with_kill(), version)

    if not killer.ident:
        raise RuntimeError("the node has ended before it was killed, or --gigabytes is too small")
    killer.join()


def lacking(keys: Keys, version: int) -> Iterator[int]:
    return (key for key in keys.all if keys.acknowledged[key] != version)


def load_and_overwrite(server: Server, keys: Keys, options: Options, stall_max_s: float | None) -> Figures:
    # In the order of their numbers, keys would reach a server that sorts them almost sorted.
    shuffled = (key * 2_654_435_761 % len(keys.all) for key in keys.all)
    yield from timed("load", keys.write(shuffled, 1), stall_max_s)

    written_before = server.process.counter("io", "write_bytes")
    with samples_of(server.disk_gb) as disk:
        timing = keys.write(keys.at_random(options.seconds), 2)
    written = server.process.counter("io", "write_bytes") - written_before

    yield from timed("overwrite", timing, stall_max_s)
    yield Figure("overwrite: bytes written per byte", written / (timing.keys_per_s * options.seconds * keys.value_bytes))
    yield Figure("overwrite: disk, GB", max(disk))


def restart(node: Node) -> Figures:
    node.kill()
    yield Figure("serves after kill -9, s", start(node), at_most=15)

    # The start does not wait for these threads, and they read the more the longer it takes.
    in_background = node.process.bytes_read_by_threads({"fjall:worker", "sterna-compact", "sterna-scrub"})
    yield Figure("read by the start, GB", (node.process.counter("io", "rchar") - in_background) / 1e9, at_most=1)
    yield Figure("read by merges and the scrub meanwhile, GB", in_background / 1e9)


def timed(what: str, timing: Timing, stall_max_s: float | None) -> Figures:
    yield Figure(f"{what}: keys a second", timing.keys_per_s)
    yield Figure(f"{what}: p99, ms", timing.p99_s * 1000)
    yield Figure(f"{what}: longest wait, s", timing.longest_s, at_most=stall_max_s)


@contextmanager
def samples_of(measure: Callable[[], float]) -> Iterator[list[float]]:
    samples = [measure()]
    stop = threading.Event()

    def work() -> None:
        while not stop.is_set():
            time.sleep(0.25)
            samples.append(measure())

    with ThreadPoolExecutor() as threads:
        sampling = threads.submit(work)
        try:
            yield samples
        finally:
            stop.set()
        sampling.result()


ALL: list[Callable[[Options], Figures]] = [full, kvrocks, bulk, cold, space, room, scaled]
