"""The command line of a benchmark: its arguments, its signals and its exit code."""

import argparse
import math
import shutil
import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from harness.servers import ERRORS


def make_parser(description: str | None, heading: str, parts: Mapping[str, object]) -> argparse.ArgumentParser:
    """Its help ends with the benchmark's parts, such as its rows, and their docstrings."""
    width = max(map(len, parts)) + 2
    epilog = "\n".join([f"{heading}:", *(f"  {name:{width}}{part.__doc__}" for name, part in parts.items())])
    return argparse.ArgumentParser(description=description, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter)


def program(text: str) -> Path:
    # Links stay, because Redis chooses its role by the name of its program.
    if path := shutil.which(text):
        return Path(path).absolute()
    raise argparse.ArgumentTypeError(f"there is no program {text}")


def positive(text: str) -> float:
    with suppress(ValueError):
        if 0 < float(text) < math.inf:
            return float(text)
    raise argparse.ArgumentTypeError("it must be a number above 0, without a unit")


def new_file(text: str) -> Path:
    path = Path(text)
    if not path.parent.is_dir():
        raise argparse.ArgumentTypeError(f"there is no folder {path.parent}")
    return path


def run_main(main: Callable[[], bool]) -> NoReturn:
    """Exits with 0 if `main` returns that all has passed."""
    # An exception stops the servers, which the signal alone would leave running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.default_int_handler)

    try:
        sys.exit(0 if main() else 1)
    except ERRORS as failure:
        sys.exit(f"FAILED: {failure}")
    except KeyboardInterrupt:
        sys.exit(130)
