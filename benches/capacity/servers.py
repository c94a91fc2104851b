"""One node of Sterna, or Kvrocks, in a temporary folder, and what the system knows about its process."""

import os
import random
import re
import shutil
import socket
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Self

from clients import HOST, Connection

# The user's STERNA_TOKEN and the like are for another cluster.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("STERNA_")}
PORTS = range(2000, 6000)  # below those that the kernel hands out
# Sterna refuses writes below 1 GiB, and its logs need some room, too.
RESERVE_BYTES = 3e9
TOPOLOGY = """
cluster = "capacity"
partitions = 1
region = [{{name = "a", node = [{{id = "a-1", zone = "a", http = "{0}:{1}", peer = "{0}:{2}", redis = "{0}:{3}"}}]}}]
keyspace = [{{name = "redis", merge = "redis", replication = 1}}]
"""


def wait(what: str, condition: Callable[[], object], limit_s: float = 300) -> float:
    """The seconds until the condition holds."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > limit_s:
            raise RuntimeError(f"waited {limit_s:.0f} s in vain until {what}")
        time.sleep(0.05)
    return time.monotonic() - began


class Server:
    process: subprocess.Popen[bytes]

    def __init__(self, binary: Path, data_bytes: float) -> None:
        needed = 1.5 * data_bytes + RESERVE_BYTES
        if shutil.disk_usage(tempfile.gettempdir()).free < needed:
            raise RuntimeError(f"{tempfile.gettempdir()} needs {needed / 1e9:.0f} GB of free space: set TMPDIR")

        self.binary = binary
        self.folder = Path(tempfile.mkdtemp(prefix="sterna-capacity-"))
        self.data = self.folder / "data"
        self.environment = dict(ENVIRONMENT)
        self.cleanup = ExitStack()
        self.port = self.free_port()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.cleanup.close()
        shutil.rmtree(self.data if any(error) else self.folder, ignore_errors=True)
        if any(error):
            print(f"the log is in {self.folder}")

    def arguments(self) -> str:
        raise NotImplementedError

    def start(self) -> float:
        """Returns the seconds until it takes a write."""
        with (self.folder / "log").open("a") as log:
            command = [str(self.binary), *self.arguments().split()]
            self.process = subprocess.Popen(command, cwd=self.folder, env=self.environment, stdout=log, stderr=log)

        self.cleanup.callback(self.kill)
        return wait("the server takes a write", self.takes_write)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def takes_write(self) -> bool:
        if self.process.poll() is not None:
            raise RuntimeError("the server has ended")

        with suppress(OSError, RuntimeError), closing(Connection(self.port)) as connection:
            return bool(connection.call([(b"SET", b"probe", b"")]))
        return False

    def counter(self, file: str, name: str) -> int:
        found = re.search(rf"^{name}:\s*(\d+)", Path(f"/proc/{self.process.pid}/{file}").read_text(), re.MULTILINE)
        if not found:
            raise RuntimeError("the server has ended")
        return int(found[1])

    def read_by_threads(self, names: set[str]) -> int:
        read = 0
        for thread in Path(f"/proc/{self.process.pid}/task").iterdir():
            # A thread may end at any time.
            with suppress(FileNotFoundError, ProcessLookupError):
                if (thread / "comm").read_text().strip() in names:
                    read += self.counter(f"task/{thread.name}/io", "rchar")
        return read

    def peak_memory_gb(self) -> float:
        """The most resident memory since the last call."""
        peak = self.counter("status", "VmHWM")
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")
        return peak * 1024 / 1e9

    def disk_gb(self, pattern: str = "**/*") -> float:
        blocks = 0
        for file in self.data.glob(pattern):
            with suppress(FileNotFoundError):
                blocks += file.stat().st_blocks
        return blocks * 512 / 1e9

    def free_port(self) -> int:
        """The port stays bound, so that no other run gets it. A server can still listen on it."""
        holder = self.cleanup.enter_context(socket.socket())
        for port in random.SystemRandom().sample(PORTS, len(PORTS)):
            with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
                probe.bind((HOST, port))
                holder.bind((HOST, port))
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                return port
        raise RuntimeError(f"no port from {PORTS.start} to {PORTS.stop} is free")


class Kvrocks(Server):
    def arguments(self) -> str:
        return f"--bind {HOST} --port {self.port} --dir data --rocksdb.write_options.sync yes"


class Node(Server):
    def __init__(self, binary: Path, data_bytes: float) -> None:
        super().__init__(binary, data_bytes)
        self.http = self.free_port()
        self.unsynced = self.folder / "unsynced"
        self.unsynced.mkdir()

        (self.folder / "topology.toml").write_text(TOPOLOGY.format(HOST, self.http, self.free_port(), self.port))
        for command in ("cert init --cluster capacity", "cert node --topology topology.toml"):
            arguments = [str(binary), *command.split(), "--certs", "certs"]
            subprocess.run(arguments, cwd=self.folder, env=self.environment, capture_output=True, check=True)

    def arguments(self) -> str:
        return "serve --topology topology.toml --certs certs --node a-1 --data data"

    def command(self, words: str) -> subprocess.CompletedProcess[str]:
        """Runs a command of `sterna` at this node."""
        environment = ENVIRONMENT | {"STERNA_ENDPOINT": f"http://{HOST}:{self.http}"}
        arguments = [str(self.binary), *words.split()]
        return subprocess.run(
            arguments, cwd=self.folder, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        )

    def request(self, method: str, path: str) -> str:
        with closing(HTTPConnection(HOST, self.http, timeout=30)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            if response.status >= 300:
                raise RuntimeError(f"{method} {path}: {response.read().decode()}")
            return response.read().decode()

    def metric(self, name: str) -> float:
        lines = self.request("GET", "/metrics").splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(f"sterna_{name}"))

    def replace_disk(self, variable: str, value: object) -> None:
        """Sets a variable of disk.c, from the next start on."""
        library = self.folder / "disk.so"
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("disk.c")], check=True)
        self.environment |= {"LD_PRELOAD": str(library), variable: str(value)}

    def lose_unsynced(self) -> int:
        """After a kill, zeroes the end of each file, from somewhere in its unsynced writes on. Returns the number of these files."""
        # All others are only appended to.
        files = {str(file.stat().st_ino): file for file in self.data.rglob("*") if file.is_file() and file.name != "tail"}

        harmed = 0
        for note in self.unsynced.iterdir():
            offsets = [offset for (offset,) in struct.iter_unpack("q", note.read_bytes())]
            if offsets and (file := files.get(note.stem)):
                size = file.stat().st_size
                os.truncate(file, random.randint(min(offsets), max(offsets)))
                os.truncate(file, size)
                harmed += 1
        return harmed

    def keep_unsynced(self) -> None:
        """Lets the system write all that a killed node has left."""
        for note in self.unsynced.iterdir():
            note.unlink()
