"""A light and steady load, which shows what a step does to clients."""

import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field

from harness.cluster import Node
from harness.keys import Keys
from harness.resp import Connection
from harness.servers import ERRORS

CLIENTS = 12
REQUESTS_PER_S = 300
WRITE_SHARE = 0.2


@dataclass
class Tally:
    latencies_s: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


@contextmanager
def steady_load(keys: Keys, nodes: list[Node], tally: Tally) -> Iterator[None]:
    """A request reads a key, or writes its value again. Latency counts from the time at which a request was due."""
    stop = threading.Event()

    def work(number: int) -> None:
        connection = None
        due = time.monotonic() + number / REQUESTS_PER_S

        while not stop.wait(due - time.monotonic()):
            key = random.choice(keys.all)
            try:
                connection = connection or Connection(nodes[number % len(nodes)].port, keys.keyspace)
                if random.random() < WRITE_SHARE:
                    keys.write_batch(connection, [key], keys.acknowledged[key])
                else:
                    keys.check_batch(connection, [key])
            except ERRORS as error:
                tally.errors.append(str(error))
                if connection:
                    connection.close()
                connection = None

            tally.latencies_s.append(time.monotonic() - due)
            due += CLIENTS / REQUESTS_PER_S

        if connection:
            connection.close()

    with ThreadPoolExecutor(CLIENTS) as threads:
        try:
            clients = [threads.submit(work, number) for number in range(CLIENTS)]
            yield
        finally:
            stop.set()

    for client in clients:
        client.result()
