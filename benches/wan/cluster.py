"""Real nodes on free ports, with the relay between their regions."""

import json
import math
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Self

from relay import HOST, Relay

RTT_MS = 150
PORTS = range(2000, 6000)  # below those that the kernel hands out, also to the relay
SETUP_LIMIT_S = 300
# The user's STERNA_TOKEN and the like are for another cluster.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("STERNA_")}


def wait(condition: Callable[[], object], limit_s: float) -> float:
    """The seconds until the condition holds, or infinity if the limit comes first."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > limit_s:
            return math.inf
        time.sleep(0.05)
    return time.monotonic() - began


def require(what: str, condition: Callable[[], object]) -> None:
    if math.isinf(wait(condition, SETUP_LIMIT_S)):
        raise RuntimeError(f"waited {SETUP_LIMIT_S} s in vain until {what}")


@dataclass
class Node:
    name: str
    region: str
    http: int
    redis: int
    peer: int
    process: subprocess.Popen[bytes] | None = None

    def get(self, path: str) -> tuple[int, str]:
        """The status and the body. The status is 0 if the node does not answer."""
        try:
            with closing(HTTPConnection(HOST, self.http, timeout=10)) as connection:
                connection.request("GET", path)
                response = connection.getresponse()
                return response.status, response.read().decode()
        except (OSError, HTTPException):
            return 0, ""

    def is_ready(self) -> bool:
        if self.process and self.process.poll() is not None:
            raise RuntimeError(f"node {self.name} has ended")
        status, body = self.get("/v1/status")
        return status == 200 and bool(json.loads(body)["ready"])

    def peak_memory_mb(self) -> float:
        """The most resident memory since the last call."""
        if not self.process:
            return 0
        folder = Path(f"/proc/{self.process.pid}")
        peak = re.search(r"VmHWM:\s*(\d+)", (folder / "status").read_text())
        if not peak:
            raise RuntimeError(f"node {self.name} has ended")
        (folder / "clear_refs").write_text("5")
        return int(peak[1]) * 1024 / 1e6

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        if self.process:
            self.process.send_signal(how)
            self.process.wait()
            self.process = None


@dataclass
class Cluster:
    """A region's name is one letter. `data`, `other` and `strong` are keyspaces for Redis clients, and `default` is for HTTP."""

    binary: Path
    nodes_per_region: int
    regions: str = "ab"
    absent: str = ""  # the region that waits for `join`
    partitions: int = 1
    has_short_log: bool = False
    limits: str = ""  # more lines for the topology file
    keyspaces: tuple[str, ...] = ("data",)

    def __enter__(self) -> Self:
        self.folder = Path(tempfile.mkdtemp(prefix="sterna-wan-"))
        self.cleanup = ExitStack()
        self.closed = threading.Event()
        try:
            self._start_all()
        except BaseException as error:
            self.__exit__(error)
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.closed.set()
        self.cleanup.close()
        shutil.rmtree(self.folder / "data", ignore_errors=True)
        if any(error):
            print(f"the logs are in {self.folder}")
        else:
            shutil.rmtree(self.folder)

    def region(self, name: str) -> list[Node]:
        return [node for node in self.nodes if node.region == name]

    def start(self, node: Node) -> None:
        node.process = self._spawn(node.name, f"serve --topology topology.toml --certs certs --node {node.name} --data data/{node.name}")

    def join(self) -> None:
        nodes = self.region(self.absent)
        self._write_topology(self.regions)
        self._spawn("join", "topology apply --yes topology.toml")
        for node in nodes:
            self.start(node)

    def cut(self) -> None:
        """Cuts b off, and waits until its connections are gone: their buffers would carry writes across the cut."""
        self.relay.shape("b", is_cut=True)
        require("the connections have ended", lambda: not self.is_connected())

    def heal(self) -> None:
        self.relay.shape("b", is_cut=False)

    def is_connected(self) -> bool:
        return any(self.metric("a", 'sterna_peer_up{peer="b-'))

    def metric(self, region: str, prefix: str) -> list[float]:
        lines = [line for node in self.region(region) for line in node.get("/metrics")[1].splitlines()]
        return [float(line.split()[-1]) for line in lines if line.startswith(prefix)]

    def run(self, command: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        arguments = [str(self.binary), *command.split()]
        result = subprocess.run(arguments, cwd=self.folder, env=self.environment, capture_output=True, text=True, check=False)
        if check and result.returncode:
            raise RuntimeError(f"`sterna {command}` failed: {result.stderr}")
        return result

    def _start_all(self) -> None:
        self.nodes = [
            Node(f"{region}-{number + 1}", region, http=self._free_port(), redis=self._free_port(), peer=self._free_port())
            for region in self.regions
            for number in range(self.nodes_per_region)
        ]
        self.environment = ENVIRONMENT | {"STERNA_ENDPOINT": f"http://{HOST}:{self.nodes[0].http}"}
        self.relay = self.cleanup.enter_context(closing(Relay({node.peer: node.region for node in self.nodes})))
        self.relay.shape(rtt_ms=RTT_MS)

        self._write_topology(self.regions)
        self.run("cert init --certs certs --cluster wan")
        self.run("cert node --certs certs --topology topology.toml")

        self._write_topology(self.regions.replace(self.absent, ""))
        present = [node for node in self.nodes if node.region != self.absent]
        for node in present:
            self.start(node)
        require("the nodes are ready", lambda: all(node.is_ready() for node in present))
        require("the cluster has the newest version", lambda: self.run("upgrade finish", check=False).returncode == 0)

    def _spawn(self, log_name: str, command: str) -> subprocess.Popen[bytes]:
        with (self.folder / f"{log_name}.log").open("a") as log:
            process = subprocess.Popen([self.binary, *command.split()], cwd=self.folder, env=self.environment, stdout=log, stderr=log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def _free_port(self) -> int:
        """The port stays bound, so that no other run gets it. A node can still listen on it."""
        holder = self.cleanup.enter_context(socket.socket())
        for port in random.sample(PORTS, len(PORTS)):
            with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
                probe.bind((HOST, port))
                holder.bind((HOST, port))
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                return port
        raise RuntimeError(f"no port from {PORTS.start} to {PORTS.stop} is free")

    def _write_topology(self, regions: str) -> None:
        lines = ['cluster = "wan"', f"partitions = {self.partitions}"]
        for region in regions:
            lines += ["[[region]]", f'name = "{region}"']
            for node in self.region(region):
                public = self.relay.public[node.peer].getsockname()[1]
                ports = {"http": node.http, "redis": node.redis, "peer": public, "peer_listen": node.peer, "region_peer": node.peer}
                lines += ["[[region.node]]", f'id = "{node.name}"', f'zone = "{node.name}"']
                lines += [f'{name} = "{HOST}:{port}"' for name, port in ports.items()]

        for name in self.keyspaces:
            merge = "lww" if name == "default" else "redis"
            lines += ["[[keyspace]]", f'name = "{name}"', f'merge = "{merge}"', f"partitions = {self.partitions}"]
            if name == "strong":
                lines += ["strong = true", f"regions = {json.dumps(list(regions))}"]
        lines += ["[limits]", self.limits]
        if self.has_short_log:
            lines += ['log_bytes_max = "1MiB"']
        (self.folder / "topology.toml").write_text("\n".join(lines))
