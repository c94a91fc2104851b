"""One node of Sterna, or Kvrocks, and the faults of its disk."""

import os
import random
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from harness.cluster import Cluster, Node
from harness.preload import replace_disk
from harness.resp import Connection
from harness.servers import ERRORS, Kvrocks, Server
from harness.waiting import wait
from harness.workspace import Workspace, require_space

# Sterna refuses writes below 1 GiB, and its logs need some room, too.
RESERVE_BYTES = 3e9
BYTES_PER_DATA_BYTE = 1.5


@contextmanager
def one_node(binary: Path, data_bytes: float) -> Iterator[tuple[Cluster, Node]]:
    """The node is not started yet."""
    require_space(BYTES_PER_DATA_BYTE * data_bytes + RESERVE_BYTES)
    with Cluster("capacity", binary, {"redis": {"merge": "redis", "replication": 1}}) as cluster:
        [node] = cluster.add_region("a", size=1)
        cluster.certify([node])
        yield cluster, node


@contextmanager
def one_kvrocks(binary: Path, data_bytes: float) -> Iterator[Server]:
    require_space(BYTES_PER_DATA_BYTE * data_bytes + RESERVE_BYTES)
    with Workspace("capacity") as workspace:
        yield Kvrocks(workspace, binary, "kvrocks")


def start(server: Server) -> float:
    """Returns the seconds until it takes a write."""

    def takes_write() -> bool:
        server.require_alive()
        with suppress(*ERRORS), Connection(server.port) as connection:
            return connection.ask("SET probe 1") == "OK"
        return False

    server.launch()
    return wait("the server takes a write", takes_write)


class UnsyncedWrites:
    """Notes what a node has written but not synced, from its next start on, so that a kill can become a power failure."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.notes = node.workspace.folder / "unsynced"
        self.notes.mkdir()
        replace_disk([node], "UNSYNCED", self.notes)

    def lose(self) -> int:
        """After a kill, zeroes the end of each file, from somewhere in its unsynced writes on. Returns the number of these files."""
        # All others are only appended to.
        files = {str(file.stat().st_ino): file for file in self.node.data.rglob("*") if file.is_file() and file.name not in ("tail", "reserve")}

        harmed = 0
        for note in self.notes.iterdir():
            offsets = [offset for (offset,) in struct.iter_unpack("q", note.read_bytes())]
            if offsets and (file := files.get(note.stem)):
                size = file.stat().st_size
                os.truncate(file, random.randint(min(offsets), max(offsets)))
                os.truncate(file, size)
                harmed += 1
        return harmed

    def keep(self) -> None:
        """Lets the system write all that a killed node has left."""
        for note in self.notes.iterdir():
            note.unlink()
