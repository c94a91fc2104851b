"""Real nodes of one region, whose clocks can be slowed, and whose work can be counted."""

import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

HOST = "127.0.0.1"
WAIT_MAX_S = 300  # three ticks of a slow clock
KEYSPACES = {"default": "lww", "redis": "redis", "tables": "tables"}
# The user's STERNA_TOKEN and the like are for another cluster.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("STERNA_")}
# The figure to which each metric adds.
METRICS = {
    "sterna_fsyncs_total": "hand-offs",
    "sterna_store_commits_total": "hand-offs",
    "sterna_store_queries_total": "hand-offs",
    "sterna_evaluation_rounds_total": "hand-offs",
    "sterna_store_lookups_total": "lookups",
    "sterna_store_scans_total": "scans",
    "sterna_store_rows_written_total": "rows",
    "sterna_net_sent_messages_total": "messages",
    "sterna_sent_bytes_total": "bytes",
}
ALLOCATOR_CALLS = re.compile(r"^cfn=mi_(?:m|z|re)alloc_aligned(?:'\d+)?\ncalls=(\d+)", re.MULTILINE)


def wait(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_MAX_S
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError(f"waited {WAIT_MAX_S} s in vain until {what}")
        time.sleep(0.01)


@dataclass
class Node:
    name: str
    http: int
    redis: int
    peer: int

    def get(self, path: str) -> str:
        with closing(HTTPConnection(HOST, self.http, timeout=WAIT_MAX_S)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    def is_ready(self) -> bool:
        try:
            return bool(json.loads(self.get("/v1/status")).get("ready"))
        except ConnectionError:
            return False


class Region:
    """Each keyspace has one partition, and each node a zone of its own. `cleanup` ends the nodes and removes their files."""

    def __init__(self, binary: Path, size: int, cleanup: ExitStack) -> None:
        self.binary = binary
        self.cleanup = cleanup
        self.folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="sterna-costs-")))
        self.nodes = [Node(f"a-{number}", self._free_port(), self._free_port(), self._free_port()) for number in range(size)]
        self.processes: dict[subprocess.Popen[bytes], socket.socket] = {}  # with the socket to clock.c
        self.dumps = 0
        cleanup.push(self._show_log)

        self._write_topology()
        self._run(binary, "cert", "init", "--certs=certs", "--cluster=costs")
        self._run(binary, "cert", "node", "--certs=certs", "--topology=topology.toml")

        # A single node needs no time at all. QUIC does, to pace its packets.
        slowdown = 10**9 if size == 1 else 1000
        self._run("cc", "-O2", "-shared", "-fPIC", f"-DSLOWDOWN={slowdown}", Path(__file__).resolve().with_name("clock.c"), "-oclock.so")

    def start(self, *, in_callgrind: bool = False) -> None:
        callgrind = "valgrind --tool=callgrind --instr-atstart=no --compress-strings=no --callgrind-out-file=calls".split()
        wrapper = callgrind if in_callgrind else []
        environment = ENVIRONMENT | {"LD_PRELOAD": str(self.folder / "clock.so")}

        with (self.folder / "log").open("a") as log:
            for node in self.nodes:
                arguments = f"serve --topology topology.toml --certs certs --node {node.name} --data {node.name}".split()
                command = [*wrapper, str(self.binary), *arguments]
                control, stdin = socket.socketpair()
                control.settimeout(WAIT_MAX_S)

                with stdin:
                    process = subprocess.Popen(command, cwd=self.folder, env=environment, stdin=stdin.fileno(), stdout=log, stderr=log)
                self.cleanup.callback(process.wait)
                self.cleanup.callback(process.kill)
                self.processes[process] = control

        wait("the nodes are ready", self._is_ready)

    def stop(self) -> None:
        for process in self.processes:
            process.terminate()
            process.wait(WAIT_MAX_S)
        self.processes.clear()

    def slow_clocks(self) -> None:
        self._command(b"s")

    def metrics(self) -> Counter[str]:
        """The sums over all nodes, since their start. Under the name of each node stand the syncs of its log."""
        sums: Counter[str] = Counter()
        for node in self.nodes:
            for name, value in re.findall(r"^(\w+)\S* (\d+)$", node.get("/metrics"), re.MULTILINE):
                if name in METRICS:
                    sums[METRICS[name]] += int(value)
                if name == "sterna_store_memory_queries_total":
                    sums["hand-offs"] -= int(value)
                if name == "sterna_fsyncs_total":
                    sums[node.name] = int(value)
        return sums

    def take_calls(self) -> Counter[str]:
        """What Callgrind has counted since the last call."""
        self._command(b"d")
        self.dumps += 1

        text = (self.folder / f"calls.{self.dumps}").read_text()
        allocations = sum(map(int, ALLOCATOR_CALLS.findall(text)))
        return Counter(allocations=allocations, instructions=int(text.rsplit("totals:", 1)[1]))

    def _is_ready(self) -> bool:
        if any(process.poll() is not None for process in self.processes):
            raise RuntimeError("a node has ended")
        return all(node.is_ready() for node in self.nodes)

    def _show_log(self, *error: object) -> None:
        if any(error) and self.processes:
            print((self.folder / "log").read_text(), file=sys.stderr)

    def _command(self, letter: bytes) -> None:
        for control in self.processes.values():
            control.sendall(letter)
            if control.recv(1) != letter:
                raise RuntimeError("a node has ended")

    def _run(self, *command: str | Path) -> None:
        subprocess.run(command, cwd=self.folder, env=ENVIRONMENT, stdout=subprocess.DEVNULL, check=True)

    def _free_port(self) -> int:
        """The port stays bound, so that nobody else gets it. A node can still listen on it."""
        while True:
            holder = self.cleanup.enter_context(socket.socket())
            holder.bind((HOST, 0))
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)

            with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
                probe.bind(holder.getsockname())
                return int(holder.getsockname()[1])

    def _write_topology(self) -> None:
        lines = ['cluster = "costs"', "partitions = 1", "[[region]]", 'name = "a"']
        for node in self.nodes:
            lines += ["[[region.node]]", f'id = "{node.name}"', f'zone = "{node.name}"']
            lines += [f'http = "{HOST}:{node.http}"', f'redis = "{HOST}:{node.redis}"', f'peer = "{HOST}:{node.peer}"']

        for name, merge in KEYSPACES.items():
            lines += ["[[keyspace]]", f'name = "{name}"', f'merge = "{merge}"', "partitions = 1"]
        (self.folder / "topology.toml").write_text("\n".join(lines))
