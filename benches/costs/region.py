"""Real nodes of one region, whose clocks can be slowed, and whose work can be counted."""

import re
import socket
import sys
from collections import Counter
from pathlib import Path

from harness.cluster import Cluster
from harness.preload import preload

WAIT_MAX_S = 300  # three ticks of a slow clock
KEYSPACES = {"default": "lww", "redis": "redis", "tables": "tables"}
CALLGRIND = "valgrind --tool=callgrind --instr-atstart=no --compress-strings=no --callgrind-out-file=calls".split()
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
ALLOCATOR_CALLS = re.compile(r"^cfn=mi_(?:w[mz]alloc_small|(?:m|z|re)alloc(?:_aligned)?)(?:'\d+)?\ncalls=(\d+)", re.MULTILINE)


class Region(Cluster):
    """Each keyspace has one partition."""

    def __init__(self, binary: Path, size: int) -> None:
        super().__init__("costs", binary, {name: {"merge": merge, "partitions": 1} for name, merge in KEYSPACES.items()})
        self.patience_s = WAIT_MAX_S
        self.poll_s = 0.01
        self.add_region("a", size)
        self.clock_controls: list[socket.socket] = []  # to clock.c in each node
        self.dumps = 0

    def __exit__(self, *error: object) -> None:
        # The gate's machine may be gone when somebody reads its output.
        if any(error):
            print(*(node.log.read_text() for node in self.nodes), sep="\n", file=sys.stderr)
        super().__exit__()

    def start(self) -> None:
        self.certify(self.nodes)

        # A single node needs no time at all. QUIC does, to pace its packets.
        slowdown = 10**9 if len(self.nodes) == 1 else 1000
        preload(self.nodes, Path(__file__).with_name("clock.c"), f"-DSLOWDOWN={slowdown}")
        self._launch()

    def restart_in_callgrind(self) -> None:
        for node in self.nodes:
            node.stop()
            node.wrapper = CALLGRIND
        self._launch()

    def slow_clocks(self) -> None:
        self._command(b"s")

    def metrics(self) -> Counter[str]:
        """The sums over all nodes, since their start. Under the name of each node stand the syncs of its log."""
        sums: Counter[str] = Counter()
        for node in self.nodes:
            for name, value in re.findall(r"^(\w+)\S* (\d+)$", node.request("GET /metrics"), re.MULTILINE):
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

    def _launch(self) -> None:
        self.clock_controls = []
        for node in self.nodes:
            control, stdin = socket.socketpair()
            control.settimeout(WAIT_MAX_S)
            self.clock_controls.append(self.cleanup.enter_context(control))

            with stdin:
                node.launch(stdin.fileno())

        self.await_ready(self.nodes)

    def _command(self, letter: bytes) -> None:
        for control in self.clock_controls:
            control.sendall(letter)
            if control.recv(1) != letter:
                raise RuntimeError("a node has ended")
