"""Clients that send at a fixed rate, whether or not their earlier requests were answered."""

import asyncio
import itertools
import json
import random
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from harness.http import encode_request
from harness.keys import NOISE
from harness.resp import encode
from harness.workspace import HOST

TIMEOUT_S = 30
KEYS = 1000

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def key() -> str:
    return str(random.randrange(KEYS))


def value(size: int) -> bytes:
    start = random.randrange(len(NOISE) - size)
    return NOISE[start : start + size]


def redis(*words: str | bytes) -> bytes:
    return encode([[word.encode() if isinstance(word, str) else word for word in words]])


def etcd(call: str, **fields: str) -> bytes:
    encoded = {name: b64encode(text.encode()).decode() for name, text in fields.items()}
    return encode_request(f"POST /v3/kv/{call}", json.dumps(encoded).encode())


async def exchange(stream: Stream, request: bytes) -> str | None:
    """Returns the error, if the reply is one."""
    reader, writer = stream
    writer.write(request)
    line = await reader.readuntil(b"\r\n")

    if not line.startswith(b"HTTP"):
        if line.startswith(b"$") and int(line[1:]) >= 0:
            await reader.readexactly(int(line[1:]) + 2)
        return line[1:].split()[0].decode() if line.startswith(b"-") else None

    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    if b"transfer-encoding: chunked" in head:
        await reader.readuntil(b"\r\n0\r\n")
        while await reader.readuntil(b"\r\n") != b"\r\n":
            pass
    else:
        await reader.readexactly(int(head.partition(b"content-length:")[2].partition(b"\r")[0] or 0))

    status = line.split()[1].decode()
    return None if status in ("200", "204", "404") else status


async def bulk_load(port: int, commands: list[bytes]) -> int:
    """Sends Redis commands and closes the sending side, as `nc -N` does. Returns how many have succeeded."""
    reader, writer = await asyncio.open_connection(HOST, port)
    writer.writelines(commands)
    writer.write_eof()

    replies = await reader.read()
    writer.close()
    return replies.count(b"+OK\r\n")


async def fire_and_forget(port: int, command: bytes, count: int) -> None:
    """Sends a command once a second, each time on a connection that it closes at once."""
    for _ in range(count):
        _, writer = await asyncio.open_connection(HOST, port)
        writer.write(command)
        writer.close()
        await asyncio.sleep(1)


@dataclass
class Tally:
    waits_s: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)
    served_in_time: int = 0
    served_at: list[float] = field(default_factory=list)

    def wait_s(self, quantile: float) -> float:
        ordered = sorted(self.waits_s) or [0]
        return ordered[int(quantile * (len(ordered) - 1))]

    def __str__(self) -> str:
        errors = ", ".join(f"{count} x {error}" for error, count in self.errors.items()) or "no errors"
        return f"{len(self.waits_s)} served, {errors}, median {1000 * self.wait_s(0.5):.0f} ms, longest {self.wait_s(1):.2f} s"


class Clients:
    """They use the ports in turns, and open as many connections as they need. After a timeout, they close that connection."""

    def __init__(
        self, ports: list[int], request: Callable[[], bytes], login: bytes = b"", tries: int = 1, timeout_s: float = TIMEOUT_S
    ) -> None:
        self.ports = itertools.cycle(ports)
        self.idle: dict[int, list[Stream]] = {port: [] for port in ports}
        self.request = request
        self.login = login
        self.tries = tries
        self.timeout_s = timeout_s

    async def offer(self, rate: float, seconds: float, after_s: float = 0) -> Tally:
        tally = Tally()
        began = time.monotonic() + after_s
        async with asyncio.TaskGroup() as calls:
            for number in range(int(rate * seconds)):
                await asyncio.sleep(began + number / rate - time.monotonic())
                calls.create_task(self._call(tally, began + seconds))
        return tally

    async def saturate(self, clients: int, seconds: float) -> Tally:
        """Each client waits for its last answer."""
        tally = Tally()
        end = time.monotonic() + seconds

        async def work() -> None:
            while time.monotonic() < end:
                await self._call(tally, end)

        await asyncio.gather(*(work() for _ in range(clients)))
        return tally

    async def _call(self, tally: Tally, end: float) -> None:
        began = time.monotonic()
        request = self.request()

        for _ in range(self.tries):
            try:
                error = await asyncio.wait_for(self._try(request), self.timeout_s)
            except (OSError, EOFError) as failure:
                error = type(failure).__name__

            if not error:
                tally.waits_s.append(time.monotonic() - began)
                tally.served_in_time += time.monotonic() <= end
                tally.served_at.append(time.monotonic())
                return
        tally.errors[str(error)] += 1

    async def _try(self, request: bytes) -> str | None:
        port = next(self.ports)
        if self.idle[port]:
            stream = self.idle[port].pop()
        else:
            stream = await asyncio.open_connection(HOST, port)
            if self.login and (error := await exchange(stream, self.login)):
                return error

        try:
            error = await exchange(stream, request)
        except asyncio.CancelledError:
            stream[1].close()
            raise

        self.idle[port].append(stream)
        return error
