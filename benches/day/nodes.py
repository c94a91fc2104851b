"""A cluster of real nodes on loopback, and what its processes use."""

import json
import os
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from clients import HOST
from protocols import ERRORS, KEYSPACE, request
from servers import ENVIRONMENT, Server

DELETE_AFTER_S = 5  # instead of an hour
STOP_LIMIT_S = 60
POLL_S = 0.25  # more frequent requests would show in the CPU time of the nodes


class Node(Server):
    """Its name is REGION-NUMBER. Its totals go on across restarts."""

    def __init__(self, binary: Path, folder: Path, zone: str) -> None:
        super().__init__(binary, data_bytes=0)
        self.folder = self.folder.rename(folder)
        self.data = self.folder / "data"
        self.log = self.folder / "log"
        self.log.touch()
        self.environment["STERNA_BENCH_DELETE_AFTER_SECONDS"] = str(DELETE_AFTER_S)

        self.name = folder.name
        self.region = self.name.split("-")[0]
        self.zone = zone
        self.weight = 1
        self.http = self.free_port()
        self.peer = self.free_port()
        self.is_started = False

        self.cpu_s = 0.0
        self.received_bytes = 0.0
        self.memory_gb = 0.0
        self._readings: dict[str, float] = {}
        self._sampling = threading.Lock()

    def launch(self) -> None:
        arguments = f"serve --topology ../topology.toml --certs ../certs --node {self.name} --data data".split()
        with self._sampling, self.log.open("a") as log:
            self.process = subprocess.Popen([self.binary, *arguments], cwd=self.folder, env=self.environment, stdout=log, stderr=log)
            self.cleanup.callback(self.kill)
            self._readings.clear()
            self.is_started = True

    def stop(self) -> None:
        self.sample()
        self.is_started = False
        self.process.terminate()
        self.process.wait(STOP_LIMIT_S)

    def is_ready(self) -> bool:
        try:
            request(self.http, "GET", "/readyz")
        except ERRORS:
            return False
        return True

    def has_replica(self) -> bool:
        partitions = json.loads(request(self.http, "GET", "/v1/digests"))["partitions"]
        return any(partition["keyspace"] == KEYSPACE for partition in partitions)

    def series(self, name: str) -> dict[str, float]:
        lines = [line.rsplit(" ", 1) for line in request(self.http, "GET", "/metrics").splitlines() if line.startswith(f"sterna_{name}")]
        return {labels: float(value) for labels, value in lines}

    def metric(self, name: str) -> float:
        return sum(self.series(name).values())

    def copies_begun(self) -> int:
        return self.log.read_bytes().count(b"fetches a snapshot")

    def eraser_cpu_ns(self) -> int:
        """Neither the log nor the metrics say when a replica is deleted, but one thread does nothing else."""
        for thread in Path(f"/proc/{self.process.pid}/task").iterdir():
            # Other threads may end at any time.
            with suppress(FileNotFoundError, ProcessLookupError):
                if (thread / "comm").read_text().strip() == "sterna-erase":
                    return int((thread / "schedstat").read_text().split()[0])
        raise RuntimeError(f"node {self.name} has no thread sterna-erase")

    def sample(self) -> None:
        """Brings the totals up to date, as far as a node that is starting or ending answers."""
        with self._sampling, suppress(*ERRORS):
            if not self.is_started:
                return

            user, system = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
            self.cpu_s += self._increase("cpu", (int(user) + int(system)) / os.sysconf("SC_CLK_TCK"))
            self.memory_gb = max(self.peak_memory_gb(), self.memory_gb)

            # The sum over all peers could fall when one is removed.
            for peer, total in self.series("received_bytes_total").items():
                self.received_bytes += self._increase(peer, total)

    def _increase(self, counter: str, total: float) -> float:
        before = self._readings.get(counter, 0)
        self._readings[counter] = total
        return max(0, total - before)


class Cluster:
    """`members` are the nodes of the topology, and `nodes` also has the removed ones."""

    def __init__(self, binary: Path, merge: str, patience_s: float) -> None:
        self.binary = binary
        self.merge = merge
        self.patience_s = patience_s
        self.folder = Path(tempfile.mkdtemp(prefix="sterna-day-"))
        self.backups = self.folder / "backups"
        self.scratch = self.folder / "scratch"
        self.scratch.mkdir()
        self.nodes: list[Node] = []
        self.members: list[Node] = []
        self.partitions = 1
        self.keyspaces = {KEYSPACE: merge}

    def start(self) -> None:
        nodes = self.add_region("a")
        self.run("cert init --certs certs --cluster day")
        self.launch_new(nodes)

        self.await_ready(nodes)
        self.run("upgrade finish")

    def close(self, *, keeps_logs: bool) -> None:
        for node in self.nodes:
            node.cleanup.close()

        large = [self.backups, self.scratch, *(node.data for node in self.nodes)]
        for folder in large if keeps_logs else [self.folder]:
            shutil.rmtree(folder, ignore_errors=True)

        if keeps_logs:
            print(f"the logs are in {self.folder}")

    def add_region(self, name: str) -> list[Node]:
        """A keyspace has the same number of replicas in all regions, so each needs three nodes."""
        return [self.add_node(f"{name}-{zone}", zone) for zone in "123"]

    def add_node(self, name: str, zone: str) -> Node:
        node = Node(self.binary, self.folder / name, zone)
        self.nodes.append(node)
        self.members.append(node)
        return node

    def launch_new(self, nodes: list[Node]) -> None:
        self._write_topology()
        for node in nodes:
            self.run(f"cert node --certs certs --topology topology.toml --node {node.name}")
            node.launch()

    def apply(self) -> None:
        self._write_topology()
        self.run("topology apply --yes topology.toml")

    def remove(self, nodes: list[Node]) -> None:
        self.members = [node for node in self.members if node not in nodes]
        self.apply()

        for node in nodes:
            node.stop()
            shutil.rmtree(node.data)

    def await_ready(self, nodes: list[Node]) -> None:
        names = ", ".join(node.name for node in nodes)
        self.wait(f"/readyz succeeds at {names}", lambda: all(node.is_ready() for node in nodes))

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """Fails at once if a member ends by itself."""
        deadline = time.monotonic() + self.patience_s
        while not condition():
            for node in self.members:
                if node.is_started and node.process.poll() is not None:
                    raise RuntimeError(f"node {node.name} has ended with code {node.process.returncode}")

            if time.monotonic() > deadline:
                raise RuntimeError(f"waited {self.patience_s:.0f} s in vain until {what}")
            time.sleep(POLL_S)

    def run(self, command: str, meanwhile: Callable[[], None] = lambda: None) -> None:
        """Runs a command of `sterna`, and adds its output to commands.log."""
        environment = ENVIRONMENT | {"STERNA_ENDPOINT": f"http://{HOST}:{self.members[0].http}", "TMPDIR": str(self.scratch)}
        path = self.folder / "commands.log"
        with path.open("a") as log:
            print(f"$ sterna {command}", file=log, flush=True)
            arguments = [str(self.binary), *command.split()]
            process = subprocess.Popen(arguments, cwd=self.folder, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        def has_ended() -> bool:
            meanwhile()
            return process.poll() is not None

        try:
            self.wait(f"`sterna {command}` ends", has_ended)
        finally:
            process.kill()
            process.wait()

        if process.returncode:
            output = path.read_text().rpartition(f"$ sterna {command}")[2]
            raise RuntimeError(f"`sterna {command}` has failed: {output.strip()[-600:]}")

    def _write_topology(self) -> None:
        lines = ['cluster = "day"', f"partitions = {self.partitions}"]
        for region in sorted({node.region for node in self.members}):
            lines += ["[[region]]", f'name = "{region}"']
            for node in (node for node in self.members if node.region == region):
                ports = {"http": node.http, "peer": node.peer, "redis": node.port}
                lines += ["[[region.node]]", f'id = "{node.name}"', f'zone = "{node.zone}"', f"weight = {node.weight}"]
                lines += [f'{name} = "{HOST}:{port}"' for name, port in ports.items() if name != "redis" or self.merge == "redis"]

        for name, merge in self.keyspaces.items():
            lines += ["[[keyspace]]", f'name = "{name}"', f'merge = "{merge}"']

        # A node that is starting must not read half a file.
        draft = self.folder / "topology.toml.new"
        draft.write_text("\n".join(lines) + "\n")
        draft.replace(self.folder / "topology.toml")
