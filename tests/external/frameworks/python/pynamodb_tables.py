# /// script
# dependencies = ["pynamodb==6.1.*"]
# ///
"""PynamoDB: forums and their threads, in two tables."""

import uuid
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest import TestCase

from harness import ENDPOINT, OTHER_ENDPOINT, wait_until
from pynamodb import attributes, indexes
from pynamodb.connection import Connection
from pynamodb.exceptions import PutError, TransactWriteError
from pynamodb.models import Model
from pynamodb.transactions import TransactGet, TransactWrite

RUN = uuid.uuid4().hex[:8]
raises = TestCase().assertRaises


def models(url: str) -> tuple[Any, Any]:
    """A model is bound to one endpoint."""

    class ByViews(indexes.LocalSecondaryIndex):
        class Meta:
            projection = indexes.AllProjection()

        forum = attributes.UnicodeAttribute(hash_key=True)
        views = attributes.NumberAttribute(range_key=True)

    class ByAuthor(indexes.GlobalSecondaryIndex):
        class Meta:
            projection = indexes.IncludeProjection(["views"])
            read_capacity_units = write_capacity_units = 1

        author = attributes.UnicodeAttribute(hash_key=True)

    class Forum(Model):
        class Meta:
            table_name, host = f"forums-{RUN}", url

        name = attributes.UnicodeAttribute(hash_key=True)
        threads = attributes.NumberAttribute(default=0)
        version = attributes.VersionAttribute()

    class Thread(Model):
        class Meta:
            table_name, host = f"threads-{RUN}", url

        forum = attributes.UnicodeAttribute(hash_key=True)
        subject = attributes.UnicodeAttribute(range_key=True)
        author = attributes.UnicodeAttribute(null=True)
        views = attributes.NumberAttribute(default=0)
        tags = attributes.UnicodeSetAttribute(null=True)
        replies = attributes.ListAttribute(default=list)
        expires = attributes.TTLAttribute(null=True)
        by_views, by_author = ByViews(), ByAuthor()

    return Forum, Thread


(Forum, Thread), (OtherForum, OtherThread) = models(ENDPOINT), models(OTHER_ENDPOINT)
for model in (Forum, Thread, OtherForum, OtherThread):  # as an application does when it starts in each region
    model.create_table(read_capacity_units=1, write_capacity_units=1, wait=True)

# Batches, indexes and pages.
with Thread.batch_write() as batch:
    for n in range(60):
        batch.save(Thread("birds", f"subject {n:02}", author=f"author {n % 4}", views=100 - n, tags={"new"}))
wait_until(lambda: OtherThread.count("birds") == 60)
assert [one.views for one in OtherThread.by_views.query("birds", OtherThread.views < 45)] == [41, 42, 43, 44]
first = OtherThread.by_author.query("author 0", limit=6, page_size=4)
found = [*first, *OtherThread.by_author.query("author 0", last_evaluated_key=first.last_evaluated_key)]
assert sorted(one.views for one in found) == list(range(44, 101, 4)) and not any(one.tags for one in found)
assert len(list(OtherThread.scan(OtherThread.subject.startswith("subject 1"), page_size=25, rate_limit=1000))) == 10
[thread] = OtherThread.batch_get([("birds", "subject 00"), ("birds", "unknown")])
thread.update([OtherThread.views.add(1), OtherThread.tags.add({"hot"}), OtherThread.replies.set(OtherThread.replies.append(["hi"]))])
assert (thread.views, thread.tags, thread.replies) == (101, {"new", "hot"}, ["hi"])

# Optimistic locking notices a write of the other region, once that has arrived.
forum = Forum("birds")
forum.save()
wait_until(lambda: OtherForum.count("birds") == 1)
OtherForum.get("birds").update([OtherForum.threads.set(60)])
wait_until(lambda: Forum.get("birds").version == 2)
with raises(PutError) as caught:
    forum.save()
assert caught.exception.cause_response_code == "ConditionalCheckFailedException"
forum.refresh()


def post() -> None:
    with TransactWrite(connection=Connection(host=ENDPOINT)) as transaction:
        transaction.save(Thread("birds", "terns"), condition=Thread.subject.does_not_exist())
        transaction.update(forum, actions=[Forum.threads.add(1)])


# Transactions over both tables.
post()
with raises(TransactWriteError) as cancelled:
    post()
assert [reason and reason.code for reason in cancelled.exception.cancellation_reasons] == ["ConditionalCheckFailed", None]
with TransactGet(connection=Connection(host=ENDPOINT)) as reading:
    counted, posted = reading.get(Forum, "birds"), reading.get(Thread, "birds", "terns")
assert (counted.get().threads, posted.get().subject) == (61, "terns")

# Time to live.
thread.update([OtherThread.expires.set(datetime.now(UTC) + timedelta(seconds=1))])
wait_until(lambda: Thread.by_author.count("author 0") == 14, 90)

Forum.delete_table()
OtherThread.delete_table()
wait_until(lambda: not OtherForum.exists() and not Thread.exists())
print("batches, both kinds of index, pages, optimistic locking, transactions, time to live")
