"""A child process, and what the system knows about it."""

import ctypes
import os
import re
import subprocess
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from harness.waiting import wait

# The user's STERNA_TOKEN and the like are for another cluster.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("STERNA_")}
LIBC = ctypes.CDLL(None)


class Process:
    """Its output is appended to `log`. It remains a zombie until `kill`, so its processor time can still be read after its end."""

    def __init__(
        self, command: Sequence[str | Path], folder: Path, log: Path, environment: Mapping[str, str], stdin: int = subprocess.DEVNULL
    ) -> None:
        with log.open("a") as output:
            self._child = subprocess.Popen(command, cwd=folder, env=environment, stdin=stdin, stdout=output, stderr=output)
        self.pid = self._child.pid
        self._final_cpu_s: float | None = None

        # This clock counts nanoseconds, also those of threads that have ended. /proc has only hundredths of a second.
        self._clock = ctypes.c_int()
        if error := LIBC.clock_getcpuclockid(self.pid, ctypes.byref(self._clock)):
            raise OSError(error, os.strerror(error))

    def has_ended(self) -> bool:
        return self._final_cpu_s is not None or os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

    def send(self, number: int) -> None:
        if self._final_cpu_s is None:
            os.kill(self.pid, number)

    def await_end(self, limit_s: float) -> int:
        """Returns the exit code."""
        wait(f"process {self.pid} ends", self.has_ended, limit_s, poll_s=0.01)
        return self.kill()

    def kill(self) -> int:
        """Ends the process if it still runs, and returns its exit code."""
        self._final_cpu_s = self.cpu_s()
        self._child.kill()
        return self._child.wait()

    def cpu_s(self) -> float:
        return time.clock_gettime(self._clock.value) if self._final_cpu_s is None else self._final_cpu_s

    def cpu_s_of_threads(self, names: Collection[str]) -> float:
        return sum(int(text.split()[0]) for text in self._files_of_threads(names, "schedstat")) / 1e9

    def bytes_read_by_threads(self, names: Collection[str]) -> int:
        return sum(find_counter(text, "rchar") for text in self._files_of_threads(names, "io"))

    def counter(self, file: str, name: str) -> int:
        """A number from a file in /proc, such as `write_bytes` from `io`."""
        return find_counter(Path(f"/proc/{self.pid}/{file}").read_text(), name)

    def peak_memory_bytes(self) -> int:
        """The most resident memory since the last call."""
        peak_kib = self.counter("status", "VmHWM")
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")
        return peak_kib * 1024

    def _files_of_threads(self, names: Collection[str], file: str) -> Iterator[str]:
        for thread in Path(f"/proc/{self.pid}/task").iterdir():
            # A thread may end at any time.
            with suppress(FileNotFoundError, ProcessLookupError):
                if (thread / "comm").read_text().strip() in names:
                    yield (thread / file).read_text()


def find_counter(text: str, name: str) -> int:
    found = re.search(rf"^{name}:\s*(\d+)", text, re.MULTILINE)
    if not found:
        raise RuntimeError(f"the process has ended, so it has no {name}")
    return int(found[1])
