# /// script
# dependencies = ["rq==3.1.*"]
# ///
"""RQ, with retries for the jobs of a killed worker."""

import time

import killing
from harness import ENDPOINT, OTHER_ENDPOINT, QUEUE
from redis import Redis
from rq import Queue, Retry
from rq.intermediate_queue import IntermediateQueue

queue = Queue(QUEUE, connection=Redis.from_url(ENDPOINT))


def add(number):
    queue.enqueue("killing.work", number, retry=Retry(max=20))


def recover():
    """RQ's own maintenance does the same, but only after some minutes."""
    queue.started_job_registry.cleanup(time.time() + 3600)
    popped = IntermediateQueue(queue.key, queue.connection)
    for job in popped.get_job_ids():
        popped.remove(job)
        queue.push_job_id(job)


killing.measure("rq", add, ["rq", "worker", "--url", OTHER_ENDPOINT, QUEUE], recover)
