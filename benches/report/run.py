#!/usr/bin/env python3
"""Measures one build of Sterna beside its peers, and writes the tables and pictures of docs/benchmarks.md.

Needs Linux, Python 3.15, redis-benchmark, and sterna-load, which `cargo build --release --workspace` puts beside BINARY.
The peers are etcd, redis-server, valkey-server and kvrocks. The page names those that are neither beside BINARY nor in PATH.
The results are saved after each turn. Naming sections replaces only these, and needs the build that has measured the others.
The exit code is 1 if a turn has failed.
"""

import argparse
import datetime
import hashlib
import os
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from harness.cli import make_parser, positive, program, run_main
from harness.servers import ERRORS
from report import machine, page, pictures
from report.programs import Setup, version_of
from report.results import Results, Row, Section
from report.sections import SECTIONS, Plan

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / "benches/report/results.json"
PAGE = ROOT / "docs/benchmarks.md"


def main() -> bool:
    given = parse_arguments()
    if given.check:
        return check(Results.read(RESULTS))
    if given.render:
        save(Results.read(RESULTS))
        return True

    setup = Setup(given.binary, given.scale)
    names = list(dict.fromkeys(given.sections or SECTIONS))
    require_tools(setup, names)

    results = new_results(setup.binary)
    if given.sections and RESULTS.exists():
        results = earlier_results(results.sha256)

    # A page that cannot be filled must fail now, and not after the first turn.
    render(results)

    # The sections take turns, so that a run that is interrupted still has every table.
    for turn in range(1, given.turns + 1):
        for name in names:
            print(f"{name}, turn {turn} of {given.turns}", flush=True)

            # Otherwise the turn would share the disk with what earlier programs have written.
            os.sync()
            if turn == 1:
                results.sections[name] = new_section(name, setup)

            take_turn(SECTIONS[name], setup, results.sections[name])
            save(results)

    print(page.describe(results))
    return not any(results.sections[name].failures for name in names)


def parse_arguments() -> argparse.Namespace:
    parser = make_parser(__doc__, "sections", {name: plan.turn for name, plan in SECTIONS.items()})
    parser.add_argument("binary", metavar="BINARY", nargs="?", type=program, help="a build of sterna with `--release` or `--profile dist`")
    parser.add_argument("sections", metavar="SECTION", nargs="*", default=[], help="default: all")
    parser.add_argument("--turns", type=int, default=3, help="default: 3")
    parser.add_argument("--scale", type=positive, default=1, help="multiplies sizes and times, which the page then says")
    parser.add_argument("--render", action="store_true", help="only write the page and its pictures from the saved results")
    parser.add_argument("--check", action="store_true", help="only check that the page and its pictures match the saved results")
    given = parser.parse_intermixed_args()

    if [bool(given.binary), given.render, given.check].count(True) != 1:
        parser.error("give one of BINARY, --render and --check")
    if given.turns < 1:
        parser.error("--turns must be at least 1")
    for name in given.sections:
        if name not in SECTIONS:
            parser.error(f"there is no section {name}: choose from {', '.join(SECTIONS)}")
    return given


def require_tools(setup: Setup, names: list[str]) -> None:
    for name in names:
        for tool in SECTIONS[name].tools:
            if not setup.find(tool):
                raise RuntimeError(f"the section {name} needs {tool}, beside {setup.binary} or in PATH")

    for peer in sorted({peer for name in names for peer in SECTIONS[name].peers}):
        print(f"{peer}: {setup.find(peer) or 'MISSING, so it is left out'}", flush=True)


def new_results(binary: Path) -> Results:
    sha256 = hashlib.sha256(binary.read_bytes()).hexdigest()
    today = datetime.datetime.now(datetime.UTC).date()
    return Results(version_of(binary), sha256, today.isoformat(), machine.describe())


def earlier_results(sha256: str) -> Results:
    results = Results.read(RESULTS)
    if results.sha256 != sha256:
        raise RuntimeError(f"the other sections are from another build: name no section, or delete {RESULTS}")
    return results


def new_section(name: str, setup: Setup) -> Section:
    missing = [peer for peer in SECTIONS[name].peers if not setup.find(peer)]
    return Section(setup.scale, machine.busy_percent(), missing)


def take_turn(plan: Plan, setup: Setup, section: Section) -> None:
    """A turn that fails is recorded, and the others still count."""
    began = time.monotonic()
    try:
        section.add_turn([shown(row) for row in plan.turn(setup)])
    except ERRORS as error:
        print(f"  FAILED: {error}", flush=True)
        section.failures.append(str(error))

    print(f"  took {time.monotonic() - began:.0f} s", flush=True)


def shown(row: Row) -> Row:
    figures = "; ".join(f"{column}: {page.figure(value)}" for column, value in row.figures.items())
    print(f"  {row.table}, {row.name}: {figures}", flush=True)
    return row


def save(results: Results) -> None:
    results.write(RESULTS)
    for file, text in render(results).items():
        file.write_text(text, encoding="utf-8")


def check(results: Results) -> bool:
    stale = [file for file, text in render(results).items() if not file.exists() or file.read_text(encoding="utf-8") != text]
    for file in stale:
        print(f"{file.relative_to(ROOT)} does not match the results: type `benches/report/run.py --render`", file=sys.stderr)
    return not stale


def render(results: Results) -> dict[Path, str]:
    tables = page.all_tables(results)
    drawn = {PAGE.with_name(name): pictures.draw(panels, tables) for name, panels in pictures.PICTURES.items()}
    return {PAGE: page.fill(PAGE.read_text(encoding="utf-8"), results), **drawn}


if __name__ == "__main__":
    run_main(main)
