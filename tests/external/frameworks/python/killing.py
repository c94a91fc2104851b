"""Adds jobs while workers or servers are killed, and counts how often each job ran.

Each job appends its number to a file when it ends, so the count does not depend on the server."""

import argparse
import collections
import os
import subprocess
import sys
import tempfile
import time

from harness import start_worker

BACKLOG = 50  # jobs that wait at the same time
PATIENCE = 60  # seconds without progress, after which the missing jobs are lost


def work(number):
    """What each job does."""
    time.sleep(0.1)
    with open(os.environ["RUNS"], "a") as runs:
        runs.write(f"{number}\n")


def measure(name, add, worker, recover=lambda: None):
    """`add` adds the job with a number, `worker` is the command of a worker. `recover` brings back the jobs of killed
    workers where the framework does so too late for a test; it is called when no job is running."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--jobs", type=int)
    parser.add_argument("--every", type=int)
    parser.add_argument("--worker", action="store_true")
    parser.add_argument("--hook")
    options = parser.parse_args()

    runs = tempfile.NamedTemporaryFile("r")
    os.environ["RUNS"] = runs.name
    counts = collections.Counter()
    added, refused = 0, set()
    worker_process, hook = start(worker), None
    kills, ended_at_kill = 0, 0
    last_progress = time.monotonic()
    try:
        while counts.keys() | refused != set(range(options.jobs)) and time.monotonic() - last_progress < PATIENCE:
            if worker_process.poll() is not None:
                worker_process = start(worker)

            if added < options.jobs and added - len(counts.keys() | refused) < BACKLOG:
                try:
                    add(added)
                except Exception as error:  # each client has its own errors
                    print(f"job {added} was refused: {error!r}", file=sys.stderr)
                    refused.add(added)
                    time.sleep(0.5)
                added += 1
            else:
                time.sleep(0.05)

            if new := [int(line) for line in runs]:
                counts.update(new)
                last_progress = time.monotonic()
            elif time.monotonic() - last_progress > 10:
                recover()

            if added < options.jobs and len(counts) - ended_at_kill >= options.every:
                ended_at_kill = len(counts)
                if options.worker:
                    kill(worker_process)
                    kills += 1
                if options.hook and (hook is None or hook.poll() is not None):
                    hook = subprocess.Popen(options.hook, shell=True, stdout=sys.stderr)
                    kills += 1
    finally:
        kill(worker_process)
        if hook:
            hook.wait()

    lost = set(range(added)) - counts.keys() - refused
    twice = [number for number, count in counts.items() if count > 1]
    print(f"lost: {sorted(lost)}\nran twice: {sorted(twice)}", file=sys.stderr)
    result = f"{len(lost)} lost, {len(twice)} ran twice"
    print(f"{name}: {result}; {added} jobs, {len(refused)} refused, {kills} kills", flush=True)
    sys.exit(bool(lost))


def start(worker):
    """In a session of its own, so that it can be killed with its children."""
    return start_worker(*worker, start_new_session=True, stdout=sys.stderr)


def kill(process):
    """Kills the worker and its children, as if their machine had failed."""
    subprocess.run(["pkill", "-KILL", "--session", str(process.pid)])
    process.wait()
