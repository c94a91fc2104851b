"""Numbered keys with random values, which Redis clients write as fast as they can, and check when they read them."""

import itertools
import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from harness.report import percentile
from harness.resp import Connection

# Values are slices of this. No block or message is long enough to gain from their overlaps.
NOISE = random.Random(1).randbytes(64 << 20)


@dataclass
class Timing:
    keys_per_s: float
    p99_s: float
    longest_s: float


class Keys:
    """Numbered keys, and the version of each that the server has acknowledged. Version 0 is a missing key."""

    def __init__(self, port: int, total_bytes: float, value_bytes: int = 1024, keyspace: str | None = None) -> None:
        self.port = port
        self.keyspace = keyspace
        self.value_bytes = value_bytes
        self.all = range(int(total_bytes / value_bytes))
        self.acknowledged = bytearray(len(self.all))
        self.sent = bytearray(len(self.all))

    def write(self, keys: Iterable[int], version: int) -> Timing:
        return self.run(keys, lambda connection, batch: self.write_batch(connection, batch, version))

    def write_batch(self, connection: Connection, batch: list[int], version: int) -> None:
        for key in batch:
            self.sent[key] = version

        connection.call([(b"SET", b"%d" % key, self.value(key, version)) if version else (b"DEL", b"%d" % key) for key in batch])
        for key in batch:
            self.acknowledged[key] = version

    def check_batch(self, connection: Connection, batch: list[int]) -> None:
        versions = [self.acknowledged[key] for key in batch]
        values = connection.call([(b"GET", b"%d" % key) for key in batch])

        for key, version, value in zip(batch, versions, values, strict=True):
            if value not in (self.value(key, version), self.value(key, self.sent[key])):
                raise RuntimeError(f"key {key} has lost its version {version}")

    def at_random(self, seconds: float) -> Iterator[int]:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            yield random.choice(self.all)

    def run(self, keys: Iterable[int], step: Callable[[Connection, list[int]], None], clients: int = 8, pipeline: int = 32) -> Timing:
        """Each client takes the next keys, and has one pipeline at a time. The times are those of the steps."""
        left = iter(keys)
        turn = threading.Lock()
        stop = threading.Event()
        times: list[float] = []

        def next_batch() -> list[int]:
            with turn:
                return [] if stop.is_set() else list(itertools.islice(left, pipeline))

        def work(_: int) -> int:
            done = 0
            with Connection(self.port, self.keyspace) as connection:
                while batch := next_batch():
                    sent_at = time.monotonic()
                    step(connection, batch)
                    times.append(time.monotonic() - sent_at)
                    done += len(batch)
            return done

        began = time.monotonic()
        with ThreadPoolExecutor(clients) as threads:
            try:
                count = sum(threads.map(work, range(clients)))
            finally:
                stop.set()

        return Timing(count / (time.monotonic() - began), percentile(times, 99), max(times, default=0))

    def value(self, key: int, version: int) -> bytes:
        start = hash((key, version)) % (len(NOISE) - self.value_bytes)
        return NOISE[start : start + self.value_bytes] if version else b""
