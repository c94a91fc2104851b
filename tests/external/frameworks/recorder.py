"""Stands between clients and nodes, and notes each write with its reply. So it sees what a library sends again by itself."""

import asyncio
import collections
import contextlib
from typing import Any

Write = tuple[str, ...]  # the words of a command
WRITES = ("RPUSH", "INCR")


class Refusal(str):
    """An error as a reply."""


class Recorder:
    def __init__(self) -> None:
        # How often a node has answered a write with success.
        self.done: collections.Counter[Write] = collections.Counter()
        # How often it has answered UNKNOWN, or not at all. After any other error, the write must have no effect.
        self.unknown: collections.Counter[Write] = collections.Counter()
        # The keys that were written through each address.
        self.keys: dict[str, set[str]] = collections.defaultdict(set)

    async def forward(self, outer: str, inner: str) -> asyncio.Server:
        """Listens on one address, and passes all connections on to the other."""

        async def on_client(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
            with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(to_client):
                from_node, to_node = await asyncio.open_connection(*inner.split(":"))
                sent: collections.deque[Write] = collections.deque()
                await asyncio.gather(self.pass_commands(from_client, to_node, sent), self.pass_replies(from_node, to_client, sent, outer))

        return await asyncio.start_server(on_client, *outer.split(":"))

    async def pass_commands(self, client: asyncio.StreamReader, node: asyncio.StreamWriter, sent: collections.deque[Write]) -> None:
        with contextlib.suppress(OSError, EOFError), contextlib.closing(node):
            while True:
                raw = bytearray()
                name, *arguments = await read_value(client, raw)
                sent.append(command := (name.upper(), *arguments))
                if command[0] in WRITES:
                    self.unknown[command] += 1
                node.write(raw)

    async def pass_replies(self, node: asyncio.StreamReader, client: asyncio.StreamWriter, sent: collections.deque[Write], outer: str) -> None:
        with contextlib.suppress(OSError, EOFError), contextlib.closing(client):
            while True:
                raw = bytearray()
                reply = await read_value(node, raw)
                command = sent.popleft() if sent and not raw.startswith(b">") else ("",)
                is_error = isinstance(reply, Refusal)
                if command[0] in WRITES and not (is_error and reply.startswith("UNKNOWN")):
                    self.unknown[command] -= 1
                    if not is_error:
                        self.done[command] += 1
                        self.keys[outer].add(command[1])
                client.write(raw)


async def call(address: str, *words: str) -> Any:
    """Sends a command whose words need no quotes, and returns its reply."""
    reader, writer = await asyncio.open_connection(*address.split(":"))
    with contextlib.closing(writer):
        writer.write(" ".join(words).encode() + b"\r\n")
        reply = await read_value(reader, bytearray())
    if isinstance(reply, Refusal):
        raise RuntimeError(f"{' '.join(words)}: {reply}")
    return reply


async def read_value(reader: asyncio.StreamReader, raw: bytearray) -> Any:
    """Reads a value in RESP2 or RESP3, and adds its bytes to `raw`."""
    line = await reader.readuntil(b"\r\n")
    raw += line
    kind, text = chr(line[0]), line[1:-2].decode(errors="replace")
    if kind not in "$=*~>%":
        return Refusal(text) if kind == "-" else text
    if text == "-1":
        return None
    if kind in "$=":
        body = await reader.readexactly(int(text) + 2)
        raw += body
        return body[:-2].decode(errors="replace")
    return [await read_value(reader, raw) for _ in range(int(text) * (2 if kind == "%" else 1))]
