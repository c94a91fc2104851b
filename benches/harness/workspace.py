"""The temporary folder and the ports of one run."""

import os
import random
import shutil
import socket
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Self

HOST = "127.0.0.1"
PORTS = range(2000, 6000)  # below those that the kernel hands out


def require_space(needed_bytes: float) -> None:
    # Python would silently take another folder, and so measure and fill another disk.
    if (folder := os.environ.get("TMPDIR")) and os.path.abspath(folder) != tempfile.gettempdir():
        raise RuntimeError(f"TMPDIR is {folder}, which is no writable folder")

    if shutil.disk_usage(tempfile.gettempdir()).free < needed_bytes:
        raise RuntimeError(f"{tempfile.gettempdir()} needs {needed_bytes / 1e9:.0f} GB of free space: set TMPDIR")


def disk_bytes(folder: Path, pattern: str = "**/*") -> int:
    """The space that the matching files take, while a server may be deleting some."""
    blocks = 0
    for file in folder.glob(pattern):
        with suppress(FileNotFoundError):
            blocks += file.stat().st_blocks
    return blocks * 512


class Workspace:
    """At its end, it stops its servers and deletes its folder. After a failure, it keeps the files at the top, such as logs."""

    def __init__(self, name: str) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix=f"sterna-{name}-"))
        self.cleanup = ExitStack()
        self.keeps_logs = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.cleanup.close()
        if not self.keeps_logs and not any(error):
            shutil.rmtree(self.folder)
            return

        for entry in self.folder.iterdir():
            if entry.is_dir():
                shutil.rmtree(entry)
        print(f"the logs are in {self.folder}", file=sys.stderr)

    def free_port(self) -> int:
        """The port stays bound, so that no other run gets it. A server can still listen on it."""
        holder = self.cleanup.enter_context(socket.socket())

        # Two runs with the same seed must not try the same ports.
        for port in random.SystemRandom().sample(PORTS, len(PORTS)):
            with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
                probe.bind((HOST, port))
                holder.bind((HOST, port))
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                return port
        raise RuntimeError(f"no port from {PORTS.start} to {PORTS.stop} is free")
