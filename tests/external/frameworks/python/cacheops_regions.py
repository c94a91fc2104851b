# /// script
# dependencies = ["django==6.1.*", "django-cacheops==7.*"]
# ///
"""django-cacheops: one region caches a query while the other invalidates its tag. The next invalidation must find that entry."""

import tempfile
import uuid
from concurrent.futures import ProcessPoolExecutor

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from harness import ENDPOINT, OTHER_ENDPOINT, QUEUE, wait_until
from redis import Redis

RACES = 40


def start(endpoint, database):
    settings.configure(
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": database}},
        CACHEOPS_REDIS=endpoint,
        CACHEOPS_PREFIX=lambda _: QUEUE,
        CACHEOPS={"auth.group": {"ops": "all", "timeout": 900}},
    )
    django.setup()


def save(number, version):
    apps.get_model("auth.Group")(pk=number, name=f"{number} {version}").save()


def read(number, limit):
    """Each limit makes another query, with the same tag."""
    [group] = apps.get_model("auth.Group").objects.filter(pk=number)[:limit]
    return group.name


def replicate():
    """Waits until each region has the writes of the other. The keyspace has one partition, so they arrive in order."""
    clients = [Redis.from_url(url) for url in (ENDPOINT, OTHER_ENDPOINT)]
    marks = [uuid.uuid4().hex for _ in clients]
    for client, mark in zip(clients, marks, strict=True):
        client.set(mark, "", ex=60)
    wait_until(lambda: all(client.exists(*marks) == 2 for client in clients))


def main():
    with (
        tempfile.NamedTemporaryFile() as database,
        ProcessPoolExecutor(1, initializer=start, initargs=(ENDPOINT, database.name)) as us,
        ProcessPoolExecutor(1, initializer=start, initargs=(OTHER_ENDPOINT, database.name)) as eu,
    ):
        us.submit(call_command, "migrate", verbosity=0).result()
        stale = 0
        for number in range(RACES):
            writer, reader = (us, eu) if number % 2 else (eu, us)
            writer.submit(save, number, "first").result()
            writer.submit(read, number, 1).result()
            replicate()

            for racer in [writer.submit(save, number, "second"), reader.submit(read, number, 2)]:
                racer.result()
            replicate()

            writer.submit(save, number, "last").result()
            replicate()
            names = {region.submit(read, number, limit).result() for region in (us, eu) for limit in (1, 2)}
            stale += names != {f"{number} last"}

    assert not stale, f"{stale} of {RACES} races have left a stale entry"
    print(f"{RACES} invalidations raced against fills, and nothing is stale")


if __name__ == "__main__":
    main()
