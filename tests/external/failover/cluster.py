"""Two regions of three nodes, as processes on this machine."""

import json
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

REGIONS = {region: [f"{region}-{number}" for number in (1, 2, 3)] for region in ("us", "eu")}
NODES = [node for nodes in REGIONS.values() for node in nodes]
KEYSPACES = {"default": "lww", "redis": "redis", "tables": "tables"}
PATIENCE_S = 60


class DrillError(Exception):
    """The drill has found a fault, or cannot go on."""


class Cluster:
    """All files are in one folder."""

    def __init__(self, binary: Path, folder: Path) -> None:
        self.binary = binary
        self.folder = folder
        self.running: dict[str, subprocess.Popen[bytes]] = {}

        ports = free_ports()
        self.addresses = {node: {kind: f"127.0.0.1:{next(ports)}" for kind in ("http", "peer", "redis")} for node in NODES}

    def create(self) -> None:
        (self.folder / "topology.toml").write_text(self.topology())
        for command in ("cert init --cluster drill --certs certs", "cert node --certs certs --topology topology.toml"):
            subprocess.run([self.binary, *command.split()], cwd=self.folder, check=True, capture_output=True)

        self.start(NODES)

    def topology(self) -> str:
        text = 'cluster = "drill"\npartitions = 4\n'
        for name, merge in KEYSPACES.items():
            text += f'[[keyspace]]\nname = "{name}"\nmerge = "{merge}"\nreplication = 3\n'

        for region, nodes in REGIONS.items():
            text += f'[[region]]\nname = "{region}"\n'
            for node in nodes:
                text += f'[[region.node]]\nid = "{node}"\nzone = "{node}"\n'
                text += "".join(f'{kind} = "{address}"\n' for kind, address in self.addresses[node].items())

        return text + '[[link]]\nbetween = ["us", "eu"]\nrtt_ms = 70\n'

    def start(self, nodes: list[str]) -> None:
        """Returns when they are ready."""
        for node in nodes:
            command = f"serve --node {node} --topology topology.toml --certs certs --data {node} --emulate-links"
            with (self.folder / f"{node}.log").open("a") as log:
                self.running[node] = subprocess.Popen([self.binary, *command.split()], cwd=self.folder, stdout=log, stderr=log)

        until("the nodes are ready", lambda: all(is_ok(self.url(node, "http") + "/readyz") for node in nodes))

    def kill(self, nodes: list[str]) -> None:
        processes = [self.running.pop(node) for node in nodes]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()

    def url(self, node: str, protocol: str) -> str:
        return f"{protocol}://{self.addresses[node][protocol]}"

    def redis_leader(self, region: str) -> str:
        nodes = REGIONS[region]
        with urllib.request.urlopen(self.url(nodes[0], "http") + "/v1/leaders/redis", timeout=PATIENCE_S) as response:
            [address] = json.load(response)["leaders"]

        return next(node for node in nodes if self.addresses[node]["http"] == address)


def free_ports() -> Iterator[int]:
    """The system does not use this range for outgoing connections, so a port stays free while its node is down."""
    for port in range(31000, 32000):
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
        yield port


def is_ok(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=1):
            return True
    except OSError:
        return False


def until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > deadline:
            raise DrillError(f"waited {PATIENCE_S} s in vain until {what}")
        time.sleep(0.1)
