# /// script
# dependencies = ["celery[redis]==5.7.*"]
# ///
"""Celery, set up so that it repeats the jobs of a killed worker: late acknowledgement, a short visibility timeout, and a
look for such jobs every second (by default every 100 s)."""

import killing
from celery import Celery
from harness import ENDPOINT, OTHER_ENDPOINT, QUEUE

app = Celery("celery_kill", broker=ENDPOINT)
app.conf.update(
    task_default_queue=QUEUE,
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    task_ignore_result=True,
    broker_transport_options={
        "visibility_timeout": 10,
        "unacked_mutex_expire": 10,
        "unacked_restore_interval": 1,
        "unacked_restore_throttle": 1,
    },
)
work = app.task(killing.work, name="work")

if __name__ == "__main__":
    command = ["celery", "--broker", OTHER_ENDPOINT, "-A", "celery_kill", "worker", "--concurrency=2"]
    killing.measure("celery", work.delay, command)
