"""The programs that a run needs, and the load that the lean client puts on a server."""

import math
import re
import shutil
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from harness.workspace import HOST

LIMIT_S = 120
LOAD = "sterna-load"


@dataclass
class Throughput:
    per_second: float
    p50_ms: float
    p99_ms: float


@dataclass
class Setup:
    """`scale` multiplies the times and sizes of each turn."""

    binary: Path
    scale: float

    def find(self, name: str) -> Path | None:
        """Looks beside the measured build, and then in PATH."""
        path = shutil.which(name, path=self.binary.parent) or shutil.which(name)
        return Path(path).absolute() if path else None

    def whole_seconds(self, seconds: float) -> int:
        return math.ceil(seconds * self.scale)

    def load(self, protocol: str, workload: str, ports: Iterable[int], clients: int, seconds: float) -> Throughput:
        """Fails if any request fails. The workload `fill` ignores the seconds."""
        options = f"--clients {clients} --seconds {self.whole_seconds(seconds)} {protocol} {workload}".split()
        output = output_of(self.find(LOAD) or LOAD, *options, *(f"{HOST}:{port}" for port in ports))

        found = re.match(r"(\d+)/s, p50 ([\d.]+) ms, p99 ([\d.]+) ms", output)
        if not found:
            raise RuntimeError(f"{LOAD} has printed no rate: {output}")
        return Throughput(*map(float, found.groups()))


def version_of(program: Path) -> str:
    output = output_of(program, "--version")

    found = re.search(r"\d+\.\d+\.\d+", output)
    if not found:
        raise RuntimeError(f"{program.name} has printed no version: {output}")
    return found[0]


def output_of(program: Path | str, *arguments: str) -> str:
    ended = subprocess.run([program, *arguments], capture_output=True, text=True, timeout=LIMIT_S, check=False)
    if ended.returncode:
        raise RuntimeError(f"{Path(program).name} has failed: {(ended.stderr or ended.stdout).strip()[-300:]}")
    return ended.stdout
