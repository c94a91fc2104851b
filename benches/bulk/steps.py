"""The steps. Each acts on one build's cluster, yields while the nodes settle, and then checks the data. Its docstring is its help."""

import json
import random
import shutil
import time
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from bulk.load import Tally, steady_load
from bulk.meter import Meter
from harness.cluster import Cluster, Node
from harness.keys import Keys
from harness.report import percentile
from harness.resp import Connection
from harness.servers import Redis
from harness.waiting import seconds_until, wait
from harness.workspace import HOST, Workspace

KEYSPACE = "data"
RESTORED = "restored"
GROWN_PARTITIONS = 16
VERSION = 1
SAMPLE_KEYS = 2000
FILL_CLIENTS = 4
FILL_PIPELINE_BYTES = 500_000
FILL_PIPELINE_MAX = 1000
DROP_CLIENTS_S = 25  # and as long again for each GB
FREED_SHARE = 0.9  # the drop has ended when so much is free of all that it will free


@dataclass
class Result:
    seconds: float
    cpu_s: float
    requests: int = 0
    p99_s: float = 0
    errors: int = 0
    note: str = ""


class Build:
    """The cluster of one program, with its data and the measurement of its current step."""

    meter: Meter
    tally: Tally

    def __init__(self, name: str, cluster: Cluster, keys: Keys, redis: Path, *, has_clients: bool) -> None:
        self.name = name
        self.cluster = cluster
        self.keys = keys
        self.redis = redis
        self.has_clients = has_clients
        self.results: dict[str, Result] = {}

    @contextmanager
    def measured(self, *, writes: bool, clients_at: list[Node] | None = None) -> Iterator[None]:
        """The block is the action of a step. The clients use all members, unless `clients_at` names others."""
        with self.clients(self.cluster.members if clients_at is None else clients_at):
            self.meter = Meter(self.cluster)
            yield
            self.meter.follow(has_written=writes)

    @contextmanager
    def clients(self, nodes: list[Node]) -> Iterator[None]:
        self.tally = Tally()
        with ExitStack() as stack:
            if self.has_clients and nodes:
                stack.enter_context(steady_load(self.keys, list(nodes), self.tally))
            yield

    def result(self) -> Result:
        latencies_s, errors = self.tally.latencies_s, self.tally.errors
        note = f"the first error: {errors[0]}" if errors else ""
        return Result(self.meter.action_s, self.meter.cpu_s, len(latencies_s), percentile(latencies_s, 99), len(errors), note)

    def check(self, node: Node, keyspace: str = KEYSPACE) -> None:
        """Compares all replicas, counts the keys, and reads some."""
        self.cluster.run("verify --wait 2m")
        check_keys(self.keys, node.port, keyspace)


# A step yields once when its action has ended, and a second time with its result.
Progress = Iterator[Result | None]
Step = Callable[[Build], Progress]


def fill(build: Build) -> Progress:
    """clients write all keys, in large pipelines; their own time does not count"""
    with build.measured(writes=True, clients_at=[]):
        write_all(build.keys)
    yield None

    build.check(build.cluster.members[0])
    yield build.result()


def disk(build: Build) -> Progress:
    """a node starts with an empty disk, until it is ready; Redis gets a new replica, too"""
    cluster = build.cluster
    *others, node = cluster.members
    node.stop()
    shutil.rmtree(node.data)
    cluster.await_ready(others)

    with build.measured(writes=True, clients_at=others):
        node.launch()
        cluster.await_ready([node])
        cluster.wait(f"{node.name} has caught up", lambda: not node.metric("replicas_behind"))
    yield None

    if not node.has_replica(KEYSPACE):
        raise RuntimeError(f"{node.name} is ready without its replica")
    build.check(node)
    yield build.result()


def export(build: Build) -> Progress:
    """`sterna export` writes the values to a file of NDJSON"""
    return export_ndjson(build, options="")


def export_all(build: Build) -> Progress:
    """the same with --all, which reads the change feed"""
    return export_ndjson(build, options="--all")


def export_rdb(build: Build) -> Progress:
    """`sterna export` writes a file from which Redis starts; only on request"""
    redis = Redis(build.cluster, build.redis, "exported")
    with build.measured(writes=False):
        build.cluster.run(f"export {redis.name}/dump.rdb")
    yield None

    redis.start()
    check_keys(build.keys, redis.port, keyspace=None)
    redis.kill()
    shutil.rmtree(redis.data)
    yield build.result()


def backup(build: Build) -> Progress:
    """a full backup to a folder"""
    with build.measured(writes=False):
        build.cluster.run("backup backups")
    yield None

    build.cluster.run("backup verify backups")
    yield build.result()


def restore(build: Build) -> Progress:
    """the backup is restored to a second keyspace; includes `backup` and `drop`"""
    cluster = build.cluster
    cluster.run(f"keyspace create {RESTORED} --redis --partitions 1")

    with build.measured(writes=True):
        cluster.run(f"restore backups --keyspace {KEYSPACE} --as {RESTORED}")
    yield None

    shutil.rmtree(cluster.folder / "backups")
    build.check(cluster.members[0], RESTORED)
    yield build.result()


def drop(build: Build) -> Progress:
    """the second keyspace is dropped, until its space is free; includes `restore`"""
    cluster = build.cluster
    with build.clients(cluster.members):
        meter = build.meter = Meter(cluster)
        cluster.run(f"keyspace drop {RESTORED} --yes")

        # The two keyspaces are of the same size.
        copy_bytes = meter.space[0][1] / 2
        meter.follow(has_written=True, frees_bytes=copy_bytes / 2)

        # A node that clients keep busy leaves a small keyspace's garbage alone, so the clients must end even if no space is freed.
        limit_s = DROP_CLIENTS_S * (1 + copy_bytes / len(cluster.members) / 1e9)
        seconds_until(lambda: meter.freed_bytes() > copy_bytes / 2 or meter.has_settled(), limit_s)
    yield None

    build.check(cluster.members[0])
    result = build.result()
    result.seconds = meter.seconds_until_freed(FREED_SHARE)
    result.note = f"{meter.freed_bytes() / max(copy_bytes, 1):.0%} of its SSTables' space is free; {result.note}".removesuffix("; ")
    yield result


def region(build: Build) -> Progress:
    """a new region of three nodes is filled, until they are ready"""
    cluster = build.cluster
    old_nodes = list(cluster.members)
    new_nodes = cluster.add_region("b")
    cluster.certify(new_nodes)

    with build.measured(writes=True, clients_at=old_nodes):
        for node in new_nodes:
            node.launch()
        cluster.apply()
        cluster.await_ready(new_nodes)
    yield None

    build.check(new_nodes[0])
    cluster.remove(new_nodes)
    yield build.result()


def growth(build: Build) -> Progress:
    """the keyspace grows to 16 partitions; the cost includes the deletion of the old copy"""
    with build.measured(writes=True):
        build.cluster.run(f"keyspace grow {KEYSPACE} --partitions {GROWN_PARTITIONS} --yes")
    yield None

    build.check(build.cluster.members[0])
    yield build.result()


def export_ndjson(build: Build, options: str) -> Progress:
    file = build.cluster.scratch / "export.ndjson"
    with build.measured(writes=False):
        build.cluster.run(f"export scratch/{file.name} --keyspace {KEYSPACE} {options}")
    yield None

    check_export(build.keys, file)
    file.unlink()
    yield build.result()


def new_replica_of_redis(binary: Path, total_bytes: float, value_bytes: int) -> Result:
    with Workspace("bulk-redis") as workspace:
        # By default, a primary waits five seconds for more replicas.
        primary = Redis(workspace, binary, "primary", "--repl-diskless-sync-delay 0")
        replica = Redis(workspace, binary, "replica")
        primary.start()
        replica.start()

        keys = Keys(primary.port, total_bytes, value_bytes)
        write_all(keys)

        cpu_before_s = primary.cpu_s() + replica.cpu_s()
        began = time.monotonic()
        with Connection(replica.port) as connection:
            connection.ask(f"REPLICAOF {HOST} {primary.port}")
            wait("the replica of Redis has all data", lambda: connection.info("replication")["master_link_status"] == "up")
        seconds = time.monotonic() - began

        # The time of a child counts once its parent has collected it.
        with Connection(primary.port) as connection:
            wait("the snapshot's process has ended", lambda: connection.info("persistence")["rdb_bgsave_in_progress"] == "0")
        cpu_s = primary.cpu_s() + replica.cpu_s() - cpu_before_s

        check_keys(keys, replica.port, keyspace=None)
        return Result(seconds, cpu_s)


def write_all(keys: Keys) -> None:
    pipeline = min(FILL_PIPELINE_MAX, FILL_PIPELINE_BYTES // keys.value_bytes + 1)
    keys.run(keys.all, lambda connection, batch: keys.write_batch(connection, batch, VERSION), FILL_CLIENTS, pipeline)


def check_keys(keys: Keys, port: int, keyspace: str | None) -> None:
    with Connection(port, keyspace) as connection:
        if (count := int(connection.ask("DBSIZE"))) != len(keys.all):
            raise RuntimeError(f"there are {count} keys instead of {len(keys.all)}")

        sample = sample_of(keys)
        for start in range(0, len(sample), 100):
            keys.check_batch(connection, sample[start : start + 100])


def check_export(keys: Keys, file: Path) -> None:
    """Looks for each key, and compares the values of some. A key that a client has written meanwhile has several lines."""
    is_missing = bytearray([True]) * len(keys.all)
    sample = set(sample_of(keys))

    with file.open("rb") as lines:
        for record in map(json.loads, lines):
            if "key" not in record:
                continue

            key = int(record["key"])
            is_missing[key] = False
            if key in sample and exported_bytes(record["value"]) != keys.value(key, VERSION):
                raise RuntimeError(f"the export has a wrong value for key {key}")

    if any(is_missing):
        raise RuntimeError(f"the export lacks {sum(is_missing)} keys, such as {is_missing.index(True)}")


def exported_bytes(value: str | dict[str, str]) -> bytes:
    return value.encode() if isinstance(value, str) else b64decode(value["b64"])


def sample_of(keys: Keys) -> list[int]:
    return random.sample(keys.all, min(SAMPLE_KEYS, len(keys.all)))


# The growth is last, because all others are for one partition.
ALL: list[Step] = [disk, export, export_all, export_rdb, backup, restore, drop, region, growth]
ON_REQUEST: list[Step] = [export_rdb]
WITH_REDIS: list[Step] = [disk, export_rdb]
