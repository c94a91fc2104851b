# /// script
# dependencies = ["rq==3.1.*"]
# ///
"""RQ: a worker process, results, a failed job that is queued again, a job that waits for another, a scheduled job."""

from datetime import timedelta

from harness import ENDPOINT, QUEUE, wait_until, worker
from redis import Redis
from rq import Queue, Retry


def add(x, y):
    return x + y


def divide(x, y):
    return x / y


def main():
    # Without a limit, because redis-py's 5 s are less than the job's.
    queue = Queue(QUEUE, connection=Redis.from_url(ENDPOINT, socket_timeout=None))
    with worker("rq", "worker", "--with-scheduler", "--url", ENDPOINT, QUEUE):
        job = queue.enqueue("rq_test.add", 4, 4)
        assert job.latest_result(timeout=60).return_value == 8
        assert job.return_value() == 8

        failed = queue.enqueue("rq_test.divide", 1, 0)
        assert "ZeroDivisionError" in failed.latest_result(timeout=30).exc_string
        wait_until(lambda: failed.id in queue.failed_job_registry)
        failed.requeue()
        wait_until(lambda: len(failed.results()) == 2)

        first = queue.enqueue("rq_test.add", 1, 1)
        second = queue.enqueue("rq_test.add", 2, 2, depends_on=first)
        assert second.latest_result(timeout=30).return_value == 4

        again = queue.enqueue("rq_test.divide", 1, 0, retry=Retry(max=2))
        wait_until(lambda: again.is_failed)
        assert queue.fetch_job(again.id).retries_left == 0

        later = queue.enqueue_in(timedelta(seconds=1), "rq_test.add", 3, 3)
        assert later.latest_result(timeout=30).return_value == 6
        wait_until(lambda: later.id in queue.finished_job_registry)


if __name__ == "__main__":
    main()
