#!/usr/bin/env python3
"""Counts what common requests cost, and fails if any costs more than the committed figures allow. Needs Linux, Valgrind and a C compiler.

Counts do not depend on the speed of the machine, so they show changes of a few percent. docs/internals/testing.md explains the figures.
"""

import argparse
import csv
import sys
import time
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from costs.cases import CASES, PIPELINE, Client, store_old_keys
from costs.region import Region
from harness.cli import program, run_main

Figures = dict[str, dict[str, float]]

# The first keys let buffers grow, and make collections large.
WARM_KEYS = [f"w{number:03}" for number in range(20)]
KEYS = [f"k{number:03}" for number in range(40)]
TRAFFIC_SAMPLES = 7
# If a background entry lies across the start of a sample, only some nodes sync it there.
SETTLE_MAX_S = 5
COUNTS = ["allocations", "hand-offs", "lookups", "scans", "rows", "messages", "bytes"]
# The share by which a figure may differ. The others must be exact.
TOLERANCES = {"allocations": 0.01, "instructions": 0.04, "bytes": 0.08}


def count_work(binary: Path) -> Figures:
    """The mean work for each request on a single node."""
    # A node counts its first 2,000 commands to find the busiest keys, and then a random sample, which makes the allocations vary.
    # The pipelines have nearly that many commands, so they get a node of their own.
    pipelines = [name for name in CASES if name.startswith(f"{PIPELINE} ")]
    others = [name for name in CASES if name not in pipelines]

    figures = count_on_new_node(binary, others) | count_on_new_node(binary, pipelines)
    return {name: figures[name] for name in CASES}


def count_on_new_node(binary: Path, names: list[str]) -> Figures:
    with Region(binary, size=1) as region:
        region.start()
        prepare(Client(region.nodes[0]))

        region.restart_in_callgrind()
        client = Client(region.nodes[0])
        await_service(client)
        region.slow_clocks()

        figures = {}
        for name in names:
            send = CASES[name]
            for key in WARM_KEYS:
                send(client, key)

            before = region.metrics()
            region.take_calls()
            for key in KEYS:
                send(client, key)
            counts = region.take_calls() + region.metrics() - before

            if not counts["allocations"]:
                raise RuntimeError("Callgrind has found no calls of mimalloc: use a binary that is not stripped")
            figures[name] = {figure: count / len(KEYS) for figure, count in counts.items()}
        return figures


def count_traffic(binary: Path) -> Figures:
    """What three nodes send each other for a request, as the mean over the nodes that a client may ask."""
    with Region(binary, size=3) as region:
        region.start()
        clients = [Client(node) for node in region.nodes]
        prepare(clients[0])
        for client in clients:
            await_service(client)
        region.slow_clocks()

        figures = {}
        for name, send in CASES.items():
            keys = iter(KEYS)
            total: Counter[str] = Counter()
            after = region.metrics()

            for client in clients:
                samples = []
                for _ in range(TRAFFIC_SAMPLES):
                    before = after
                    send(client, next(keys))
                    after = settled_metrics(region, before)
                    samples.append(after - before)

                # Even with slow clocks, some samples have heartbeats.
                total += min(samples, key=lambda sample: (sample["messages"], sample["bytes"]))

            figures[name] = {figure: total[figure] / len(clients) for figure in ("messages", "bytes")}
        return figures


def prepare(client: Client) -> None:
    client.create_table()
    for key in WARM_KEYS + KEYS:
        store_old_keys(client, key)


def await_service(client: Client) -> None:
    """A first request may have to wait for a tick, which slow clocks do not bring."""
    for name in ("HTTP PUT", "SET", "PutItem"):
        CASES[name](client, "first")


def settled_metrics(region: Region, before: Counter[str]) -> Counter[str]:
    """Followers go on working after the client has its reply. They have sent all for a write soon after they have synced it."""
    deadline = time.monotonic() + SETTLE_MAX_S
    current = before
    while True:
        last, current = current, region.metrics()
        have_synced = {current[node.name] > before[node.name] for node in region.nodes}
        if (len(have_synced) == 1 and current == last) or time.monotonic() > deadline:
            return region.metrics()


def compare(figures: Figures, columns: list[str], path: Path) -> bool:
    """Prints the figures that differ from those in a file. Returns whether none is higher."""
    with path.open(encoding="utf-8-sig") as file:
        committed = {row["request"]: row for row in csv.DictReader(file)}

    holds = True
    for name, row in figures.items():
        for column in columns:
            found = round(row.get(column, 0), 1)
            allowed = float(committed.get(name, {}).get(column, 0))
            margin = allowed * TOLERANCES.get(column, 0)

            if found > allowed + margin:
                print(f"{name}: {found} {column}, but {path.name} allows {allowed}. Take that cost back, or accept it with --update")
                holds = False
            elif allowed and not found:
                print(f"{name}: no {column} were counted. Has a metric another name now?")
                holds = False
            elif found < allowed - margin:
                print(f"{name}: only {found} {column} instead of {allowed}. Keep that gain with --update")
    return holds


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=program, help="the `sterna` that `cargo test-all` has built")
    parser.add_argument("--instructions", action="store_true", help="count instructions instead, of a build with the profile `dist`")
    parser.add_argument("--update", action="store_true", help="replace the committed figures by those of this run")
    options = parser.parse_args()

    columns = ["instructions"] if options.instructions else COUNTS
    path = Path(__file__).with_name("instructions.csv" if options.instructions else "counts.csv")

    figures = count_work(options.binary)
    if not options.instructions:
        for name, traffic in count_traffic(options.binary).items():
            figures[name] |= traffic

    table = [["request", *columns]]
    table += [[name, *(f"{row.get(column, 0):.1f}" for column in columns)] for name, row in figures.items()]
    for name, *cells in table:
        print(f"{name:24}", *(f"{cell:>12}" for cell in cells))

    if options.update:
        path.write_text("".join(",".join(line) + "\n" for line in table))
    return compare(figures, columns, path)


if __name__ == "__main__":
    run_main(main)
