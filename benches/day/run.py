#!/usr/bin/env python3
"""A day in the life of a cluster: three nodes with one large partition are restarted, repaired and grown while clients write.

Needs Linux and Python 3.15. The data is in TMPDIR, which needs 8 times its size plus 5 GB, and more with --table.
The exit code is 1 if a step fails, an acknowledged write is lost, a client gets an error outside the switch of the growth,
a node takes more than 2 GiB of memory, or a goal of --compare is missed. benches/README.md explains the figures.
"""

import argparse
import json
import sys
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from day import steps
from day.figures import HEADING, Figures, compare
from day.ledger import VALUE_BYTES
from day.load import Load
from day.nodes import DayCluster
from harness.cli import make_parser, new_file, program, run_main
from harness.workspace import require_space

Step = Callable[[steps.Day], None]

GIGABYTES_MIN = 0.001
# Runs that differ in these cannot be compared.
SETTINGS = ("table", "rate", "absence")


def main() -> bool:
    given = parse_arguments()
    plan = choose_steps(given)
    earlier = read_earlier_run(given) if given.compare else None
    check_space(given, plan)

    merge = "tables" if given.table else "redis"
    with DayCluster(given.upgrade_from or given.binary, merge, given.patience) as cluster:
        results = take_steps(cluster, given, plan)
        has_passed = not any(figures.faults for figures in results)

        if earlier:
            (small_gb, small), (large_gb, large) = sorted([earlier, (given.gigabytes, results)], key=lambda run: run[0])
            has_passed &= compare(small, large, large_gb / small_gb)

        cluster.keeps_logs = given.keep_logs or not has_passed
    return has_passed


def take_steps(cluster: DayCluster, given: argparse.Namespace, plan: list[Step]) -> list[Figures]:
    print(f"{given.gigabytes:g} GB, {given.rate:g} writes a second, in {cluster.folder}", HEADING, sep="\n", flush=True)
    cluster.add_region("a")
    cluster.start()
    load = Load(cluster.members, int(given.gigabytes * 1e9 / VALUE_BYTES), given.rate, is_table=given.table)
    day = steps.Day(cluster, load, given.binary, given.absence)

    results: list[Figures] = []
    for step in plan:
        if results and results[-1].faults and step is not steps.check and not all(node.is_ready() for node in cluster.members):
            print(f"{step.__name__:9}skipped, because a node is not ready", flush=True)
            continue

        results.append(day.take(step))
        results[-1].report()

        # A run that is interrupted still leaves the figures of its finished steps.
        if given.json:
            settings = {name: getattr(given, name) for name in ("gigabytes", *SETTINGS)}
            given.json.write_text(json.dumps(settings | {"steps": [asdict(figures) for figures in results]}, indent=2) + "\n")
    return results


def parse_arguments() -> argparse.Namespace:
    parser = make_parser(__doc__, "steps, which always run in this order", steps.SELECTABLE)
    parser.add_argument("binary", metavar="BINARY", type=program, help="a release build of sterna")
    parser.add_argument("steps", metavar="STEP", nargs="*", default=[], help="default: all")
    parser.add_argument("--gigabytes", type=float, help="the size of all values (default: 5, or 1 with --upgrade-from)")
    parser.add_argument("--table", action="store_true", help="use a table with a global index and a stream instead of Redis keys")
    parser.add_argument("--rate", type=float, default=1000, help="writes of 1 KiB a second (default: 1000)")
    parser.add_argument("--absence", type=float, default=120, help="the seconds for which each restarted node is down (default: 120)")
    parser.add_argument("--patience", type=float, default=1800, help="the seconds after which a wait or command fails (default: 1800)")
    parser.add_argument("--upgrade-from", metavar="OLD_BINARY", type=program, help="instead of the steps, upgrade from this release")
    parser.add_argument("--json", metavar="FILE", type=new_file, help="save the figures")
    parser.add_argument("--compare", metavar="FILE", type=Path, help="compare with the saved figures of another size")
    parser.add_argument("--keep-logs", action="store_true", help="keep the logs even if nothing fails")
    given = parser.parse_intermixed_args()

    if given.gigabytes is None:
        given.gigabytes = 1 if given.upgrade_from else 5

    if unknown := [name for name in given.steps if name not in steps.SELECTABLE]:
        parser.error(f"there is no step {unknown[0]}: choose from {', '.join(steps.SELECTABLE)}")
    if given.steps and given.upgrade_from:
        parser.error("--upgrade-from takes no steps")
    if not (given.gigabytes >= GIGABYTES_MIN and given.rate > 0 and given.patience > 0 and given.absence >= 0):
        parser.error(f"--gigabytes must be at least {GIGABYTES_MIN}, --rate and --patience above 0, and --absence at least 0")
    return given


def choose_steps(given: argparse.Namespace) -> list[Step]:
    if given.upgrade_from:
        return [steps.fill, steps.upgrade, steps.check]

    names = set(given.steps or steps.SELECTABLE)
    if "drop" in names:
        names.add("restore")
    if "restore" in names:
        names.add("backup")
    return [steps.fill, *(step for name, step in steps.SELECTABLE.items() if name in names), steps.check]


def read_earlier_run(given: argparse.Namespace) -> tuple[float, list[Figures]]:
    """Its gigabytes, and its figures."""
    try:
        saved = json.loads(given.compare.read_text())
        for name in SETTINGS:
            if saved[name] != getattr(given, name):
                raise RuntimeError(f"{given.compare} is from a run with another --{name}")
        return saved["gigabytes"], [Figures(**step) for step in saved["steps"]]
    except (ValueError, KeyError, TypeError) as error:
        raise RuntimeError(f"{given.compare} was not written by --json") from error


def check_space(given: argparse.Namespace, plan: list[Step]) -> None:
    # At the peak, there are two copies on three nodes each, a backup, and overwritten values. A stream keeps about 1 GB.
    copies = 8 if steps.DOUBLING.intersection(plan) else 4
    stream_gb = min(given.gigabytes, 1) if given.table else 0
    require_space((copies * (given.gigabytes + stream_gb) + 5) * 1e9)


if __name__ == "__main__":
    run_main(main)
