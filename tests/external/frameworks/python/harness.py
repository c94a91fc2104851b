"""What the Python programs share."""

import contextlib
import os
import signal
import subprocess
import sys
import time
import uuid
from pathlib import Path

ENDPOINT = os.environ["ENDPOINT"]
OTHER_ENDPOINT = os.environ["OTHER_ENDPOINT"]
# A new name for each run. The worker process inherits it.
QUEUE = os.environ.setdefault("QUEUE", f"queue-{uuid.uuid4().hex[:8]}")

# Who ends this program ends its worker as well.
signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))


def start_worker(program, *arguments, **options):
    """Starts a program of the framework, which finds the modules of this folder."""
    command = [Path(sys.executable).with_name(program), *arguments]
    return subprocess.Popen(command, env={**os.environ, "PYTHONPATH": str(Path(__file__).parent)}, **options)


@contextlib.contextmanager
def worker(program, *arguments):
    """A worker process that is asked to stop at the end. RQ's would need a minute for that."""
    process = start_worker(program, *arguments)
    try:
        yield
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(5)
    finally:
        process.kill()


def wait_until(is_true, seconds=30):
    deadline = time.monotonic() + seconds
    while not is_true():
        assert time.monotonic() < deadline, f"not within {seconds} s"
        time.sleep(0.02)


def within_a_second(read, expected):
    """Reads at the other endpoint until the write has arrived there."""
    deadline = time.monotonic() + 1
    while (found := read()) != expected:
        assert time.monotonic() < deadline, f"after one second {found!r}, not {expected!r}"
        time.sleep(0.02)
