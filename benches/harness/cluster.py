"""A cluster of real nodes on loopback, and the commands of `sterna` that act on it."""

import json
import re
import shutil
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.http import HttpConnection
from harness.process import ENVIRONMENT, Process
from harness.servers import ERRORS, Server
from harness.waiting import LIMIT_S, POLL_S, Condition, wait
from harness.workspace import HOST, Workspace

# The keys and values of one table in the topology file.
Settings = dict[str, object]


class Node(Server):
    """Its name is REGION-NUMBER, and `port` is for Redis clients."""

    def __init__(self, workspace: Workspace, binary: Path, name: str, zone: str) -> None:
        super().__init__(workspace, binary, name)
        self.region = name.rpartition("-")[0]
        self.zone = zone
        self.http = workspace.free_port()
        self.peer = workspace.free_port()
        self.settings: Settings = {}
        self.options: list[str] = []

    def arguments(self) -> list[str]:
        return f"serve --topology topology.toml --certs certs --node {self.name} --data {self.name}".split() + self.options

    def request(self, request: str) -> str:
        with HttpConnection(self.http) as connection:
            return connection.call(request).decode()

    def get_json(self, path: str) -> Any:
        return json.loads(self.request(f"GET {path}"))

    def is_ready(self) -> bool:
        try:
            self.request("GET /readyz")
        except ERRORS:
            return False
        return True

    def series(self, prefix: str) -> dict[str, float]:
        """The metrics that begin with `sterna_` and this prefix, by their names with labels."""
        lines = self.request("GET /metrics").splitlines()
        pairs = (line.rsplit(" ", 1) for line in lines if line.startswith(f"sterna_{prefix}"))
        return {name: float(value) for name, value in pairs}

    def metric(self, prefix: str) -> float:
        return sum(self.series(prefix).values())

    def has_replica(self, keyspace: str) -> bool:
        return any(partition["keyspace"] == keyspace for partition in self.get_json("/v1/digests")["partitions"])


@dataclass
class Outcome:
    """How a command has ended. `output` has both of its streams."""

    code: int
    output: str
    cpu_s: float


class Cluster(Workspace):
    """`members` are the nodes of the topology, and `nodes` also has the removed ones. Commands go to the first member."""

    def __init__(self, name: str, binary: Path, keyspaces: dict[str, Settings]) -> None:
        super().__init__(name)
        self.name = name
        self.binary = binary
        self.keyspaces = keyspaces
        self.partitions = 1
        self.limits: Settings = {}
        self.links: list[Settings] = []
        self.node_environment: dict[str, str] = {}
        self.patience_s: float = LIMIT_S
        self.poll_s = POLL_S
        self.nodes: list[Node] = []
        self.members: list[Node] = []
        self.commands_cpu_s = 0.0

        # A command's own temporary files then leave with the cluster's.
        self.scratch = self.folder / "scratch"
        self.scratch.mkdir()

    def add_region(self, region: str, size: int = 3) -> list[Node]:
        """Each node has a zone of its own."""
        return [self.add_node(f"{region}-{number}", zone=str(number)) for number in range(1, size + 1)]

    def add_node(self, name: str, zone: str) -> Node:
        node = Node(self, self.binary, name, zone)
        node.environment |= self.node_environment
        self.nodes.append(node)
        self.members.append(node)
        return node

    def region(self, name: str) -> list[Node]:
        return [node for node in self.members if node.region == name]

    def start(self) -> None:
        """Founds the cluster with the newest version that its program has."""
        self.launch_new(self.members)
        self.await_ready(self.members)
        self.wait("the cluster has the newest version", lambda: self.attempt("upgrade finish").code == 0)

    def launch_new(self, nodes: list[Node]) -> None:
        self.certify(nodes)
        for node in nodes:
            node.launch()

    def certify(self, nodes: list[Node]) -> None:
        """Writes the topology, and the certificates of new members."""
        self.write_topology()
        if not (self.folder / "certs").exists():
            self.run(f"cert init --certs certs --cluster {self.name}")

        for node in nodes:
            self.run(f"cert node --certs certs --topology topology.toml --node {node.name}")

    def apply(self) -> None:
        self.write_topology()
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

    def wait(self, what: str, condition: Condition) -> float:
        """Returns the seconds until the condition holds. Fails at once if a member ends by itself."""

        def holds() -> object:
            for node in self.members:
                node.require_alive()
            return condition()

        return wait(what, holds, self.patience_s, self.poll_s)

    def run(self, command: str, meanwhile: Callable[[], None] = lambda: None) -> str:
        """Runs a command of `sterna` that must succeed, and returns its output."""
        outcome = self.attempt(command, meanwhile)
        if outcome.code:
            raise RuntimeError(f"`sterna {command}` has failed: {outcome.output.strip()[-600:]}")
        return outcome.output

    def run_json(self, command: str) -> Any:
        """Warnings may stand before and after the JSON."""
        output = self.run(f"{command} --json")
        start = re.search(r"^\{", output, re.MULTILINE)
        if not start:
            raise RuntimeError(f"`sterna {command}` has printed no JSON")
        return json.JSONDecoder().raw_decode(output, start.start())[0]

    def attempt(self, command: str, meanwhile: Callable[[], None] = lambda: None) -> Outcome:
        log = self.folder / "commands.log"
        with log.open("a") as file:
            print(f"$ sterna {command}", file=file)
        output_start = log.stat().st_size
        process = self.spawn(command, log)

        def has_ended() -> bool:
            meanwhile()
            return process.has_ended()

        try:
            self.wait(f"`sterna {command}` ends", has_ended)
        finally:
            code = process.kill()

        self.commands_cpu_s += process.cpu_s()
        return Outcome(code, log.read_bytes()[output_start:].decode(errors="replace"), process.cpu_s())

    def spawn(self, command: str, log: Path) -> Process:
        """Starts a command of `sterna`, which ends with the cluster at the latest."""
        environment = ENVIRONMENT | {"STERNA_ENDPOINT": f"http://{HOST}:{self.members[0].http}", "TMPDIR": str(self.scratch)}
        process = Process([self.binary, *command.split()], self.folder, log, environment)
        self.cleanup.callback(process.kill)
        return process

    def cpu_s(self) -> float:
        """The processor time of all nodes, and of the commands that have ended."""
        return self.commands_cpu_s + sum(node.cpu_s() for node in self.nodes)

    def write_topology(self) -> None:
        has_redis = any(settings["merge"] == "redis" for settings in self.keyspaces.values())
        lines = [*assignments({"cluster": self.name, "partitions": self.partitions})]

        for region in dict.fromkeys(node.region for node in self.members):
            lines += ["[[region]]", *assignments({"name": region})]
            for node in self.region(region):
                ports = {"http": node.http, "peer": node.peer} | ({"redis": node.port} if has_redis else {})
                addresses: Settings = {name: f"{HOST}:{port}" for name, port in ports.items()}
                lines += ["[[region.node]]", *assignments({"id": node.name, "zone": node.zone, **addresses, **node.settings})]

        for name, settings in self.keyspaces.items():
            lines += ["[[keyspace]]", *assignments({"name": name, **settings})]
        for link in self.links:
            lines += ["[[link]]", *assignments(link)]
        lines += ["[limits]", *assignments(self.limits)]

        # A node that is starting must not read half a file.
        draft = self.folder / "topology.toml.new"
        draft.write_text("\n".join(lines) + "\n")
        draft.replace(self.folder / "topology.toml")


def assignments(settings: Settings) -> Iterable[str]:
    """TOML spells strings, numbers, booleans and arrays as JSON does."""
    return (f"{name} = {json.dumps(value)}" for name, value in settings.items())
