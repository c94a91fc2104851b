"""A server that can be stopped and started again, and the peers with which Sterna is compared."""

import signal
import subprocess
from pathlib import Path

from harness.http import HttpConnection
from harness.process import ENVIRONMENT, Process
from harness.resp import Connection
from harness.waiting import wait
from harness.workspace import HOST, Workspace, disk_bytes

STOP_LIMIT_S = 300
SYNCING = "--appendonly yes --appendfsync always"  # the options of a Redis that syncs each write
# What a failing server can cause, unlike a mistake in a script.
ERRORS = (OSError, RuntimeError, subprocess.SubprocessError)


class Server:
    """`port` is for its clients. Changes of `binary`, `wrapper` and `environment` act at its next start."""

    process: Process

    def __init__(self, workspace: Workspace, binary: Path, name: str) -> None:
        self.workspace = workspace
        self.binary = binary
        self.name = name
        self.data = workspace.folder / name
        self.log = workspace.folder / f"{name}.log"
        self.log.touch()
        self.port = workspace.free_port()
        self.wrapper: list[str] = []
        self.environment = dict(ENVIRONMENT)
        self.is_started = False
        self._processes: list[Process] = []

    def arguments(self) -> list[str]:
        raise NotImplementedError

    def is_ready(self) -> bool:
        try:
            with Connection(self.port) as connection:
                return connection.ask("PING") == "PONG"
        except ERRORS:
            return False

    def launch(self, stdin: int = subprocess.DEVNULL) -> None:
        command = [*self.wrapper, str(self.binary), *self.arguments()]
        self.process = Process(command, self.workspace.folder, self.log, self.environment, stdin)
        self.workspace.cleanup.callback(self.process.kill)
        self._processes.append(self.process)
        self.is_started = True

    def start(self) -> float:
        """Returns the seconds until it is ready."""

        def is_ready() -> bool:
            self.require_alive()
            return self.is_ready()

        self.launch()
        return wait(f"{self.name} is ready", is_ready)

    def stop(self) -> None:
        self.is_started = False
        self.process.send(signal.SIGTERM)
        self.process.await_end(STOP_LIMIT_S)

    def kill(self) -> None:
        self.is_started = False
        self.process.kill()

    def require_alive(self) -> None:
        if self.is_started and self.process.has_ended():
            last_lines = "\n".join(self.log.read_text(errors="replace").splitlines()[-5:])
            raise RuntimeError(f"{self.name} has ended with code {self.process.kill()}:\n{last_lines}")

    def cpu_s(self) -> float:
        """The processor time since its first start."""
        return sum(process.cpu_s() for process in self._processes)

    def peak_memory_gb(self) -> float:
        """The most resident memory since the last call."""
        return self.process.peak_memory_bytes() / 1e9

    def disk_gb(self, pattern: str = "**/*") -> float:
        return disk_bytes(self.data, pattern) / 1e9

    def count_in_log(self, text: str) -> int:
        return self.log.read_bytes().count(text.encode())


class Redis(Server):
    """It saves nothing by itself, unless `options` say so."""

    def __init__(self, workspace: Workspace, binary: Path, name: str, options: str = "") -> None:
        super().__init__(workspace, binary, name)
        self.options = options
        self.data.mkdir()

    def arguments(self) -> list[str]:
        return ["--bind", HOST, "--port", str(self.port), "--dir", str(self.data), "--save", "", *self.options.split()]

    def cpu_s(self) -> float:
        """Includes the children that have written its snapshots."""
        with Connection(self.port) as connection:
            times = connection.info("cpu")
        return super().cpu_s() + float(times["used_cpu_user_children"]) + float(times["used_cpu_sys_children"])


class Kvrocks(Server):
    """It syncs each write."""

    def arguments(self) -> list[str]:
        return f"--bind {HOST} --port {self.port} --dir {self.name} --rocksdb.write_options.sync yes".split()


class Etcd(Server):
    def __init__(self, workspace: Workspace, binary: Path, name: str, peer_urls: dict[str, str]) -> None:
        super().__init__(workspace, binary, name)
        self.peer_urls = peer_urls

    @classmethod
    def start_cluster(cls, workspace: Workspace, binary: Path) -> list[Etcd]:
        peer_urls = {f"etcd-{number}": f"http://{HOST}:{workspace.free_port()}" for number in (1, 2, 3)}
        members = [cls(workspace, binary, name, peer_urls) for name in peer_urls]
        for member in members:
            member.launch()

        wait("etcd has a leader", lambda: all(member.is_ready() for member in members), limit_s=60)
        return members

    def arguments(self) -> list[str]:
        cluster = ",".join(f"{name}={url}" for name, url in self.peer_urls.items())
        peer_url = self.peer_urls[self.name]
        client_url = f"http://{HOST}:{self.port}"
        return f"""--name {self.name} --data-dir {self.name} --logger zap --initial-cluster {cluster}
            --listen-peer-urls {peer_url} --initial-advertise-peer-urls {peer_url}
            --listen-client-urls {client_url} --advertise-client-urls {client_url}""".split()

    def is_ready(self) -> bool:
        return self._has_metric("etcd_server_has_leader 1")

    def is_leader(self) -> bool:
        return self._has_metric("etcd_server_is_leader 1")

    def _has_metric(self, line: str) -> bool:
        try:
            with HttpConnection(self.port) as connection:
                return line in connection.call("GET /metrics").decode().splitlines()
        except ERRORS:
            return False
