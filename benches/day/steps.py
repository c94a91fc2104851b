"""The steps of the day. Each leaves three nodes, and its docstring is its line in `--help`."""

import json
import math
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path

from day.figures import Figures, measure_totals, watch_nodes
from day.ledger import VALUE_BYTES, Ledger
from day.load import Failure, Load, Tally
from day.nodes import DELETE_AFTER_S, DayCluster
from day.protocols import KEYSPACE
from harness.cluster import Node
from harness.servers import ERRORS

RESTORED = "restored"
GROWN_PARTITIONS = 16  # what docs/sizing.md advises for three nodes
WEIGHT_MAX = 1000
ERASER_IDLE_S = 3
# A busy node returns space only if at least four of its tables are deleted.
DRAINED_BYTES_MIN = 0.4e9
# A node may be ready before it has caught up, so its bytes count until it receives little more than the clients write.
LEVEL_WINDOW_S = 1
LEVEL_BYTES_PER_WRITE = 3 * VALUE_BYTES
IDLE_BYTES_PER_S = 100_000
VERIFY = "verify --wait 5m"


@dataclass
class Day:
    cluster: DayCluster
    load: Load
    new_binary: Path
    absence_s: float
    backed_up: Ledger | None = None
    # The spans of time in which a growth may have had the keyspace closed.
    switches: list[tuple[float, float]] = field(default_factory=list)
    figures: Figures = field(init=False)

    def take(self, step: Callable[[Day], None]) -> Figures:
        figures = self.figures = Figures(step.__name__)
        tally = self.load.tally = Tally()

        with watch_nodes(self.cluster, figures):
            with self._noting_fault():
                step(self)
            with self._noting_fault():
                self.load.check_recent()
                self.cluster.run(VERIFY)

        if excused := [failure for failure in tally.failures if self._is_in_switch(failure)]:
            figures.notes.append(f"{len(excused)} errors in the switch, such as {excused[0].message}")

        figures.judge([failure.message for failure in tally.failures if not self._is_in_switch(failure)], list(tally.losses.values()))
        return figures

    @contextmanager
    def measured(self, *, under_writes: bool = True) -> Iterator[None]:
        try:
            with measure_totals(self.cluster, self.figures), self.load.steady() if under_writes else nullcontext():
                yield
        finally:
            self.figures.longest_wait_s = max(self.load.tally.waits_s, default=0)
            self.figures.writes_per_s = len(self.load.tally.written_keys) / (self.figures.seconds or math.inf)

    @contextmanager
    def timed(self, part: str) -> Iterator[None]:
        began = time.monotonic()
        yield
        self.figures.notes.append(f"{part} {time.monotonic() - began:.1f} s")

    @contextmanager
    def _noting_fault(self) -> Iterator[None]:
        try:
            yield
        except ERRORS as error:
            self.figures.faults.append(str(error))

    def _is_in_switch(self, failure: Failure) -> bool:
        return any(failure.sent_at <= end and start <= failure.failed_at for start, end in self.switches)


def fill(day: Day) -> None:
    with day.measured(under_writes=False):
        day.load.fill()
    day.figures.writes_per_s = day.load.key_count / day.figures.seconds


def restart(day: Day) -> None:
    """each node in turn stops for --absence seconds"""
    with day.measured():
        restart_each(day)


def upgrade(day: Day) -> None:
    day.cluster.binary = day.new_binary
    with day.measured():
        restart_each(day)
        day.cluster.run("upgrade finish")
        day.cluster.wait("the upgrade is finished", lambda: not any(node.metric("upgrade_unfinished") for node in day.cluster.members))


def disk(day: Day) -> None:
    """a node starts with an empty disk"""
    node = day.cluster.members[1]
    with day.measured(), stopped(day, node):
        shutil.rmtree(node.data)


def node(day: Day) -> None:
    """a fourth node takes the replica of the third, which deletes it and is removed"""
    cluster = day.cluster
    third = cluster.members[2]
    # Each zone has one replica, and the weight draws it to the new node.
    fourth = cluster.add_node("a-4", third.zone)
    fourth.settings["weight"] = WEIGHT_MAX

    with day.measured():
        with deletion(day, [third]), day.timed("move"):
            cluster.launch_new([fourth])
            cluster.apply()
            cluster.await_ready([fourth])
            if not fourth.has_replica(KEYSPACE):
                raise RuntimeError("the partition has not moved to the fourth node")
            day.load.admit(fourth)

        day.load.withdraw(third)
        del fourth.settings["weight"]
        cluster.remove([third])


def region(day: Day) -> None:
    """a new region of three nodes is filled; then it is read in full, and removed"""
    cluster = day.cluster
    nodes = cluster.add_region("b")
    with day.measured():
        cluster.launch_new(nodes)
        cluster.apply()
        cluster.await_ready(nodes)

    try:
        # This also waits until the last writes have arrived.
        cluster.run(VERIFY)
        day.load.check_all(nodes, KEYSPACE, day.load.ledger)
    finally:
        with day.load.steady(), day.timed("then removal"):
            cluster.remove(nodes)


def scrub(day: Day) -> None:
    """all nodes scrub their disks at once"""
    nodes = day.cluster.members
    # A scrub that is under way would end too soon.
    day.cluster.wait("no scrub runs", lambda: not any(node.metric("scrub_running") for node in nodes))

    with day.measured():
        passes = {node: json.loads(node.request("POST /v1/scrub"))["passes"] for node in nodes}
        day.cluster.wait("the scrubs end", lambda: all(node.metric("scrub_passes_total") > passes[node] for node in nodes))


def backup(day: Day) -> None:
    """a full backup"""
    acknowledged = day.load.ledger.acknowledged[:]
    with day.measured():
        day.cluster.run(f"backup {day.cluster.backups.name}")
    day.backed_up = day.load.ledger.since(acknowledged)


def growth(day: Day) -> None:
    """the keyspace grows to 16 partitions, and the old copy is deleted"""
    cluster = day.cluster
    last_poll_at = time.monotonic()
    last_state = None

    def watch_switch() -> None:
        nonlocal last_poll_at, last_state
        polled_at = time.monotonic()
        state = cluster.members[0].get_json("/v1/topology").get("growth")

        # A short switch may lie between two polls.
        if last_state and (last_state["is_closed"] or not state or state["closings"] > last_state["closings"]):
            day.switches.append((last_poll_at, time.monotonic()))
        last_poll_at, last_state = polled_at, state

    with day.measured(), deletion(day, cluster.members), day.timed("growth"):
        cluster.run(f"keyspace grow {KEYSPACE} --partitions {GROWN_PARTITIONS} --yes", meanwhile=watch_switch)
        watch_switch()


def restore(day: Day) -> None:
    """the backup is restored to a second keyspace, which is then read in full; includes `backup`"""
    cluster = day.cluster
    if not day.backed_up:
        raise RuntimeError("there is no backup")

    with day.measured():
        cluster.run(f"keyspace create {RESTORED} --{cluster.merge}")
        cluster.run(f"restore {cluster.backups.name} --keyspace {KEYSPACE} --as {RESTORED}")

    shutil.rmtree(cluster.backups)
    day.load.check_all(day.load.targets, RESTORED, day.backed_up)


def drop(day: Day) -> None:
    """the second keyspace is dropped, and its data deleted; includes `restore`"""
    with day.measured(), deletion(day, day.cluster.members):
        day.cluster.run(f"keyspace drop {RESTORED} --yes")


def check(day: Day) -> None:
    with day.measured(under_writes=False):
        day.load.check_all(day.load.targets, KEYSPACE, day.load.ledger)


def restart_each(day: Day) -> None:
    day.figures.returning_bytes = 0
    for node in day.cluster.members:
        usage = day.cluster.usage[node]
        with stopped(day, node):
            bytes_before = usage.received_bytes
            node.binary = day.cluster.binary
            time.sleep(day.absence_s)

        await_level(day, node)
        day.figures.returning_bytes += usage.received_bytes - bytes_before


def await_level(day: Day, node: Node) -> None:
    usage = day.cluster.usage[node]

    def is_level() -> bool:
        usage.sample()
        before = usage.received_bytes
        time.sleep(LEVEL_WINDOW_S)
        usage.sample()
        return (usage.received_bytes - before) / LEVEL_WINDOW_S < day.load.rate * LEVEL_BYTES_PER_WRITE + IDLE_BYTES_PER_S

    day.cluster.wait(f"{node.name} has caught up", is_level)


@contextmanager
def stopped(day: Day, node: Node) -> Iterator[None]:
    """The node is down during the block, and gets its clients back when it is ready."""
    day.load.withdraw(node)
    day.cluster.usage[node].sample()
    node.stop()
    yield

    with day.timed(f"{node.name} ready in"):
        node.launch()
        day.cluster.await_ready([node])
    day.load.admit(node)


@contextmanager
def deletion(day: Day, nodes: list[Node]) -> Iterator[None]:
    """The block makes one copy of the data obsolete on each node. Waits until they have erased it, and returned half of its space."""
    cpu_before = [wiper_cpu_s(node) for node in nodes]
    yield

    data_bytes = day.load.key_count * VALUE_BYTES
    goal_bytes = {node: node.metric("store_bytes") - data_bytes / 2 for node in nodes}
    last_cpu = cpu_before
    worked_at = time.monotonic()
    # What the wiper does before this time may concern other replicas.
    due_at = worked_at + DELETE_AFTER_S

    def is_wiped() -> bool:
        nonlocal last_cpu, worked_at
        cpu = [wiper_cpu_s(node) for node in nodes]
        if cpu != last_cpu:
            last_cpu, worked_at = cpu, time.monotonic()

        have_begun = all(now > before for now, before in zip(cpu, cpu_before, strict=True))
        return have_begun and time.monotonic() - max(worked_at, due_at) > ERASER_IDLE_S

    def is_freed() -> bool:
        # New writes take space again, so a node needs to reach its goal only once.
        for node in [node for node, goal in goal_bytes.items() if node.metric("store_bytes") <= goal]:
            del goal_bytes[node]
        return not goal_bytes

    with day.timed("erasure"):
        day.cluster.wait("the obsolete copy is wiped", is_wiped)

    if data_bytes >= DRAINED_BYTES_MIN:
        with day.timed("return of space"):
            day.cluster.wait("half of the obsolete copy's space is free", is_freed)


def wiper_cpu_s(node: Node) -> float:
    """Neither the log nor the metrics say when a replica is deleted, but one thread does nothing else."""
    return node.process.cpu_s_of_threads(["sterna-erase"])


SELECTABLE = {step.__name__: step for step in (restart, disk, node, region, scrub, backup, growth, restore, drop)}
DOUBLING = {node, region, backup, growth, restore}
