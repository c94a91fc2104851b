# /// script
# dependencies = ["huey==3.6.*", "redis==8.2.*"]
# ///
"""Huey: a consumer process, results, a retry, a delayed task, a failure, a pipeline, a lock, and one that expires."""

from harness import ENDPOINT, OTHER_ENDPOINT, QUEUE, wait_until, worker
from huey import RedisHuey
from huey.exceptions import TaskException, TaskLockedException

huey = RedisHuey(QUEUE, url=ENDPOINT, store_intermediate_errors=False)


@huey.task()
def add(x, y):
    return x + y


@huey.task(retries=2, context=True)
def succeed_at_third_try(task=None):
    if task.retries > 0:
        raise ValueError("try again")
    return "done"


@huey.task()
def divide(x, y):
    return x / y


@huey.task()
@huey.lock_task("lock")
def locked():
    return huey.is_locked("lock")


def abandon_lock() -> None:
    """A lock with a time to live is free again although its holder never releases it."""
    other = RedisHuey(QUEUE, url=OTHER_ENDPOINT).lock_task("abandoned", ttl=3)
    huey.lock_task("abandoned", ttl=3).acquire()
    wait_until(other.is_locked)
    try:
        other.acquire()
        raise AssertionError("the lock is held twice")
    except TaskLockedException:
        wait_until(lambda: not other.is_locked(), seconds=6)
    with other:
        assert other.is_locked()


def main():
    import huey_test as tasks  # the consumer knows the tasks by this name

    abandon_lock()
    with worker("huey_consumer", "huey_test.huey", "--workers=2"):
        assert tasks.add(4, 4).get(blocking=True, timeout=60) == 8
        assert tasks.succeed_at_third_try().get(blocking=True, timeout=30) == "done"
        assert tasks.add.schedule((1, 1), delay=1).get(blocking=True, timeout=30) == 2
        steps = tasks.add.s(1, 2).then(tasks.add, 3)
        assert tasks.huey.enqueue(steps).get(blocking=True, timeout=30) == [3, 6]
        assert tasks.locked().get(blocking=True, timeout=30)
        try:
            tasks.divide(1, 0).get(blocking=True, timeout=30)
            raise AssertionError("the error did not arrive")
        except TaskException as error:
            assert "ZeroDivisionError" in str(error)


if __name__ == "__main__":
    main()
