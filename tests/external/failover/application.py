"""An application that keeps writing new keys, and checks that it can read its last write."""

import itertools
import threading
import time
from dataclasses import dataclass, field

from clients import FAILURES, Client, NotYetError
from cluster import DrillError

PAUSE_S = 0.1


@dataclass(frozen=True)
class Write:
    """A write that was acknowledged."""

    key: str
    region: str
    session: int
    at: float


@dataclass
class Figures:
    """What an application has seen in one phase of the drill."""

    out_s: float = 0  # the longest time between two acknowledged writes
    errors: int = 0
    dropped_sessions: int = 0
    missed_writes: int = 0
    regions: set[str] = field(default_factory=set)


class Application(threading.Thread):
    def __init__(self, client: Client) -> None:
        super().__init__(name=client.name, daemon=True)
        self.client = client
        self.writes: list[Write] = []
        self.session = 0
        self.figures = Figures()
        self.stopping = threading.Event()

    def run(self) -> None:
        numbers = itertools.count()
        while not self.stopping.wait(PAUSE_S):
            try:
                if self.writes:
                    self.read(self.writes[-1])
                self.write(f"{type(self.client).__name__}-{next(numbers)}")
            except NotYetError:
                # The other choice is to wait until the lost region returns.
                self.client.token = None
                self.session += 1
                self.figures.dropped_sessions += 1
            except FAILURES:
                self.figures.errors += 1

    def read(self, write: Write) -> None:
        if self.client.has(write.key):
            return

        is_in_session = self.client.has_session and write.session == self.session
        if is_in_session or write.region == self.client.region:
            raise DrillError(f"read-your-writes is broken: {self.client.region} lacks {write}")
        self.figures.missed_writes += 1

    def write(self, key: str) -> None:
        self.client.write(key)

        now = time.monotonic()
        if self.writes:
            self.figures.out_s = max(self.figures.out_s, now - self.writes[-1].at)
        self.figures.regions.add(self.client.region)
        self.writes.append(Write(key, self.client.region, self.session, now))

    def works_in(self, region: str, since: float) -> bool:
        """Whether its last two writes, and so a read between them, went to this region after that time."""
        self.check_alive()
        return sum(write.region == region and write.at > since for write in self.writes[-2:]) == 2

    def stop(self) -> None:
        self.check_alive()
        self.stopping.set()
        self.join()

    def check_alive(self) -> None:
        if not self.is_alive():
            raise DrillError(f"the client `{self.name}` has ended with the error above")
