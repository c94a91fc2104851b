"""Redis clients that write random values in one region, and look for them in another."""

import itertools
import math
import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus

from harness import resp
from harness.http import ErrorStatus
from harness.resp import Command
from harness.servers import ERRORS
from harness.waiting import seconds_until, wait
from wan.cluster import WanCluster

VALUE_BYTES = 25_000
PIPELINE_MAX = 500
PIPELINE_BYTES = 1_000_000
READS_MAX = 50  # in a pipeline, if the node may have to load large values from its disk
POLL_S = 0.02
LEVEL_LAG_S = 1.0
# Each value begins with a rising number, by which a reader recognises it or a later one.
VERSION_BYTES = 4
VERSIONS = itertools.count(1)


@dataclass(slots=True)
class Write:
    read: Command
    version: bytes
    size: int
    acked_at: float


class Connection:
    """Goes to the next node of its region after an error."""

    def __init__(self, cluster: WanCluster, region: str, keyspace: str) -> None:
        self.nodes = itertools.cycle(cluster.region(region))
        self.keyspace = keyspace
        self.current: resp.Connection | None = None

    def call(self, commands: Sequence[Command]) -> list[bytes] | None:
        """The replies of a pipeline, or None after any error."""
        try:
            self.current = self.current or resp.Connection(next(self.nodes).port, self.keyspace, timeout_s=30)
            return self.current.call(commands)
        except ERRORS:
            if self.current:
                self.current.close()
            self.current = None
            return None

    def shows(self, writes: Sequence[Write]) -> list[bool]:
        replies = self.call([write.read for write in writes]) or [b""] * len(writes)
        return [reply >= write.version for reply, write in zip(replies, writes, strict=True)]

    def shows_all(self, writes: Sequence[Write]) -> bool:
        return all(self.shows(writes))


class Writer:
    """Remembers each acknowledged write. With `hash_key`, it writes the fields of that hash instead of keys."""

    def __init__(self, cluster: WanCluster, region: str = "a", keyspace: str = "data", hash_key: bytes = b"") -> None:
        self.cluster = cluster
        self.keyspace = keyspace
        self.hash_key = hash_key
        self.connection = Connection(cluster, region, keyspace)
        self.prefix = next(VERSIONS)
        self.new_keys = itertools.count()
        self.writes: list[Write] = []
        self.make_value: Callable[[int], bytes] = random.randbytes

    def write(self, keys: Iterable[int], size: int) -> None:
        names = (b"%d:%d" % (self.prefix, key) for key in keys)
        while batch := list(itertools.islice(names, min(PIPELINE_MAX, math.ceil(PIPELINE_BYTES / size)))):
            self._write_batch(batch, size)

    def fill(self, total_bytes: float, size: int = VALUE_BYTES) -> None:
        self.write(itertools.islice(self.new_keys, math.ceil(total_bytes / size)), size)

    @contextmanager
    def steady(self, mbit: float, size: int = VALUE_BYTES, keys: int = 0) -> Iterator[None]:
        """Writes at this rate in the background: new keys, or a number of `keys` again and again."""
        stop = threading.Event()

        def work() -> None:
            began = time.monotonic()
            done = 0
            while not stop.wait(POLL_S):
                due = int((time.monotonic() - began) * mbit * 1e6 / 8 / size)
                self.write([random.randrange(keys) if keys else next(self.new_keys) for _ in range(due - done)], size)
                done = due

        thread = threading.Thread(target=work, daemon=True)
        thread.start()
        try:
            yield
            if not thread.is_alive():
                raise RuntimeError("the cluster has stopped taking writes")
        finally:
            stop.set()
        thread.join()

    def written_bytes(self) -> int:
        return sum(write.size for write in self.writes)

    def missing_bytes(self, region: str) -> int:
        """Reads all acknowledged writes in a region."""
        connection = Connection(self.cluster, region, self.keyspace)
        missing = 0
        for start in range(0, len(self.writes), READS_MAX):
            batch = self.writes[start : start + READS_MAX]
            missing += sum(write.size for write, is_shown in zip(batch, connection.shows(batch), strict=True) if not is_shown)
        return missing

    def _write_batch(self, names: list[bytes], size: int) -> None:
        version = next(VERSIONS).to_bytes(VERSION_BYTES)
        verb = (b"HSET", self.hash_key) if self.hash_key else (b"SET",)
        commands = [(*verb, name, version + self.make_value(size - VERSION_BYTES)) for name in names]
        wait("a write is acknowledged", lambda: self.cluster.closed.is_set() or self.connection.call(commands))

        for name in names:
            read = (b"HGET", self.hash_key, name) if self.hash_key else (b"GETRANGE", name, b"0", b"%d" % (VERSION_BYTES - 1))
            self.writes.append(Write(read, version, size, time.monotonic()))


class Watcher:
    """Follows the later writes of a writer in another region. Lag is the age of the oldest one that the region does not show."""

    def __init__(self, writer: Writer, region: str = "b") -> None:
        self.writer = writer
        self.connection = Connection(writer.cluster, region, writer.keyspace)
        self.oldest_missing = len(writer.writes)
        self.peak_s = 0.0
        threading.Thread(target=self._follow, daemon=True).start()

    def lag_s(self) -> float:
        index = self.oldest_missing
        return time.monotonic() - self.writer.writes[index].acked_at if index < len(self.writer.writes) else 0

    def peak_lag_s(self) -> float:
        """The longest lag since the last call."""
        peak = max(self.peak_s, self.lag_s())
        self.peak_s = 0
        return peak

    def is_level(self) -> bool:
        return self.lag_s() < LEVEL_LAG_S

    def has_all(self) -> bool:
        return self.oldest_missing == len(self.writer.writes)

    def _follow(self) -> None:
        # While the oldest write is missing, it is the only one to be read.
        count = 1
        while not self.writer.cluster.closed.is_set():
            writes = self.writer.writes[self.oldest_missing : self.oldest_missing + count]
            found = sum(itertools.takewhile(bool, self.connection.shows(writes)))
            self.peak_s = max(self.peak_s, self.lag_s())
            self.oldest_missing += found
            if found == count:
                count = min(2 * count, PIPELINE_MAX)
            else:
                count = 1
                time.sleep(POLL_S)


def outlast_log(cluster: WanCluster) -> None:
    """Overwrites a few keys in a until its short logs have lost all earlier changes, which the change feed tells."""
    node = cluster.region("a")[0]
    position = node.get_json("/v1/changes/data?after=now")["next"]
    connection = Connection(cluster, "a", "data")
    # A log holds keys, not values. These fill it quickly, reach all partitions, and compress to nearly nothing.
    commands = [(b"SET", b"%08000d" % number, b"") for number in range(cluster.partitions**2)]

    def overwrite() -> bool:
        for _ in range(200):
            connection.call(commands)

        try:
            node.request(f"GET /v1/changes/data?limit=1&after={position}")
        except ErrorStatus as error:
            return error.status == HTTPStatus.GONE
        return False

    wait("the change log is truncated", overwrite)


def quiet_bytes(cluster: WanCluster, limit_s: float) -> int:
    """The bytes on all links once they are nearly idle, because copies may still travel after the first has arrived."""
    total = 0

    def is_quiet() -> bool:
        nonlocal total
        total = cluster.relay.sent_bytes()
        time.sleep(2)
        return cluster.relay.sent_bytes() - total < 20_000 * cluster.nodes_per_region**2

    seconds_until(is_quiet, limit_s)
    return total
