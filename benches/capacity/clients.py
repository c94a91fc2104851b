"""Redis clients that write random values, and check what they read."""

import itertools
import random
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass

HOST = "127.0.0.1"
# Values are slices of this. No block or message is long enough to gain from their overlaps.
NOISE = random.Random(1).randbytes(64 << 20)

Command = Sequence[bytes]


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((HOST, port), timeout=120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def close(self) -> None:
        self.replies.close()
        self.socket.close()

    def call(self, commands: Sequence[Command]) -> list[bytes]:
        parts = []
        for command in commands:
            parts.append(b"*%d\r\n" % len(command))
            parts += [b"$%d\r\n%b\r\n" % (len(word), word) for word in command]

        self.socket.sendall(b"".join(parts))
        return [self._reply() for _ in commands]

    def _reply(self) -> bytes:
        line = self.replies.readline()
        if not line:
            raise ConnectionError("the server has closed the connection")
        if line.startswith(b"-"):
            raise RuntimeError(f"a request has failed: {line.decode().strip()}")

        has_value = line.startswith(b"$") and int(line[1:]) >= 0
        return self.replies.read(int(line[1:]) + 2)[:-2] if has_value else b""


@dataclass
class Timing:
    keys_per_s: float
    p99_s: float
    longest_s: float


class Keys:
    """Numbered keys, and the version of each that the server has acknowledged. Version 0 is a missing key."""

    def __init__(self, port: int, total_bytes: float, value_bytes: int = 1024) -> None:
        self.port = port
        self.value_bytes = value_bytes
        self.all = range(int(total_bytes / value_bytes))
        self.acknowledged = bytearray(len(self.all))
        self.sent = bytearray(len(self.all))

    def write(self, keys: Iterable[int], version: int) -> Timing:
        return self.run(keys, lambda connection, batch: self.write_batch(connection, batch, version))

    def write_batch(self, connection: Connection, batch: list[int], version: int) -> None:
        for key in batch:
            self.sent[key] = version

        connection.call([(b"SET", b"%d" % key, self._value(key, version)) if version else (b"DEL", b"%d" % key) for key in batch])
        for key in batch:
            self.acknowledged[key] = version

    def check_batch(self, connection: Connection, batch: list[int]) -> None:
        versions = [self.acknowledged[key] for key in batch]
        values = connection.call([(b"GET", b"%d" % key) for key in batch])

        for key, version, value in zip(batch, versions, values, strict=True):
            if value not in (self._value(key, version), self._value(key, self.sent[key])):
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
            with closing(Connection(self.port)) as connection:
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

        ordered = sorted(times) or [0]
        return Timing(count / (time.monotonic() - began), ordered[len(ordered) * 99 // 100], ordered[-1])

    def _value(self, key: int, version: int) -> bytes:
        start = hash((key, version)) % (len(NOISE) - self.value_bytes)
        return NOISE[start : start + self.value_bytes] if version else b""
