#!/usr/bin/env python3
"""Measures what it costs to copy, save and drop a whole keyspace: three nodes, one partition, and random values.

Needs Linux and Python 3.15, and Redis for `disk` and `export-rdb`. The data is in TMPDIR, which needs 10 times its size plus 4 GB for each
build. The exit code is 1 if a step fails, or if any data is wrong after it. benches/README.md explains the figures.
"""

import argparse
import json
import sys
import time
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bulk import steps
from bulk.steps import Build, Result, Step
from harness.cli import make_parser, new_file, positive, program, run_main
from harness.cluster import Cluster
from harness.keys import Keys
from harness.report import number, print_table
from harness.workspace import require_space

STEPS = {step.__name__.replace("_", "-"): step for step in steps.ALL}
# The most processor time that each step should take, as a share of what release 725d2ee0 takes.
GOALS = {"disk": 0.5, "export": 0.4, "export-all": 0.4, "backup": 0.6, "restore": 0.85, "drop": 1 / 6, "region": 0.7, "growth": 0.85}
VALUE_BYTES_MAX = 1 << 20
DELETE_AFTER_S = 1  # instead of an hour
SHORT_LOG_MS = 1000  # instead of ten minutes
PATIENCE_S = 1800
STARTED_AT = time.monotonic()


def main() -> bool:
    given = parse_arguments()
    plan = choose_steps(given.steps)
    total_bytes = given.megabytes * 1e6
    binaries = {"new": given.binary} | ({"old": given.old} if given.old else {})
    require_space(len(binaries) * (10 * total_bytes + 4e9))

    builds: list[Build] = []
    redis = None
    try:
        if steps.disk in plan:
            show("a new replica of Redis")
            redis = steps.new_replica_of_redis(given.redis, total_bytes, given.value_bytes)

        with ExitStack() as clusters:
            for name, binary in binaries.items():
                show(f"starting the {name} build")
                cluster = clusters.enter_context(Cluster("bulk", binary, {steps.KEYSPACE: {"merge": "redis"}}))
                if given.short_log:
                    cluster.limits["changes_kept_ms"] = SHORT_LOG_MS
                start(cluster)
                keys = Keys(cluster.members[0].port, total_bytes, given.value_bytes, steps.KEYSPACE)
                builds.append(Build(name, cluster, keys, given.redis, has_clients=given.clients))

            for step in plan:
                take(step, builds, given.megabytes)
    finally:
        # A run that fails or is interrupted still gives the figures of its finished steps.
        if builds and builds[-1].results:
            report(given, builds, redis)
            if given.json:
                save(given, builds, redis)
    return True


def parse_arguments() -> argparse.Namespace:
    parser = make_parser(__doc__, "steps, which always run in this order", STEPS)
    parser.add_argument("binary", metavar="BINARY", type=program, help="a release build of sterna")
    parser.add_argument("steps", metavar="STEP", nargs="*", default=[], help="default: all but those on request")
    parser.add_argument("--old", metavar="OLD_BINARY", type=program, help="another build, which takes each step in turn")
    parser.add_argument("--megabytes", metavar="N", type=positive, default=1000, help="the size of all values (default: 1000)")
    parser.add_argument("--value-bytes", metavar="N", type=int, default=1024, help="the size of each value (default: 1024)")
    parser.add_argument("--clients", action="store_true", help="send 300 requests a second during each step, and report their p99")
    parser.add_argument("--short-log", action="store_true", help="keep changes for a second, so that a new region is filled by a scan")
    parser.add_argument("--redis", metavar="PROGRAM", default="redis-server", help="default: redis-server")
    parser.add_argument("--json", metavar="FILE", type=new_file, help="save the figures")
    given = parser.parse_intermixed_args()

    if unknown := [name for name in given.steps if name not in STEPS]:
        parser.error(f"there is no step {unknown[0]}: choose from {', '.join(STEPS)}")
    if not 1 <= given.value_bytes <= min(VALUE_BYTES_MAX, given.megabytes * 1e6):
        parser.error(f"--value-bytes must be from 1 to {VALUE_BYTES_MAX}, and no more than all values")

    if any(step in steps.WITH_REDIS for step in choose_steps(given.steps)):
        try:
            given.redis = program(given.redis)
        except argparse.ArgumentTypeError as error:
            parser.error(f"{error}: install Redis, name it with --redis, or leave out the steps disk and export-rdb")
    return given


def choose_steps(chosen: list[str]) -> list[Step]:
    names = set(chosen or (name for name, step in STEPS.items() if step not in steps.ON_REQUEST))
    if names & {"restore", "drop"}:
        names |= {"backup", "restore", "drop"}
    return [steps.fill, *(step for name, step in STEPS.items() if name in names)]


def start(cluster: Cluster) -> None:
    cluster.patience_s = PATIENCE_S
    cluster.node_environment["STERNA_BENCH_DELETE_AFTER_SECONDS"] = str(DELETE_AFTER_S)
    cluster.add_region("a")
    cluster.start()


def take(step: Step, builds: list[Build], megabytes: float) -> None:
    """The builds act in turns. They settle at the same time, because that is mostly a wait for the timers of their nodes."""
    name = step.__name__.replace("_", "-")
    runs = [step(build) for build in builds]
    for build, run in zip(builds, runs, strict=True):
        show(f"{name}, {build.name} build")
        next(run)

    show(f"{name}: waiting until the nodes are quiet")
    for build in builds:
        build.cluster.wait("the nodes are quiet", build.meter.has_settled)

    for build, run in zip(builds, runs, strict=True):
        result = next(run)
        assert result, "a step ends with its result"
        build.results[name] = result

        rate, cost = rate_and_cost(result, megabytes)
        show(f"{name}, {build.name} build: {rate} MB/s, {cost} CPU s a GB; the data is right; {result.note}".removesuffix("; "))


def report(given: argparse.Namespace, builds: list[Build], redis: Result | None) -> None:
    new, old = builds[0], builds[-1]
    names = list(old.results)
    print(f"\n{given.megabytes:g} MB in values of {given.value_bytes} bytes, {'with' if given.clients else 'without'} clients\n")

    heading = ["step", "MB/s", "CPU s a GB"]
    rows = [[name, *rate_and_cost(new.results[name], given.megabytes)] for name in names]
    if given.old:
        heading += ["old: MB/s", "old: CPU s a GB", "share", "goal", "met"]
        for name, row in zip(names, rows, strict=True):
            share = new.results[name].cpu_s / old.results[name].cpu_s
            goal = [f"{GOALS[name]:.2f}", "yes" if share <= GOALS[name] else "no"] if name in GOALS else ["", ""]
            row += [*rate_and_cost(old.results[name], given.megabytes), f"{share:.2f}", *goal]
    if redis:
        rows.append(["a new replica of Redis", *rate_and_cost(redis, given.megabytes), *[""] * (len(heading) - 3)])
    print_table(heading, rows)

    if given.clients:
        prefixes = ["", "old: "][: len(builds)]
        heading = ["step", *(prefix + column for prefix in prefixes for column in ("requests", "p99 ms", "errors"))]
        print()
        print_table(heading, [[name, *(cell for build in builds for cell in client_cells(build.results[name]))] for name in names[1:]])


def rate_and_cost(result: Result, megabytes: float) -> list[str]:
    return [number(megabytes / result.seconds), number(result.cpu_s / megabytes * 1000)]


def client_cells(result: Result) -> list[str]:
    return [str(result.requests), number(result.p99_s * 1000), str(result.errors)]


def save(given: argparse.Namespace, builds: list[Build], redis: Result | None) -> None:
    settings = {name: getattr(given, name) for name in ("megabytes", "value_bytes", "clients")}
    results = {build.name: {name: asdict(result) for name, result in build.results.items()} for build in builds}
    given.json.write_text(json.dumps(settings | results | {"redis": asdict(redis) if redis else None}, indent=2) + "\n")


def show(progress: str) -> None:
    print(f"{time.monotonic() - STARTED_AT:4.0f} s  {progress}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    run_main(main)
