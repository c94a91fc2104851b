# /// script
# dependencies = ["django==6.1.*", "django-redis==7.0.*"]
# ///
"""django-redis: what it adds to Django's cache: time to live, patterns, locks."""

import django
from django.conf import settings
from django.core.cache import caches
from harness import ENDPOINT, OTHER_ENDPOINT, QUEUE, within_a_second

BACKEND = "django_redis.cache.RedisCache"
settings.configure(
    CACHES={
        "default": {"BACKEND": BACKEND, "LOCATION": ENDPOINT, "KEY_PREFIX": QUEUE},
        "other": {"BACKEND": BACKEND, "LOCATION": OTHER_ENDPOINT, "KEY_PREFIX": QUEUE},
    }
)
django.setup()
cache, other = caches["default"], caches["other"]

cache.set("user:1", {"name": "Ada"}, timeout=60)
within_a_second(lambda: other.get("user:1"), {"name": "Ada"})
assert 0 < cache.ttl("user:1") <= 60
assert cache.persist("user:1") and cache.ttl("user:1") is None
assert cache.expire("user:1", timeout=60) and 0 < cache.ttl("user:1") <= 60
assert cache.set("user:2", 2, nx=True) and not cache.set("user:2", 3, nx=True)
assert cache.incr("user:2") == 3
assert sorted(cache.keys("user:*")) == ["user:1", "user:2"]
assert sorted(cache.iter_keys("user:*")) == ["user:1", "user:2"]
with cache.lock("lock", timeout=10):
    assert not cache.lock("lock", timeout=10).acquire(blocking=False)
assert cache.lock("lock", timeout=10).acquire(blocking=False)
assert cache.delete_pattern("user:*") == 2
assert cache.get("user:1") is None
