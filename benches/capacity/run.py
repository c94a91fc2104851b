#!/usr/bin/env python3
"""Measures one node with much data: its stalls, its memory, its disk, and its start after a crash.

Needs Linux, Python 3.15 and a C compiler. Eight clients send pipelines of 32 commands with random values, and check what they read.
The data is in TMPDIR, which needs 1.5 times its size plus 3 GB.
The exit code is 1 if a request fails, a value is wrong, or a goal is missed.
"""

import os
import random
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from capacity.rows import ALL, Options
from harness.cli import make_parser, positive, program, run_main
from harness.report import report_row

ROWS = {row.__name__: row for row in ALL}


def main() -> bool:
    parser = make_parser(__doc__, "rows", ROWS)
    parser.add_argument("binary", metavar="BINARY", type=program, help="a release build of sterna")
    parser.add_argument("rows", metavar="ROW", nargs="+", choices=ROWS)
    parser.add_argument("--gigabytes", type=positive, help="replaces the size of each row")
    parser.add_argument("--seconds", type=positive, default=120, help="the length of each phase of overwrites (default: 120)")
    given = parser.parse_args()

    version = subprocess.run([given.binary, "--version"], capture_output=True, check=False).stdout
    for name in given.rows:
        server = "kvrocks" if name == "kvrocks" else "sterna"
        if not version.startswith(server.encode()):
            parser.error(f"for the row {name}, BINARY must be {server}")

    seed = os.environ.get("STERNA_SEED") or str(random.getrandbits(32))
    random.seed(seed)
    print(f"STERNA_SEED={seed}")

    verdicts = []
    for name in given.rows:
        print(f"{name}, with {given.gigabytes:g} GB" if given.gigabytes else f"{name}: {ROWS[name].__doc__}", flush=True)
        verdicts.append(report_row(ROWS[name](Options(given.binary, given.gigabytes, given.seconds))))
    return all(verdicts)


if __name__ == "__main__":
    run_main(main)
