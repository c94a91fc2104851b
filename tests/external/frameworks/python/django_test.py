# /// script
# dependencies = ["django==6.1.*", "redis==8.2.*"]
# ///
"""Django's own cache for Redis, and sessions in it."""

import os
import subprocess

import django
from django.conf import settings
from django.core.cache import caches
from harness import ENDPOINT, OTHER_ENDPOINT, QUEUE, wait_until, within_a_second

BACKEND = "django.core.cache.backends.redis.RedisCache"
settings.configure(
    CACHES={
        "default": {"BACKEND": BACKEND, "LOCATION": ENDPOINT, "KEY_PREFIX": QUEUE},
        "other": {"BACKEND": BACKEND, "LOCATION": OTHER_ENDPOINT, "KEY_PREFIX": QUEUE},
    },
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
)
django.setup()
cache, other = caches["default"], caches["other"]

cache.set("user", {"name": "Ada"}, timeout=60)
within_a_second(lambda: other.get("user"), {"name": "Ada"})
assert not cache.add("user", "another")
assert cache.add("new", 1)
assert cache.incr("new", 4) == 5 and cache.decr("new") == 4
cache.set_many({"a": 1, "b": 2})
assert cache.get_many(["a", "b", "c"]) == {"a": 1, "b": 2}
assert cache.get_or_set("d", lambda: 4) == 4
assert cache.touch("a", 60) and not cache.touch("missing")
cache.delete_many(["a", "b"])
assert cache.delete("d") and not cache.delete("d")
assert not cache.has_key("a")
# With several partitions, each has some of these keys.
many = {f"page:{number}": number for number in range(200)}
assert cache.set_many(many, timeout=60) == []
within_a_second(lambda: other.get_many([*many, "missing"]), many)
cache.delete_many(list(many)[:150])
assert cache.get_many(many) == dict(list(many.items())[150:])
cache.set_many({f"brief:{number}": number for number in range(50)}, timeout=1)
wait_until(lambda: not cache.get_many([f"brief:{number}" for number in range(50)]), seconds=3)
cache.set("short", 1, timeout=1)
wait_until(lambda: cache.get("short") is None, seconds=3)

from django.contrib.sessions.backends.cache import SessionStore  # noqa: E402, it needs the settings

session = SessionStore()
session["cart"] = [1, 2]
session.save()
assert SessionStore(session.session_key)["cart"] == [1, 2]
session.flush()
assert not session.exists(session.session_key or "none")

if "CUT" in os.environ:

    def session_there(key):
        settings.SESSION_CACHE_ALIAS = "other"
        return SessionStore(key)

    session = SessionStore()
    session["user"] = "ada"
    session.save()
    key = session.session_key
    within_a_second(lambda: session_there(key).get("user"), "ada")

    subprocess.run(os.environ["CUT"], shell=True, check=True)
    session.flush()
    for page in range(3):
        used = session_there(key)
        assert used["user"] == "ada"
        used["page"] = page
        used.save()
    subprocess.run(os.environ["HEAL"], shell=True, check=True)

    assert not session.exists(key) and not used.exists(key), "the logout is undone"

cache.clear()
assert cache.get("user") is None and not cache.get_many(many)
