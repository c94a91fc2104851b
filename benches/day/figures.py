"""The figures of a step: how they are measured, printed and judged."""

import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from day.nodes import DayCluster

SAMPLE_EVERY_S = 1
MEMORY_MAX_GB = 2 * 2**30 / 1e9  # from docs/sizing.md
CPU_PER_SIZE_MAX = 1.5  # 15 times the CPU at ten times the size
# The share of the writes that a returning node gets varies a little.
RESTART_BYTES_RATIO_MAX = 1.1
EXAMPLES = 3
HEADING = "step      seconds    CPU s       MB  memory GB  disk GB  writes/s  errors  wait s  lost  copies"


@dataclass
class Figures:
    step: str
    seconds: float = 0
    cpu_s: float = 0
    received_bytes: float = 0
    returning_bytes: float | None = None  # what restarted nodes have received until they were level
    memory_gb: float = 0
    disk_gb: float = 0
    writes_per_s: float = 0
    errors: int = 0
    longest_wait_s: float = 0
    lost: int = 0
    copies: int = 0
    notes: list[str] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)

    def judge(self, errors: list[str], losses: list[str]) -> None:
        self.errors = len(errors)
        self.lost = len(losses)
        self.faults += [f"{count} times: {message}" for message, count in Counter(errors).most_common(EXAMPLES)]
        self.faults += losses[:EXAMPLES]

        if self.memory_gb > MEMORY_MAX_GB:
            self.faults.append(f"a node took more than {MEMORY_MAX_GB:.2f} GB of memory")

    def report(self) -> None:
        traffic = self.received_bytes if self.returning_bytes is None else self.returning_bytes
        line = (
            f"{self.step:9}{self.seconds:8.1f}{self.cpu_s:9.1f}{traffic / 1e6:9.1f}{self.memory_gb:11.2f}{self.disk_gb:9.2f}"
            f"{self.writes_per_s:10.0f}{self.errors:8}{self.longest_wait_s:8.2f}{self.lost:6}{self.copies:8}  {'; '.join(self.notes)}"
        )
        print(line.rstrip(), *(f"  FAILED: {fault}" for fault in self.faults), sep="\n", flush=True)


@contextmanager
def measure_totals(cluster: DayCluster, figures: Figures) -> Iterator[None]:
    def totals() -> tuple[float, float]:
        return sum(node.cpu_s() for node in cluster.nodes), sum(usage.received_bytes for usage in cluster.sample_usage())

    cpu_before, bytes_before = totals()
    began = time.monotonic()
    try:
        yield
    finally:
        figures.seconds = time.monotonic() - began
        cpu_after, bytes_after = totals()
        figures.cpu_s = cpu_after - cpu_before
        figures.received_bytes = bytes_after - bytes_before


@contextmanager
def watch_nodes(cluster: DayCluster, figures: Figures) -> Iterator[None]:
    """Notes the copies, and the peaks of memory and disk."""
    stop = threading.Event()

    def sample() -> None:
        for usage in cluster.sample_usage():
            figures.memory_gb = max(figures.memory_gb, usage.memory_gb)

        # A step may be deleting a data directory.
        with suppress(FileNotFoundError):
            figures.disk_gb = max(figures.disk_gb, sum(node.disk_gb() for node in cluster.nodes))

    def keep_sampling() -> None:
        while not stop.wait(SAMPLE_EVERY_S):
            sample()

    def copies_begun() -> int:
        return sum(node.count_in_log("fetches a snapshot") for node in cluster.nodes)

    copies_before = copies_begun()
    for usage in cluster.usage.values():
        usage.memory_gb = 0

    sampler = threading.Thread(target=keep_sampling, daemon=True)
    sampler.start()
    try:
        yield
    finally:
        stop.set()
        sampler.join()
        sample()
        figures.copies = copies_begun() - copies_before


def compare(small: list[Figures], large: list[Figures], size_ratio: float) -> bool:
    """Prints how the steps of both runs grow with the size, and returns whether all meet their goals."""
    # The fill and the last check are no operations of the day, and have no goals.
    small_steps = {figures.step: figures for figures in small if figures.step not in ("fill", "check")}
    rows = []
    for after in large:
        if before := small_steps.get(after.step):
            rows.append((f"{after.step}, CPU s", before.cpu_s, after.cpu_s, CPU_PER_SIZE_MAX * size_ratio))
            if before.returning_bytes is not None and after.returning_bytes is not None:
                # A node also gets the new writes while it catches up, and so more of them if that takes longer.
                bytes_before = before.returning_bytes / max(1, before.writes_per_s * before.seconds)
                bytes_after = after.returning_bytes / max(1, after.writes_per_s * after.seconds)
                rows.append((f"{after.step}, B/write", bytes_before, bytes_after, RESTART_BYTES_RATIO_MAX))

    if not rows:
        raise RuntimeError("the two runs have no step in common")

    print(f"\nat {size_ratio:g} times the size:")
    verdicts = []
    for what, at_small, at_large, ratio_max in rows:
        verdicts.append(at_large <= at_small * ratio_max)
        print(f"  {what:18}{at_small:9.1f} to{at_large:9.1f}   at most{at_small * ratio_max:9.1f}{'' if verdicts[-1] else '   MISSED'}")
    return all(verdicts)
