"""Times the Redis commands whose work is small, on Sterna and on Redis."""

import itertools
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from harness.resp import Command, Connection
from harness.servers import Server
from wide.timing import CALLS, Result, await_calm, cpu_s_for_one

SIZES_CASES = Path(__file__).resolve().parent.parent / "sizes/cases.txt"
PIPELINE = 1000
# What the benchmark of sizes leaves out. Its file explains the placeholders.
MORE_CASES = {
    "set": ["SINTERCARD 2 set set LIMIT 3"],
    "zset": ["ZREVRANGE zset 0 9 WITHSCORES", "ZRANGEBYSCORE zset -inf +inf LIMIT 0 10", "ZINTERCARD 2 zset zset LIMIT 3"],
    "list": ["SORT list BY nosort LIMIT 0 10"],
    "stream": [
        "XREADGROUP GROUP g me COUNT 1 STREAMS stream >",
        "XREADGROUP GROUP g idle STREAMS stream 0",
        "XPENDING stream g",
        "XAUTOCLAIM stream g me 0 0 COUNT 1",
        "XACK stream g {i}-1",
        "XINFO GROUPS stream",
    ],
    "geo": ["GEOADD geo 1 1 {member}", "GEOPOS geo {member}", "GEOSEARCH geo FROMLONLAT 0 0 BYRADIUS 1 km"],
    "string": ["STRLEN string", "GETRANGE string 0 9", "GETBIT string {i}", "SETBIT string {i} 0", "SETRANGE string {i} y", "APPEND string y"],
    "keys": ["GET {member}", "SET {member} 2", "INCR {member}", "PFADD sketch {i}", "PFCOUNT sketch", "PUBLISH channel {i}"],
}
# These run in database 1, which has only what they write.
BESIDE_CASES = ["KEYS *", "SCAN 0", "FLUSHDB"]


@dataclass
class Shape:
    """`copies` keys of one type, which the calls use in turn."""

    name: str
    elements: int
    copies: int


def cases() -> dict[str, list[str]]:
    """By the name of their data: the commands that Redis documents as constant or logarithmic, and that keep most of that data."""
    found: dict[str, list[str]] = {}
    for data, lines in re.findall(r"^\[(\w+)\]\n((?:.+\n)+)", SIZES_CASES.read_text(), re.MULTILINE):
        found[data] = re.findall(r"^1  (.+)", lines, re.MULTILINE)
    return {data: MORE_CASES.get(data, []) + found.get(data, []) for data in {**found, **MORE_CASES}}


def member(position: int) -> str:
    return f"m{position:08}"


def writes(data: str, key: str, positions: range) -> list[str]:
    match data:
        case "hash":
            return [f"HSET {key} " + " ".join(f"{member(at)} 1" for at in positions)]
        case "set":
            return [f"SADD {key} " + " ".join(map(member, positions))]
        case "zset":
            return [f"ZADD {key} " + " ".join(f"{at} {member(at)}" for at in positions)]
        case "list":
            return [f"RPUSH {key} " + " ".join(map(member, positions))]
        case "stream":
            return [f"XADD {key} {at}-1 field 1" for at in positions]
        case "geo":
            return [f"GEOADD {key} " + " ".join(f"{at % 360 - 180} {at / 10_000 % 80} {member(at)}" for at in positions)]
        case "string":
            return [f"APPEND {key} " + "x" * 20 * len(positions)]
    return ["MSET " + " ".join(f"{member(at)} 1" for at in positions)]


def load(connection: Connection, data: str, shape: Shape) -> None:
    """Replaces all keys."""
    commands = ["FLUSHALL"]
    if data != "keys":
        commands += writes(data, f"{data}-few", range(1, 4))

    for copy in range(shape.copies):
        key = f"{data}:{copy}"
        for first in range(0, shape.elements, PIPELINE):
            commands += writes(data, key, range(first, min(first + PIPELINE, shape.elements)))

        if data == "stream":
            commands.append(f"XGROUP CREATE {key} g {shape.elements // 2}")
            commands.append(f"XINFO GROUPS {key}")

    # Many commands with a thousand elements each would be too large a pipeline.
    for batch in itertools.batched(commands, PIPELINE if data == "stream" else 10, strict=False):
        connection.call([command.encode().split() for command in batch])


def send(connection: Connection, command: str, data: str, shape: Shape, number: int) -> None:
    position = shape.elements // 2 + number % (shape.elements // 4)
    words = command.replace("{i}", str(position)).replace("{member}", member(position)).split()

    key = f"{data}:{number % shape.copies}"
    connection.call([[(key if word == data else word).encode() for word in words]])


def time_commands(sterna: Server, redis: Server, shape: Shape, only: list[str]) -> Iterator[Result]:
    for data, commands in cases().items():
        if (only and data not in only) or (data == "keys" and shape.copies > 1):
            continue

        node_times, redis_times = (time_on(server, data, commands, shape) for server in (sterna, redis))
        for command, cpu_s in node_times.items():
            yield Result(command, shape.name, cpu_s, redis_times[command])


def time_on(server: Server, data: str, commands: list[str], shape: Shape) -> dict[str, float]:
    times = {}
    with Connection(server.port) as connection:
        load(connection, data, shape)
        await_calm(server)

        # Removals would soon use up a small key.
        is_small = shape.elements < CALLS * len(commands) * 10
        for command in commands:
            if is_small:
                load(connection, data, shape)
            times[command] = cpu_s_for_one(server, partial(send, connection, command, data, shape))

        if data == "keys":
            connection.ask("SELECT 1")
            for command in BESIDE_CASES:
                pipeline: list[Command] = [(b"SET", b"only", b"1"), command.encode().split()]
                times[f"SET and {command} in another database"] = cpu_s_for_one(server, partial(send_all, connection, pipeline))
    return times


def send_all(connection: Connection, pipeline: list[Command], _number: int) -> None:
    connection.call(pipeline)
