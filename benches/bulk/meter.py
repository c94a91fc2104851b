"""Measures what a step costs, including the work that it leaves to the nodes.

A node erases old copies and compacts in the background. It also checks every ten seconds or more whether a full compaction is worthwhile,
and starts one if nothing was written since the check before. So a step has been paid for only when each node has made two checks since its
last work, or has finished a full compaction. The meter watches for that in /proc and in the logs, which costs the nodes nothing.
"""

import statistics
import threading
import time
from dataclasses import dataclass

from harness.cluster import Cluster, Node
from harness.workspace import disk_bytes

SAMPLE_EVERY_S = 0.2
COMPACTION_THREADS = ("sterna-compact",)
# These only store what was written earlier, so their work does not make a node busy for its next check. Linux cuts names at 15 bytes.
ENGINE_THREADS = ("fjall:worker", "sterna-checkpoi", "sterna-dispose")
FULL_COMPACTION_LINE = "merged tables to free disk space"
WORKING_CORES = 0.08  # an idle node takes far less
CALM_S = 1
CHECKS_APART_S = 9.5
# Checks are at most a minute apart. This limit ends the wait if the checks cannot be seen, or if the space stays in use.
SILENCE_MAX_S = 75


def table_bytes(nodes: list[Node]) -> int:
    """The files of all SSTables, including those that a node no longer uses but has not deleted."""
    return sum(disk_bytes(node.data, "store/keyspaces/*/tables/*") for node in nodes)


@dataclass
class Reading:
    at: float
    cpu_s: float
    compaction_cpu_s: float
    engine_cpu_s: float
    full_compactions: int

    @classmethod
    def of(cls, node: Node) -> Reading:
        compaction_cpu_s = node.process.cpu_s_of_threads(COMPACTION_THREADS)
        engine_cpu_s = node.process.cpu_s_of_threads(ENGINE_THREADS)
        return cls(time.monotonic(), node.cpu_s(), compaction_cpu_s, engine_cpu_s, node.count_in_log(FULL_COMPACTION_LINE))


class Activity:
    """What one node has done since the end of a step's action."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.last = Reading.of(node)
        self.last_work = self.last
        self.active_at = self.last.at
        self.worked_at = self.last.at  # unlike `active_at`, this leaves out checks
        self.was_compacting = False
        self.checked_at: list[float] = []
        self.idle_cores: list[float] = []

    def sample(self) -> None:
        before, now = self.last, Reading.of(self.node)
        self.last = now

        seconds = now.at - before.at
        cores = (now.cpu_s - before.cpu_s) / seconds
        compaction_cores = (now.compaction_cpu_s - before.compaction_cpu_s) / seconds
        engine_cores = (now.engine_cpu_s - before.engine_cpu_s) / seconds
        is_compacting = compaction_cores > 0

        if cores - compaction_cores - engine_cores > WORKING_CORES:
            self.last_work = now
            self.checked_at.clear()
        elif is_compacting and not self.was_compacting:
            self.checked_at.append(now.at)
        self.was_compacting = is_compacting

        if cores > WORKING_CORES:
            self.worked_at = now.at
        if is_compacting or cores > WORKING_CORES:
            self.active_at = now.at
        else:
            self.idle_cores.append(cores)

    def is_calm(self) -> bool:
        return self.last.at - self.active_at >= CALM_S

    def is_silent(self) -> bool:
        return self.last.at - self.worked_at > SILENCE_MAX_S

    def is_settled(self) -> bool:
        has_checked = bool(self.checked_at) and self.checked_at[-1] - self.checked_at[0] >= CHECKS_APART_S
        has_compacted = self.last.full_compactions > self.last_work.full_compactions
        return self.is_calm() and (has_checked or has_compacted)


class Meter:
    """Begins with a step's action. From `follow` on, it samples the nodes in a thread, so that another cluster can take its turn."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.began = time.monotonic()
        self.cpu_before_s = cluster.cpu_s()
        self.action_s = 0.0
        self.cpu_s = 0.0
        self.space = [(0.0, table_bytes(cluster.members))]  # by the seconds since the beginning
        self._has_settled = threading.Event()
        self._failure: Exception | None = None

    def follow(self, *, has_written: bool, frees_bytes: float | None = None) -> None:
        """A node may delete files some time after its compaction, so the meter also waits until `frees_bytes` are free."""
        self.action_s = time.monotonic() - self.began
        stop = threading.Event()
        thread = threading.Thread(target=self._sample_until_settled, args=(has_written, frees_bytes, stop))
        thread.start()
        self.cluster.cleanup.callback(thread.join)
        self.cluster.cleanup.callback(stop.set)

    def has_settled(self) -> bool:
        if self._failure:
            raise self._failure
        return self._has_settled.is_set()

    def freed_bytes(self) -> int:
        return self.space[0][1] - self.space[-1][1]

    def seconds_until_freed(self, share: float) -> float:
        """When this share of all that was freed in the end was free for good."""
        level = self.space[0][1] - share * self.freed_bytes()
        last_above = max((index for index, (_, size) in enumerate(self.space[:-1]) if size > level), default=0)
        return self.space[last_above + 1][0]

    def _sample_until_settled(self, has_written: bool, frees_bytes: float | None, stop: threading.Event) -> None:
        def is_done(activity: Activity) -> bool:
            has_freed = frees_bytes is None or self.freed_bytes() >= frees_bytes
            return activity.is_silent() or has_freed and (activity.is_settled() if has_written else activity.is_calm())

        try:
            activities = [Activity(node) for node in self.cluster.members]
            while not all(map(is_done, activities)):
                if stop.wait(SAMPLE_EVERY_S):
                    return

                for activity in activities:
                    activity.sample()
                self.space.append((time.monotonic() - self.began, table_bytes(self.cluster.members)))
        except OSError as error:
            self._failure = error
            return

        # The nodes would have taken this much without the step. It matters, because the wait for the checks is longer than a cheap step.
        idle_cores = sum(statistics.median(activity.idle_cores) for activity in activities)
        idle_cpu_s = idle_cores * (time.monotonic() - self.began)

        self.cpu_s = self.cluster.cpu_s() - self.cpu_before_s - idle_cpu_s
        self._has_settled.set()
