#!/usr/bin/env python3
"""Measures from outside how regions catch up: real nodes, random values, and a relay that shapes the links and counts bytes.

Needs Linux and Python 3.15. Round trips take 150 ms unless a row says otherwise. Several runs can share a machine.
The data is in TMPDIR. The exit code is 1 if a goal is missed.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from harness.cli import make_parser, positive, program, run_main
from harness.report import report_row
from wan.rows import ALL, USUAL, WITH_OLD, Options

ROWS = {row.__name__.replace("_", "-"): row for row in ALL}


def main() -> bool:
    names, options = parse_arguments()

    verdicts = []
    for name in names:
        print(f"{name}: {ROWS[name].__doc__}", flush=True)
        verdicts.append(report_row(ROWS[name](options)))
    return all(verdicts)


def parse_arguments() -> tuple[list[str], Options]:
    parser = make_parser(__doc__, "rows", ROWS)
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


if __name__ == "__main__":
    run_main(main)
