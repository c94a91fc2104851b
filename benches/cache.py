"""Measures a cache in three regions; see cache.sh.

A client reads 32 keys at once, and writes those that are missing. Keys have Zipf's distribution. Half of the reads are for keys that all
regions share, and half for keys of the client's region. Redis gets the same reads in the same order.
"""

import argparse
import asyncio
import itertools
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

REGIONS = ("us", "eu", "ap")
ROUND_TRIPS_MS = {("us", "eu"): 70, ("us", "ap"): 150, ("eu", "ap"): 160}
TIMES_WRITTEN = 10
CLIENTS_PER_REGION = 2
PIPELINE = 32
VALUE_BYTES = 1000
# What a key counts in `max_bytes`: its name, its value, and 64 more.
KEY_BYTES = 10 + VALUE_BYTES + 64
# The shared keys, and those of each region, are so many times as many as fit.
KEYS_FACTOR = 10
ZIPF_EXPONENT = 0.99
MIB = 1 << 20

Command = Sequence[bytes]


@dataclass(frozen=True)
class Options:
    binary: Path
    max_bytes: int
    partitions: int
    first_port: int


class Connection:
    """A Redis client for commands whose replies are no arrays."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def open(cls, port: int) -> "Connection":
        return cls(*await asyncio.open_connection("127.0.0.1", port))

    async def call(self, commands: Sequence[Command]) -> list[bytes | None]:
        encoded = (b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words) for words in commands)
        self.writer.write(b"".join(encoded))
        return [await self.receive() for _ in commands]

    async def receive(self) -> bytes | None:
        line = (await self.reader.readuntil(b"\r\n"))[:-2]
        if line.startswith(b"-"):
            raise RuntimeError(line.decode())
        if line == b"$-1":
            return None
        if line.startswith(b"$"):
            return (await self.reader.readexactly(int(line[1:]) + 2))[:-2]
        return line[1:]

    async def info(self, section: str, name: str) -> int:
        [text] = await self.call([[b"INFO", section.encode()]])
        fields = dict(line.split(":", 1) for line in (text or b"").decode().splitlines() if ":" in line)
        return int(fields[name])

    async def count_keys(self) -> int:
        [count] = await self.call([[b"DBSIZE"]])
        return int(count or 0)

    async def use(self, keys: Sequence[bytes]) -> int:
        """Reads keys, and writes those that are missing. Returns how many were."""
        values = await self.call([[b"GET", key] for key in keys])
        missing = [key for key, value in zip(keys, values, strict=True) if value is None]
        await self.call([[b"SET", key, os.urandom(VALUE_BYTES)] for key in missing])
        return len(missing)


async def is_empty(port: int) -> bool:
    return await (await Connection.open(port)).count_keys() == 0


async def until(what: str, is_done: Callable[[], Awaitable[bool]]) -> None:
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with suppress(OSError, RuntimeError):
            if await is_done():
                return
        await asyncio.sleep(0.2)
    raise RuntimeError(f"waited in vain for: {what}")


class Cluster:
    """The nodes, and the greatest size that any has shown."""

    def __init__(self, options: Options, folder: Path) -> None:
        self.options, self.folder = options, folder
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self.peak_bytes = 0
        self.watchers: list[asyncio.Task[None]] = []

    def port(self, region: str, kind: str) -> int:
        return self.options.first_port + 10 * REGIONS.index(region) + 1 + ("http", "peer", "redis").index(kind)

    def topology(self) -> str:
        lines = ['cluster = "cache"', "partitions = 1"]
        for region in REGIONS:
            lines += ["[[region]]", f'name = "{region}"', "[[region.node]]", f'id = "{region}-1"', 'zone = "a"']
            lines += [f'{kind} = "127.0.0.1:{self.port(region, kind)}"' for kind in ("http", "peer", "redis")]
        lines += ["[[keyspace]]", 'name = "default"', 'merge = "redis"', "replication = 1", 'eviction = "allkeys-lru"']
        lines += [f"partitions = {self.options.partitions}", f"max_bytes = {self.options.max_bytes}"]
        for (one, other), rtt_ms in ROUND_TRIPS_MS.items():
            lines += ["[[link]]", f'between = ["{one}", "{other}"]', f"rtt_ms = {rtt_ms}"]
        return "\n".join(lines)

    async def succeeds(self, *arguments: str) -> bool:
        environment = os.environ | {"STERNA_ENDPOINT": f"http://127.0.0.1:{self.port(REGIONS[0], 'http')}"}
        with (self.folder / "commands.log").open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                self.options.binary, *arguments, cwd=self.folder, env=environment, stdout=log, stderr=log
            )
        return await process.wait() == 0

    async def start(self) -> None:
        (self.folder / "topology.toml").write_text(self.topology())
        await self.succeeds("cert", "init", "--certs", "certs", "--cluster", "cache")
        await self.succeeds("cert", "node", "--certs", "certs", "--topology", "topology.toml")
        for region in REGIONS:
            self.start_node(region)
        await until("the nodes start", self.is_ready)

    async def is_ready(self) -> bool:
        return all([await is_empty(self.port(region, "redis")) for region in REGIONS])

    def start_node(self, region: str) -> None:
        serve = ["serve", "--topology", "topology.toml", "--node", f"{region}-1", "--data", region, "--certs", "certs"]
        # Buffers and caches grow up to their limits. With the default ones, that would take the whole run.
        serve += ["--cache-mib", "64"]
        with (self.folder / f"{region}.log").open("ab") as log:
            self.nodes[region] = subprocess.Popen([self.options.binary, *serve], cwd=self.folder, stdout=log, stderr=log)
        self.watchers.append(asyncio.create_task(self.watch(region)))

    def stop_node(self, region: str) -> None:
        node = self.nodes.pop(region)
        node.kill()
        node.wait()

    async def watch(self, region: str) -> None:
        node = self.nodes[region]
        while node.poll() is None:
            with suppress(OSError, asyncio.IncompleteReadError):
                connection = await Connection.open(self.port(region, "redis"))
                while True:
                    self.peak_bytes = max(await connection.info("memory", "used_memory"), self.peak_bytes)
                    await asyncio.sleep(0.05)
            await asyncio.sleep(0.1)

    def disk_bytes(self, region: str) -> int:
        total = 0
        for folder, _, names in os.walk(self.folder / region):
            for name in names:
                with suppress(FileNotFoundError):
                    total += Path(folder, name).stat().st_blocks * 512
        return total


class Load:
    """The clients of some regions, and what they have read."""

    def __init__(self, cluster: Cluster, regions: Sequence[str]) -> None:
        self.cluster, self.regions = cluster, regions
        self.fitting = cluster.options.max_bytes // KEY_BYTES
        self.ranks = range(self.fitting * KEYS_FACTOR)
        self.weights = list(itertools.accumulate((rank + 1) ** -ZIPF_EXPONENT for rank in self.ranks))
        self.random = random.Random(57)
        self.pipelines: list[list[bytes]] = []
        self.misses = 0
        self.seconds = 0.0

    async def client(self, region: str) -> None:
        connection = await Connection.open(self.cluster.port(region, "redis"))
        owners = (b"all", region.encode() + b"_")
        while self.misses < TIMES_WRITTEN * self.fitting:
            ranks = self.random.choices(self.ranks, cum_weights=self.weights, k=PIPELINE)
            keys = [b"%b%07d" % (owners[number % 2], rank) for number, rank in enumerate(ranks)]
            self.pipelines.append(keys)
            missing = await connection.use(keys)
            self.misses += missing

    async def report(self) -> None:
        """Prints a line for each time that the limit was written, with the greatest figures of the regions."""
        connections = [await Connection.open(self.cluster.port(region, "redis")) for region in self.regions]
        began = time.monotonic()
        print("written  seconds  size %  peak %  disk MiB  memory MiB")
        for times in range(1, TIMES_WRITTEN + 1):
            while self.misses < times * self.fitting:
                await asyncio.sleep(0.05)
            size = max([await connection.info("memory", "used_memory") for connection in connections])
            memory = max([await connection.info("memory", "used_memory_rss") for connection in connections])
            disk = max(self.cluster.disk_bytes(region) for region in self.regions)
            percent = 100 / self.cluster.options.max_bytes
            print(
                f"{times:6}x {time.monotonic() - began:8.0f} {size * percent:7.1f} {self.cluster.peak_bytes * percent:7.1f}"
                f" {disk / MIB:9.0f} {memory / MIB:11.0f}",
                flush=True,
            )

    async def run(self) -> float:
        """Returns the percentage of hits."""
        clients = [self.client(region) for region in self.regions for _ in range(CLIENTS_PER_REGION)]
        began = time.monotonic()
        await asyncio.gather(self.report(), *clients)
        self.seconds = time.monotonic() - began
        return 100 - 100 * self.misses / (len(self.pipelines) * PIPELINE)

    async def replay(self) -> tuple[float, int]:
        """Gives the reads to a Redis with room for as many keys. Returns its percentage of hits, and its keys in the end."""
        port = self.cluster.options.first_port + 99
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", "--maxmemory-policy", "allkeys-lru"]
        server = await asyncio.create_subprocess_exec(*command, cwd=self.cluster.folder, stdout=subprocess.DEVNULL)
        try:
            await until("Redis starts", lambda: is_empty(port))
            redis = await Connection.open(port)
            for first in range(0, self.fitting, PIPELINE):
                await redis.use([b"%010d" % key for key in range(first, min(first + PIPELINE, self.fitting))])
            full = await redis.info("memory", "used_memory")
            await redis.call([[b"FLUSHALL"], [b"CONFIG", b"SET", b"maxmemory", b"%d" % full]])
            # Its clock for LRU counts seconds, so it must not be faster than Sterna was.
            began, misses = time.monotonic(), 0
            for number, keys in enumerate(self.pipelines):
                misses += await redis.use(keys)
                if (early := began + self.seconds * number / len(self.pipelines) - time.monotonic()) > 0.01:
                    await asyncio.sleep(early)
            return 100 - 100 * misses / (len(self.pipelines) * PIPELINE), await redis.count_keys()
        finally:
            server.kill()
            await server.wait()


async def measure(cluster: Cluster, away: str | None) -> bool:
    """Runs a case, and returns whether it meets the criteria."""
    await cluster.start()
    if away:
        cluster.stop_node(away)
    load = Load(cluster, list(cluster.nodes))
    hits = await load.run()
    began = time.monotonic()
    if away:
        cluster.start_node(away)
    # Each call compares once, so all nodes have answered at the same time.
    while not (is_equal := await cluster.succeeds("verify", "--wait", "1ms")) and time.monotonic() < began + 300:
        await asyncio.sleep(0.5)
    print(f"regions are {'equal' if is_equal else 'DIFFERENT'} after {time.monotonic() - began:.0f} s")
    connection = await Connection.open(cluster.port(REGIONS[0], "redis"))
    keys = await connection.info("memory", "used_memory") // KEY_BYTES
    peak = 100 * cluster.peak_bytes / cluster.options.max_bytes
    print(f"size at most {peak:.1f} % of the limit; in the end {keys} keys of {load.fitting} that fit")
    for region in REGIONS:
        cluster.stop_node(region)
    redis_hits, redis_keys = await load.replay()
    print(f"hits {hits:.1f} % of {len(load.pipelines) * PIPELINE} reads; Redis with {redis_keys} keys: {redis_hits:.1f} %")
    return is_equal and peak <= 110 and hits >= redis_hits - 2


async def run_case(options: Options, away: str | None) -> bool:
    print(f"== {options.max_bytes / MIB:.0f} MiB in {options.partitions} partitions, {f'{away} is away' if away else 'all regions'}")
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(options, Path(folder))
        try:
            return await measure(cluster, away)
        except (OSError, RuntimeError, asyncio.IncompleteReadError):
            for log in sorted(cluster.folder.glob("*.log")):
                print(f"-- {log.name}", *log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)
            raise
        finally:
            for region in list(cluster.nodes):
                cluster.stop_node(region)


def main() -> int:
    parser = argparse.ArgumentParser(prog="benches/cache.sh", description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--max-mib", type=int, default=32)
    parser.add_argument("--partitions", type=int, default=4)
    parser.add_argument("--case", choices=["all", "away"], help="the default is both")
    parser.add_argument("--first-port", type=int, default=7100, help="the ports are the next hundred")
    arguments = parser.parse_args()
    options = Options(arguments.binary.resolve(), arguments.max_mib * MIB, arguments.partitions, arguments.first_port)
    cases = [away for name, away in [("all", None), ("away", REGIONS[-1])] if arguments.case in (None, name)]
    results = [asyncio.run(run_case(options, away)) for away in cases]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
