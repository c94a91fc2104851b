"""The processor time that a server takes for one call."""

import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass

from harness.servers import Server

# A turn has this many calls. That is one for each of the keys that exceed the cache.
CALLS = 12
TURNS = 4
CASE_LIMIT_S = 0.4
CALM_CPU_S = 0.02
CALM_TRIES = 40


@dataclass
class Result:
    """`reference_s` is what Redis takes for the same command, or Sterna for a plain read."""

    call: str
    data: str
    cpu_s: float
    reference_s: float

    @property
    def ratio(self) -> float:
        return self.cpu_s / self.reference_s


def cpu_s_for_one(server: Server, call: Callable[[int], object]) -> float:
    """Calls with rising numbers, and returns the median of the turns. The first turn only warms up, since it may load keys."""
    numbers = iter(range((1 + TURNS) * CALLS))

    def turn() -> float:
        before_s = server.process.cpu_s()
        for _ in range(CALLS):
            call(next(numbers))
        return (server.process.cpu_s() - before_s) / CALLS

    turn()
    deadline = time.monotonic() + CASE_LIMIT_S
    samples = [turn()]
    while len(samples) < TURNS and time.monotonic() < deadline:
        samples.append(turn())
    return statistics.median(samples)


def await_calm(server: Server) -> None:
    """After a load, checkpoints and compactions would count towards the next calls."""
    for _ in range(CALM_TRIES):
        before_s = server.process.cpu_s()
        time.sleep(0.5)
        if server.process.cpu_s() - before_s <= CALM_CPU_S:
            return
