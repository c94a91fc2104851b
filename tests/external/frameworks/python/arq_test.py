# /// script
# dependencies = ["arq==0.28.*"]
# ///
"""arq: a worker process, results, a retry, a delayed job, a failure, a job id that is queued once."""

import asyncio

from arq import Retry, create_pool
from arq.connections import RedisSettings
from harness import ENDPOINT, QUEUE, worker


async def add(context, x, y):
    return x + y


async def succeed_at_third_try(context):
    if context["job_try"] < 3:
        raise Retry(defer=0.1)
    return context["job_try"]


async def divide(context, x, y):
    return x / y


class WorkerSettings:
    functions = [add, succeed_at_third_try, divide]
    redis_settings = RedisSettings.from_dsn(ENDPOINT)
    queue_name = QUEUE


async def main():
    redis = await create_pool(WorkerSettings.redis_settings, default_queue_name=QUEUE)
    once = await redis.enqueue_job("add", 4, 4, _job_id=f"{QUEUE}-once")
    assert await redis.enqueue_job("add", 4, 4, _job_id=f"{QUEUE}-once") is None
    with worker("arq", "arq_test.WorkerSettings"):
        assert await once.result(timeout=60) == 8
        assert await (await redis.enqueue_job("succeed_at_third_try")).result(timeout=30) == 3
        assert await (await redis.enqueue_job("add", 1, 1, _defer_by=1)).result(timeout=30) == 2
        try:
            await (await redis.enqueue_job("divide", 1, 0)).result(timeout=30)
            raise AssertionError("the error did not arrive")
        except ZeroDivisionError:
            pass


if __name__ == "__main__":
    asyncio.run(main())
