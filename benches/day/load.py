"""The clients: they fill the cluster, write at a steady rate, and read back what was acknowledged."""

import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import partial

from day.ledger import Ledger, value_of, version_of
from day.protocols import KEYSPACE, Client, RedisClient, TableClient
from harness.cluster import Node
from harness.servers import ERRORS

WRITERS = 30  # enough for 1,000 writes a second that take 30 ms each
BULK_CLIENTS = 9
BATCH_KEYS = 100  # the most that BatchGetItem takes
RETRY_LIMIT_S = 60
RETRY_PAUSE_S = 0.2
# After a stall, the writers make up for no more than this.
BACKLOG_MAX_S = 1
# These keys are never overwritten, so no later write can hide their loss.
NEW_KEY_SHARE = 0.02
SAMPLE_KEYS = 10_000


@dataclass
class Failure:
    sent_at: float
    failed_at: float
    message: str


@dataclass
class Tally:
    """What the clients have seen in one step."""

    written_keys: list[int] = field(default_factory=list)
    waits_s: list[float] = field(default_factory=list)
    failures: list[Failure] = field(default_factory=list)
    losses: dict[int, str] = field(default_factory=dict)


class Session:
    """One client's connection, which it opens again after an error or for another node."""

    def __init__(self, tally: Tally, keyspace: str, *, is_table: bool) -> None:
        self.tally = tally
        self.keyspace = keyspace
        self.is_table = is_table
        self.node: Node | None = None
        self.client: Client | None = None

    def attempt(self, node: Node, action: Callable[[Client], None]) -> bool:
        if node is not self.node:
            self.close()
            self.node = node

        sent_at = time.monotonic()
        try:
            if not self.client:
                self.client = TableClient(node.http, self.keyspace) if self.is_table else RedisClient(node.port, self.keyspace)
            action(self.client)
        except ERRORS as error:
            self.tally.failures.append(Failure(sent_at, time.monotonic(), f"{node.name}: {error}"))
            self.close()
            return False
        finally:
            self.tally.waits_s.append(time.monotonic() - sent_at)
        return True

    def close(self) -> None:
        if self.client:
            self.client.close()
            self.client = None


class Load:
    def __init__(self, nodes: list[Node], key_count: int, rate: float, *, is_table: bool) -> None:
        self.targets = list(nodes)
        self.key_count = key_count
        self.rate = rate
        self.is_table = is_table
        self.ledger = Ledger.empty(key_count)
        self.tally = Tally()
        self._in_flight = [threading.Lock() for _ in range(WRITERS)]

    def fill(self) -> None:
        if self.is_table:
            with TableClient(self.targets[0].http, KEYSPACE) as client:
                client.create_table()

        self._in_batches(self.targets, KEYSPACE, range(self.key_count), self._write)

    @contextmanager
    def steady(self) -> Iterator[None]:
        """Writes in the background, with one request for each value."""
        stop = threading.Event()
        with ThreadPoolExecutor(WRITERS) as threads:
            try:
                writers = [threads.submit(self._keep_writing, number, stop) for number in range(WRITERS)]
                yield
            finally:
                stop.set()

        for writer in writers:
            writer.result()

    def admit(self, node: Node) -> None:
        self.targets = [*self.targets, node]

    def withdraw(self, node: Node) -> None:
        """Returns when the node has no request left, as a load balancer would drain it."""
        self.targets = [target for target in self.targets if target is not node]
        for request in self._in_flight:
            with request:
                pass

    def check_recent(self) -> None:
        """Reads the keys of this step, and a sample of all."""
        keys = self.ledger.all_keys()
        sample = random.sample(keys, min(SAMPLE_KEYS, len(keys)))
        self._check(self.targets, KEYSPACE, self.ledger, sorted({*self.tally.written_keys, *sample}))

    def check_all(self, nodes: list[Node], keyspace: str, ledger: Ledger) -> None:
        found = self._check(nodes, keyspace, ledger, ledger.all_keys())

        if self.is_table:
            with TableClient(nodes[0].http, keyspace) as client:
                if (indexed := client.count_index()) != found:
                    raise RuntimeError(f"the table in {keyspace} has {found} items at {nodes[0].name}, but its index has {indexed}")

    def _check(self, nodes: list[Node], keyspace: str, ledger: Ledger, keys: Sequence[int]) -> int:
        """Notes the losses, and returns how many of the keys exist."""
        counts = []

        def check(batch: Sequence[int], client: Client) -> None:
            values = client.read(batch)
            counts.append(sum(map(bool, values)))

            for key, value in zip(batch, values, strict=True):
                if not ledger.allows(key, value):
                    self.tally.losses[key] = (
                        f"key {key} of {keyspace} in region {nodes[0].region} has {len(value)} bytes of version {version_of(value)}; "
                        f"version {ledger.acknowledged[key]} was acknowledged"
                    )

        self._in_batches(nodes, keyspace, keys, check)
        return sum(counts)

    def _keep_writing(self, number: int, stop: threading.Event) -> None:
        own_keys = range(number, self.key_count, WRITERS)
        due = time.monotonic() + number / self.rate

        with closing(Session(self.tally, KEYSPACE, is_table=self.is_table)) as session:
            while not stop.wait(due - time.monotonic()):
                key = self.ledger.new_key() if random.random() < NEW_KEY_SHARE else random.choice(own_keys)
                with self._in_flight[number]:
                    targets = self.targets
                    if session.attempt(targets[number % len(targets)], partial(self._write, [key])):
                        self.tally.written_keys.append(key)

                due = max(due + WRITERS / self.rate, time.monotonic() - BACKLOG_MAX_S)

    def _write(self, keys: Sequence[int], client: Client) -> None:
        ledger = self.ledger
        for key in keys:
            ledger.sent[key] += 1

        try:
            client.write({key: value_of(key, ledger.sent[key]) for key in keys})
        except ERRORS:
            ledger.failed.update((key, ledger.sent[key]) for key in keys)
            raise

        for key in keys:
            ledger.acknowledged[key] = ledger.sent[key]

    def _in_batches(self, nodes: list[Node], keyspace: str, keys: Sequence[int], action: Callable[[Sequence[int], Client], None]) -> None:
        """Works as fast as it can. A batch that fails counts as an error, and is repeated."""
        stop = threading.Event()

        def work(number: int) -> None:
            with closing(Session(self.tally, keyspace, is_table=self.is_table)) as session:
                for start in range(number * BATCH_KEYS, len(keys), BULK_CLIENTS * BATCH_KEYS):
                    if stop.is_set():
                        return

                    deadline = time.monotonic() + RETRY_LIMIT_S
                    while not session.attempt(nodes[number % len(nodes)], partial(action, keys[start : start + BATCH_KEYS])):
                        if stop.wait(RETRY_PAUSE_S) or time.monotonic() > deadline:
                            stop.set()
                            raise RuntimeError(f"a batch has failed for {RETRY_LIMIT_S} s")

        with ThreadPoolExecutor(BULK_CLIENTS) as threads:
            try:
                list(threads.map(work, range(BULK_CLIENTS)))
            finally:
                stop.set()
