# /// script
# dependencies = ["redis==8.2.*"]
# ///
"""The client-side cache of redis-py: it answers repeated reads, and drops what is written elsewhere or expires."""

from harness import ENDPOINT, OTHER_ENDPOINT, QUEUE, wait_until
from redis import Redis
from redis.cache import CacheConfig

KEY = f"prices-{QUEUE}"


def is_answered_by_cache(reader: Redis) -> bool:
    """Whether the server has not seen a read. It shows the last command of each connection."""
    reader.hgetall(KEY)
    connection = str(reader.client_id())
    reader.hgetall(KEY)
    [seen] = Redis.from_url(ENDPOINT).client_list(client_id=[connection])
    return seen["cmd"].startswith("client")


def main() -> None:
    reader = Redis.from_url(ENDPOINT, protocol=3, cache_config=CacheConfig(), decode_responses=True)
    writer = Redis.from_url(OTHER_ENDPOINT)

    writer.hset(KEY, "tea", "3")
    wait_until(lambda: reader.hgetall(KEY) == {"tea": "3"})
    wait_until(lambda: is_answered_by_cache(reader))

    writer.hsetex(KEY, "offer", "1", ex=3)
    wait_until(lambda: reader.hgetall(KEY) == {"tea": "3", "offer": "1"})
    # With several regions, the field is deleted much later than this.
    wait_until(lambda: reader.hgetall(KEY) == {"tea": "3"}, seconds=6)

    writer.delete(KEY)
    wait_until(lambda: reader.hgetall(KEY) == {})


main()
