#!/usr/bin/env python3
"""Measures from outside how regions catch up: real nodes, random values, and a relay that shapes the links and counts bytes.

Needs Linux and Python 3.11. Round trips take 150 ms unless a row says otherwise. Several runs can share a machine.
The data is in TMPDIR. The exit code is 1 if a goal is missed.
"""

import argparse
import math
import os
import signal
import sys
from pathlib import Path

from rows import ALL, USUAL, WITH_OLD, Figure, Options

ROWS = {row.__name__.replace("_", "-"): row for row in ALL}


def main() -> int:
    names, options = parse_arguments()
    # An exception stops the nodes, which the signal alone would leave running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    verdicts = []
    for name in names:
        print(f"{name}: {ROWS[name].__doc__}", flush=True)
        try:
            verdicts += [report(figure) for figure in ROWS[name](options)]
        except RuntimeError as error:
            print(f"  FAILED: {error}", flush=True)
            verdicts.append(False)
    return 0 if all(verdicts) else 1


def parse_arguments() -> tuple[list[str], Options]:
    rows = "\n".join(f"  {name:16}{row.__doc__}" for name, row in ROWS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"rows:\n{rows}", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BINARY", type=program, help="a release build of sterna")
    parser.add_argument("rows", metavar="ROW", nargs="*", default=[], help="default: those before rewritten")
    parser.add_argument("--old", type=program, help="an earlier release, for the rows upgrade and healthy")
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1, help="nodes in each region (default: 1)")
    parser.add_argument("--limit", type=positive, default=220, help="seconds to wait for a catch-up, or a tenth of `large` (default: 220)")
    parser.add_argument("--gigabytes", type=positive, default=5, help="the size of the row large (default: 5)")
    parser.add_argument("--scale", type=positive, default=1, help="shrinks sizes and times for a trial; the goals are for 1")
    given = parser.parse_intermixed_args()

    if given.scale > 1:
        parser.error("--scale can be 1 at most")
    for name in given.rows:
        if name not in ROWS:
            parser.error(f"there is no row {name}: choose from {', '.join(ROWS)}")
        if ROWS[name] in WITH_OLD and not given.old:
            parser.error(f"the row {name} needs an earlier release: add --old BINARY")

    names = given.rows or [name for name, row in ROWS.items() if row in USUAL]
    return names, Options(given.binary, given.old or given.binary, given.nodes, given.scale, given.limit, given.gigabytes)


def program(text: str) -> Path:
    if not os.path.isfile(text) or not os.access(text, os.X_OK):
        raise argparse.ArgumentTypeError(f"there is no program {text}")
    return Path(text).resolve()


def positive(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError("give a number above 0")
    return float(text)


def report(figure: Figure) -> bool:
    """Prints a figure beside its goal, and returns whether that is met."""
    is_met = math.isfinite(figure.value)
    goal = ""
    if figure.at_most is not None:
        goal = f"at most {number(figure.at_most)}"
        is_met &= figure.value <= figure.at_most
    if figure.at_least is not None:
        goal = f"at least {number(figure.at_least)}"
        is_met &= figure.value >= figure.at_least

    verdict = "ok" if goal else ""
    print(f"  {figure.what:48}{number(figure.value):>10}   {goal:18}{verdict if is_met else 'MISSED'}".rstrip(), flush=True)
    return is_met


def number(value: float) -> str:
    if math.isinf(value):
        return "time limit"
    return f"{value:,.0f}" if value >= 100 else f"{round(value, 3):.3g}"


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
