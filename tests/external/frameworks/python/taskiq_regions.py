# /// script
# dependencies = ["taskiq==0.13.*", "taskiq-redis==1.2.*"]
# ///
"""Taskiq on a group of consumers: a worker is killed, and one in the other region takes over its jobs. Then both regions
add jobs and work. Each job must run at least once, also in a keyspace that is not strong."""

import asyncio
import collections
import contextlib
import os
import signal
import tempfile
import time
from pathlib import Path

from harness import ENDPOINT, OTHER_ENDPOINT, QUEUE, start_worker, wait_until
from redis import Redis
from taskiq_redis import RedisStreamBroker

ENDPOINTS = [ENDPOINT, OTHER_ENDPOINT]
HELD = 5  # jobs that the killed worker has begun
JOBS = 200  # that both regions add afterwards
IDLE_MILLISECONDS = 2000  # after which a worker takes over the job of another


def connect(region):
    return RedisStreamBroker(ENDPOINTS[region], queue_name=QUEUE, consumer_id="0", idle_timeout=IDLE_MILLISECONDS)


async def note(number):
    """Notes the run in a file, so that the check does not rely on the store that it tests."""
    with open(os.environ["RUNS"], "a") as runs:
        runs.write(f"{number} {os.environ['WORKER']}\n")
    if os.environ["WORKER"] == "stuck":
        await asyncio.Event().wait()


broker = connect(int(os.environ.get("REGION", 0)))
broker.register_task(note, "note")


@contextlib.contextmanager
def worker(name, region):
    """At the end it is killed with its children, as if its machine had failed."""
    os.environ.update(WORKER=name, REGION=str(region))
    process = start_worker("taskiq", "worker", "--workers", "1", "taskiq_regions:broker", start_new_session=True)
    try:
        yield
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def runs():
    lines = Path(os.environ["RUNS"]).read_text().splitlines()
    return [(int(number), name) for number, name in map(str.split, lines)]


def done():
    return collections.Counter(number for number, name in runs() if name != "stuck")


async def main():
    tasks = [connect(region).register_task(note, "note") for region in (0, 1)]
    await tasks[0].broker.startup()
    added = 0

    async def add(region):
        nonlocal added
        await tasks[region].kiq(added)
        added += 1

    async def add_until(is_true):
        """A worker of Taskiq looks for abandoned jobs only after it has got a new one."""
        deadline = time.monotonic() + 60
        while not is_true():
            assert time.monotonic() < deadline, f"not within 60 s: {runs()}"
            await add(0)
            await asyncio.sleep(0.25)

    with worker("stuck", 0):
        for _ in range(HELD):
            await add(0)
        wait_until(lambda: len(runs()) >= HELD, 60)
    with worker("there", 1):
        await add_until(lambda: done().keys() >= set(range(HELD)))
        with worker("here", 0):
            await add_until(lambda: any(name == "here" for _, name in runs()))
            await asyncio.gather(*(add_many(tasks[region], range(added + region, added + JOBS, 2)) for region in (0, 1)))
            added += JOBS
            wait_until(lambda: done().keys() == set(range(added)), 60)
            servers = [Redis.from_url(url) for url in ENDPOINTS]
            wait_until(lambda: not any(server.xpending(QUEUE, "taskiq")["pending"] for server in servers))
    servers[0].delete(QUEUE)
    twice = sum(count > 1 for count in done().values())
    print(f"{len(done())} jobs, none lost, {twice} ran twice; the other region took over {HELD} of a killed worker")


async def add_many(task, numbers):
    for number in numbers:
        await task.kiq(number)


if __name__ == "__main__":
    with tempfile.NamedTemporaryFile() as file:
        os.environ["RUNS"] = file.name
        asyncio.run(main())
