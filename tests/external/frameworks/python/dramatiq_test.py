# /// script
# dependencies = ["dramatiq[redis]==2.2.*"]
# ///
"""Dramatiq: a worker process, results, a group, a pipeline, a retry, a delay."""

import dramatiq
from dramatiq import group, pipeline
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from harness import ENDPOINT, QUEUE, worker

broker = RedisBroker(url=ENDPOINT, namespace=QUEUE)
broker.add_middleware(Results(backend=RedisBackend(url=ENDPOINT)))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def add(x, y):
    return x + y


@dramatiq.actor(store_results=True, min_backoff=100, max_backoff=100)
def succeed_at_third_try():
    retries = dramatiq.middleware.CurrentMessage.get_current_message().options.get("retries", 0)
    if retries < 2:
        raise ValueError("try again")
    return retries


broker.add_middleware(dramatiq.middleware.CurrentMessage())


def main():
    with worker("dramatiq", "dramatiq_test", "--processes=1", "--threads=2"):
        assert add.send(4, 4).get_result(block=True, timeout=60_000) == 8
        sums = group(add.message(i, i) for i in range(5)).run().get_results(block=True, timeout=30_000)
        assert list(sums) == [0, 2, 4, 6, 8]
        assert (add.message(1, 2) | add.message(3)).run().get_result(block=True, timeout=30_000) == 6
        assert succeed_at_third_try.send().get_result(block=True, timeout=30_000) == 2
        assert add.send_with_options(args=(1, 1), delay=1000).get_result(block=True, timeout=30_000) == 2


if __name__ == "__main__":
    main()
