# /// script
# dependencies = ["rq==3.1.*"]
# ///
"""RQ: workers in two regions take jobs from one queue. Each job must run exactly once."""

import contextlib
import os
import tempfile
import time
from pathlib import Path

from harness import ENDPOINT, OTHER_ENDPOINT, QUEUE, wait_until, worker
from redis import Redis
from rq import Queue, Worker, get_current_job

JOBS = 40
WORKERS = 2  # in each region


def note(path, number):
    """Notes the run in a file, so that the check does not rely on the store that it tests."""
    region = get_current_job().worker_name.rsplit("-", 2)[1]
    with open(path, "a") as runs:
        runs.write(f"{number} {region}\n")


def main():
    queue = Queue(QUEUE, connection=Redis.from_url(ENDPOINT))
    with tempfile.TemporaryDirectory() as folder:
        path = os.path.join(folder, "runs")
        with contextlib.ExitStack() as workers:
            for region, url in enumerate([ENDPOINT, OTHER_ENDPOINT]):
                for index in range(WORKERS):
                    options = ["--url", url, "--name", f"{QUEUE}-{region}-{index}", "--worker-class", "rq.SimpleWorker"]
                    workers.enter_context(worker("rq", "worker", *options, QUEUE))
            wait_until(lambda: [one.state for one in Worker.all(queue=queue)] == ["idle"] * 2 * WORKERS, 60)
            start = time.monotonic()
            jobs = [Queue.prepare_data("rq_regions.note", (path, number)) for number in range(JOBS)]
            queue.enqueue_many(jobs)
            wait_until(lambda: queue.finished_job_registry.get_job_count(cleanup=False) == JOBS, 100)
            seconds = time.monotonic() - start
        runs = [tuple(map(int, line.split())) for line in Path(path).read_text().splitlines()]
    assert sorted(number for number, _ in runs) == list(range(JOBS)), f"not each job ran exactly once: {sorted(runs)}"
    shares = [sum(region == wanted for _, region in runs) for wanted in (0, 1)]
    assert all(shares), f"a region got no job: {shares}"
    queue.delete()
    print(f"{JOBS / seconds:.1f} jobs a second; {shares[0]} + {shares[1]} jobs by {2 * WORKERS} workers, each once")


if __name__ == "__main__":
    main()
