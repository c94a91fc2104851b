"""The cluster of the day, and what its nodes use."""

import threading
from contextlib import suppress
from pathlib import Path

from day.protocols import KEYSPACE
from harness.cluster import Cluster, Node
from harness.process import Process
from harness.servers import ERRORS

DELETE_AFTER_S = 5  # instead of an hour
POLL_S = 0.25  # more frequent requests would show in the CPU time of the nodes


class Usage:
    """What one node has used. Its totals go on across restarts."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.received_bytes = 0.0
        self.memory_gb = 0.0
        self._readings: dict[tuple[Process, str], float] = {}
        self._sampling = threading.Lock()

    def sample(self) -> None:
        """Brings the totals up to date, as far as a node that is starting or ending answers."""
        with self._sampling, suppress(*ERRORS):
            if not self.node.is_started:
                return

            process = self.node.process
            self.memory_gb = max(self.node.peak_memory_gb(), self.memory_gb)

            # The sum over all peers could fall when one is removed.
            for peer, total in self.node.series("received_bytes_total").items():
                self.received_bytes += max(0, total - self._readings.get((process, peer), 0))
                self._readings[process, peer] = total


class DayCluster(Cluster):
    def __init__(self, binary: Path, merge: str, patience_s: float) -> None:
        super().__init__("day", binary, {KEYSPACE: {"merge": merge}})
        self.merge = merge
        self.patience_s = patience_s
        self.poll_s = POLL_S
        self.node_environment["STERNA_BENCH_DELETE_AFTER_SECONDS"] = str(DELETE_AFTER_S)
        self.backups = self.folder / "backups"
        self.usage: dict[Node, Usage] = {}

    def add_node(self, name: str, zone: str) -> Node:
        node = super().add_node(name, zone)
        self.usage[node] = Usage(node)
        return node

    def sample_usage(self) -> list[Usage]:
        # A step may add a node meanwhile.
        usages = list(self.usage.values())
        for usage in usages:
            usage.sample()
        return usages
