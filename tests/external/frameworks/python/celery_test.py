# /// script
# dependencies = ["celery[redis]==5.7.*"]
# ///
"""Celery: a worker process, results, a group, a chord, retries, a countdown, a failure, remote control."""

import os
import time

from celery import Celery, chord, group
from harness import ENDPOINT, QUEUE, wait_until, worker

app = Celery("celery_test", broker=ENDPOINT, backend=ENDPOINT)
app.conf.task_default_queue = QUEUE
if prefix := os.environ.get("GLOBAL_KEYPREFIX"):
    app.conf.broker_transport_options = {"global_keyprefix": prefix}
    app.conf.result_backend_transport_options = {"global_keyprefix": prefix}


@app.task
def add(x, y):
    return x + y


@app.task
def total(numbers):
    return sum(numbers)


@app.task(bind=True, max_retries=3)
def succeed_at_third_try(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return self.request.retries


@app.task
def divide(x, y):
    return x / y


def main():
    with worker("celery", "-A", "celery_test", "worker", "--concurrency=2", "--loglevel=INFO"):
        assert add.delay(4, 4).get(timeout=60) == 8
        assert group(add.s(i, i) for i in range(10))().get(timeout=30) == [2 * i for i in range(10)]
        assert chord((add.s(i, i) for i in range(10)), total.s())().get(timeout=30) == 90
        assert (add.s(1, 2) | add.s(3)).delay().get(timeout=30) == 6
        assert succeed_at_third_try.delay().get(timeout=30) == 2

        start = time.monotonic()
        assert add.apply_async((1, 1), countdown=1).get(timeout=30) == 2
        assert time.monotonic() - start >= 1

        failed = divide.delay(1, 0)
        try:
            failed.get(timeout=30)
            raise AssertionError("the error did not arrive")
        except ZeroDivisionError:
            assert failed.state == "FAILURE"

        wait_until(lambda: app.control.ping(timeout=1))


if __name__ == "__main__":
    main()
