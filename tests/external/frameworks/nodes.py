"""The nodes of one region, as processes. Clients reach their Redis ports through a recorder."""

import asyncio
import json
import time
from pathlib import Path
from typing import Any, Self

from recorder import Recorder

ADDRESSES = ["http", "peer", "redis", "redis_listen", "redis_cluster", "redis_cluster_listen"]
KEYSPACE = '[[keyspace]]\nname = "cache"\nmerge = "redis"\nreplication = 3\npartitions = 16\nsplit_transactions = true\n'
PATIENCE_S = 180  # for a start, or a change of the topology


class Nodes:
    """Nodes have numbers. All files are in one folder."""

    def __init__(self, binary: Path, folder: Path, port: int, recorder: Recorder) -> None:
        self.binary, self.folder, self.port, self.recorder = binary, folder, port, recorder
        self.members: list[int] = []
        self.running: dict[int, tuple[asyncio.subprocess.Process, asyncio.Task[None]]] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for node in list(self.running):
            await self.kill(node)

    def address(self, node: int, name: str) -> str:
        return f"127.0.0.1:{self.port + 10 * node + ADDRESSES.index(name)}"

    async def create(self, nodes: list[int]) -> None:
        await self.run("cert", "init", "--cluster", "clients", "--certs", "certs")
        await self.describe(nodes)
        await asyncio.gather(*map(self.restart, nodes))
        await self.run("upgrade", "finish", *self.endpoint(nodes[0]))

    async def add(self, node: int) -> None:
        await self.describe([*self.members, node])
        await self.start(node)
        await self.apply()

    async def remove(self, node: int) -> None:
        """It stops by itself."""
        await self.describe([member for member in self.members if member != node])
        await self.apply()
        await asyncio.wait_for(asyncio.shield(self.running[node][1]), PATIENCE_S)

    async def kill(self, node: int) -> None:
        process, ports = self.running.pop(node)
        if process.returncode is None:
            process.kill()
        await ports

    async def restart(self, node: int) -> None:
        """Starts a node, and waits until it is ready."""
        await self.start(node)
        deadline = time.monotonic() + PATIENCE_S
        while True:
            try:
                await self.status(node)
                return
            except RuntimeError as error:
                if time.monotonic() > deadline or self.running[node][0].returncode is not None:
                    raise RuntimeError(f"node {node} does not get ready: see {self.folder}") from error
            await asyncio.sleep(0.3)

    async def status(self, node: int) -> dict[str, Any]:
        """Fails unless the node is ready."""
        return json.loads(await self.run("status", "--json", *self.endpoint(node)))

    async def describe(self, members: list[int]) -> None:
        """Writes the topology file, and certificates for its new nodes."""
        text = f'cluster = "clients"\npartitions = 4\n{KEYSPACE}[[region]]\nname = "here"\n'
        for node in members:
            text += f'[[region.node]]\nid = "here-{node}"\nzone = "{node}"\n'
            text += "".join(f'{name} = "{self.address(node, name)}"\n' for name in ADDRESSES)
        (self.folder / "topology.toml").write_text(text)
        self.members = members
        await self.run("cert", "node", "--certs", "certs", "--topology", "topology.toml")

    async def apply(self) -> None:
        await self.run("topology", "apply", "--yes", "topology.toml", *self.endpoint(self.members[0]))

    async def start(self, node: int) -> None:
        arguments = ["serve", "--node", f"here-{node}", "--topology", "topology.toml", "--certs", "certs", "--data", f"data-{node}"]
        ports = [(self.address(node, name), self.address(node, f"{name}_listen")) for name in ("redis", "redis_cluster")]
        servers = [await self.recorder.forward(outer, inner) for outer, inner in ports]
        with (self.folder / f"here-{node}.log").open("a") as log:
            process = await asyncio.create_subprocess_exec(self.binary, *arguments, cwd=self.folder, stdout=log, stderr=log)

        async def close_with_process() -> None:
            await process.wait()
            for server in servers:
                server.close()

        self.running[node] = process, asyncio.create_task(close_with_process())

    def endpoint(self, node: int) -> list[str]:
        return ["--endpoint", f"http://{self.address(node, 'http')}"]

    async def run(self, *arguments: str) -> str:
        """Runs a command of the program, and returns its output."""
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(self.binary, *arguments, cwd=self.folder, stdout=pipe, stderr=pipe)
        try:
            output, errors = await asyncio.wait_for(process.communicate(), PATIENCE_S)
        finally:
            if process.returncode is None:
                process.kill()
        if process.returncode:
            raise RuntimeError(f"sterna {' '.join(arguments)}: {output.decode()}{errors.decode()}")
        return output.decode()
