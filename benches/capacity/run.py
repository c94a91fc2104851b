#!/usr/bin/env python3
"""Measures one node with much data: its stalls, its memory, its disk, and its start after a crash.

Needs Linux, Python 3.11 and a C compiler. Eight clients send pipelines of 32 commands with random values, and check what they read.
The data is in TMPDIR, which needs 1.5 times its size plus 3 GB.
The exit code is 1 if a request fails, a value is wrong, or a goal is missed.
"""

import argparse
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from rows import ALL, Figure, Options

ROWS = {row.__name__: row for row in ALL}


def main() -> int:
    rows = "\n".join(f"  {name:10}{row.__doc__}" for name, row in ROWS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"rows:\n{rows}", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BINARY", type=program, help="a release build of sterna")
    parser.add_argument("rows", metavar="ROW", nargs="+", choices=ROWS)
    parser.add_argument("--gigabytes", type=positive, help="replaces the size of each row")
    parser.add_argument("--seconds", type=positive, default=120, help="the length of each phase of overwrites (default: 120)")
    given = parser.parse_args()

    # Python would silently take another folder, and so measure another disk.
    if (folder := os.environ.get("TMPDIR")) and os.path.abspath(folder) != tempfile.gettempdir():
        parser.error(f"TMPDIR is {folder}, which is no writable folder")

    version = subprocess.run([given.binary, "--version"], capture_output=True, check=False).stdout
    for name in given.rows:
        server = "kvrocks" if name == "kvrocks" else "sterna"
        if not version.startswith(server.encode()):
            parser.error(f"for the row {name}, BINARY must be {server}")

    # An exception stops the server, which the signal alone would leave running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    seed = os.environ.get("STERNA_SEED") or str(random.getrandbits(32))
    random.seed(seed)
    print(f"STERNA_SEED={seed}")

    verdicts = []
    for name in given.rows:
        print(f"{name}, with {given.gigabytes:g} GB" if given.gigabytes else f"{name}: {ROWS[name].__doc__}", flush=True)
        try:
            verdicts += [report(figure) for figure in ROWS[name](Options(given.binary, given.gigabytes, given.seconds))]
        except (RuntimeError, OSError) as error:
            print(f"  FAILED: {error}", flush=True)
            verdicts.append(False)
    return 0 if all(verdicts) else 1


def program(text: str) -> Path:
    if path := shutil.which(text):
        return Path(path).resolve()
    raise argparse.ArgumentTypeError(f"there is no program {text}")


def positive(text: str) -> float:
    with suppress(ValueError):
        if float(text) > 0:
            return float(text)
    raise argparse.ArgumentTypeError("it must be a number above 0, without a unit")


def report(figure: Figure) -> bool:
    """Prints a figure beside its goal, and returns whether that is met."""
    goal = ""
    is_met = True
    if figure.at_most is not None:
        goal = f"at most {figure.at_most:.3g}"
        is_met = figure.value <= figure.at_most
    elif figure.at_least is not None:
        goal = f"at least {figure.at_least:.3g}"
        is_met = figure.value >= figure.at_least

    print(f"  {figure.what:45}{figure.value:12,.2f}   {goal:16}{'' if is_met else 'MISSED'}".rstrip(), flush=True)
    return is_met


if __name__ == "__main__":
    sys.exit(main())
