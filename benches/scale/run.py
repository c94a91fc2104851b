#!/usr/bin/env python3
"""Measures the processor time of the busiest node for a write, with more and more nodes in one region.

Clients send each key to the cluster port of its leader, and every partition gets as many writes of 100 bytes. Larger regions are measured
twice. With the same number of clients, as many writes share a log entry as with three nodes, but fewer share a packet or a sync. With as
many clients for each node, a node has as many writes in flight, and its entries are larger.

Needs Linux, Python 3.15 and redis-benchmark. Takes about two minutes.
"""

import argparse
import sys
import time
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from harness.cli import program, run_main
from harness.cluster import Cluster
from harness.process import ENVIRONMENT, Process
from harness.report import number, print_table
from harness.resp import Connection
from harness.workspace import HOST

SLOTS = 16384
REPLICAS = 3
CLIENTS_PER_PARTITION = 2
IDLE_S = 3
ATTEMPTS = 3
VALUE = "0" * 100
HEADING = ["nodes", "pipeline", "clients", "writes/s", "busiest node, µs", "without idle", "all nodes, µs", "idle core, %", "busiest/first"]


@dataclass
class Usage:
    seconds: float
    cpu_s: list[float]  # of each node


class Region(Cluster):
    def __init__(self, binary: Path, size: int, partitions: int) -> None:
        super().__init__("scale", binary, {"default": {"merge": "redis", "partitions": partitions, "replication": REPLICAS}})
        self.slots_each = SLOTS // partitions
        self.cluster_ports = [self.free_port() for _ in range(size)]
        for index, port in enumerate(self.cluster_ports):
            node = self.add_node(f"a-{index + 1}", zone=str(index % REPLICAS))
            node.settings["redis_cluster"] = f"{HOST}:{port}"

    def usage_so_far(self) -> Usage:
        return Usage(time.monotonic(), [node.cpu_s() for node in self.nodes])

    def usage_since(self, before: Usage) -> Usage:
        now = self.usage_so_far()
        return Usage(now.seconds - before.seconds, [after - first for first, after in zip(before.cpu_s, now.cpu_s, strict=True)])

    def await_even_leaders(self) -> None:
        """Waits until all slots are served, and each node leads its share of them."""

        def is_even() -> bool:
            counts = [len(slots) for slots in self._led_slots().values()]
            is_complete = len(counts) == len(self.nodes) and sum(counts) == SLOTS
            return is_complete and all(abs(count - SLOTS / len(counts)) < self.slots_each for count in counts)

        self.wait("each node leads its share", is_even)

    def write(self, count: int, pipeline: int, clients_each: int) -> Usage:
        """Each partition has its own redis-benchmark, because its `--cluster` in Redis 7.0 would use only one slot of each node."""
        log = self.folder / "clients.log"

        # On an overloaded machine, leaders move and the clients end. Then the load begins again.
        for _ in range(ATTEMPTS):
            self.await_even_leaders()
            routes = self._routes()
            options = f"-n {count // len(routes)} -P {pipeline} -c {clients_each} -r 4000 -q"
            commands = [f"redis-benchmark -p {port} {options} set {{{tag}}}:__rand_int__ {VALUE}" for port, tag in routes]

            before = self.usage_so_far()
            clients = [Process(command.split(), self.folder, log, ENVIRONMENT) for command in commands]
            for client in clients:
                self.cleanup.callback(client.kill)

            codes = [client.await_end(self.patience_s) for client in clients]
            if not any(codes):
                return self.usage_since(before)
        raise RuntimeError(f"redis-benchmark has failed {ATTEMPTS} times: see {log}")

    def _led_slots(self) -> dict[int, list[int]]:
        """By the cluster port of their leader."""
        with Connection(self.cluster_ports[0]) as connection:
            lines = connection.ask("CLUSTER NODES").splitlines()

        led = {}
        for fields in map(str.split, lines):
            port = int(fields[1].partition("@")[0].rpartition(":")[2])
            spans = [span.split("-") for span in fields[8:]]
            led[port] = [slot for ends in spans for slot in range(int(ends[0]), int(ends[-1]) + 1)]
        return led

    def _routes(self) -> list[tuple[int, int]]:
        """For each partition, the port of its leader and a hash tag of one of its slots."""
        candidates = range(32 * SLOTS // self.slots_each)
        with Connection(self.cluster_ports[0]) as connection:
            slots = connection.call([(b"CLUSTER", b"KEYSLOT", b"%d" % tag) for tag in candidates])

        tags = {int(slot) // self.slots_each: tag for tag, slot in zip(candidates, slots, strict=True)}
        return [(port, tags[slot // self.slots_each]) for port, led in self._led_slots().items() for slot in led[:: self.slots_each]]


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BINARY", type=program, help="a release build of sterna")
    parser.add_argument("--nodes", nargs="+", type=int, choices=[3, 6, 9, 12], default=[3, 6, 9], help="default: 3 6 9")
    parser.add_argument("--partitions", type=int, choices=[8, 16, 32, 64, 128], default=32, help="default: 32")
    parser.add_argument("--pipelines", nargs="+", type=int, default=[16, 1], help="their lengths (default: 16 1)")
    parser.add_argument("--writes", type=int, default=384_000, help="in pipelines; an eighth of it without (default: 384000)")
    given = parser.parse_args()

    if given.writes < 8 * given.partitions or min(given.pipelines) < 1:
        parser.error("--writes must be at least 8 for each partition, and --pipelines at least 1")

    rows = []
    first_busiest_s: dict[int, float] = {}
    for size in given.nodes:
        print(f"{size} nodes", file=sys.stderr, flush=True)
        with Region(given.binary, size, given.partitions) as region:
            region.start()
            idle = measure_idle(region)
            region.write(given.writes // 4, pipeline=16, clients_each=CLIENTS_PER_PARTITION)

            for pipeline in given.pipelines:
                count = given.writes if pipeline > 1 else given.writes // 8
                for clients_each in sorted({CLIENTS_PER_PARTITION, CLIENTS_PER_PARTITION * size // REPLICAS}):
                    busy = region.write(count, pipeline, clients_each)
                    ratio = max(busy.cpu_s) / first_busiest_s.setdefault(pipeline, max(busy.cpu_s))
                    figures = [size, pipeline, clients_each * given.partitions, *summarize(idle, busy, count), ratio]
                    rows.append([number(figure) for figure in figures])

    print_table(HEADING, rows)
    return True


def measure_idle(region: Region) -> Usage:
    region.await_even_leaders()
    before = region.usage_so_far()
    time.sleep(IDLE_S)
    return region.usage_since(before)


def summarize(idle: Usage, busy: Usage, writes: int) -> list[float]:
    """The columns from `writes/s` to `idle core`."""
    busiest_s, its_idle_s = max(zip(busy.cpu_s, idle.cpu_s, strict=True))
    idle_cores = its_idle_s / idle.seconds

    times_s = [busiest_s, busiest_s - idle_cores * busy.seconds, sum(busy.cpu_s)]
    return [writes / busy.seconds, *(1e6 * seconds / writes for seconds in times_s), 100 * idle_cores]


if __name__ == "__main__":
    run_main(main)
