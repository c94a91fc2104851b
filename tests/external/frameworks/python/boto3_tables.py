# /// script
# dependencies = ["boto3==1.45.*"]
# ///
"""boto3: a table of movies, through resources and clients."""

import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from unittest import TestCase

import boto3
from boto3.dynamodb.conditions import Attr, Key
from harness import ENDPOINT, OTHER_ENDPOINT, wait_until

NAME = f"movies-{uuid.uuid4().hex[:8]}"
MOVIES = [
    {
        "year": 2000 + n % 3,
        "title": f"Part {n:03}",
        "genre": ["drama", "comedy"][n % 2],
        "info": {"rating": Decimal(n) / 10, "cast": ["Ann"]},
    }
    for n in range(90)
]
FIRST, SECOND = ({"year": movie["year"], "title": movie["title"]} for movie in MOVIES[:2])
raises = TestCase().assertRaises

here, there = (boto3.resource("dynamodb", endpoint_url=url) for url in (ENDPOINT, OTHER_ENDPOINT))
client, other_client = here.meta.client, there.meta.client
table = here.create_table(
    TableName=NAME,
    KeySchema=[{"AttributeName": "year", "KeyType": "HASH"}, {"AttributeName": "title", "KeyType": "RANGE"}],
    AttributeDefinitions=[{"AttributeName": "year", "AttributeType": "N"}, {"AttributeName": "title", "AttributeType": "S"}],
    BillingMode="PAY_PER_REQUEST",
)
other = there.Table(NAME)
other.wait_until_exists()
assert NAME in [one.name for one in there.tables.page_size(1)]

# Batches, pages and segments.
with table.batch_writer() as batch:
    for movie in MOVIES:
        batch.put_item(Item=movie)
wait_until(lambda: other.scan(Select="COUNT")["Count"] == len(MOVIES))
pages = other_client.get_paginator("query").paginate(
    TableName=NAME, KeyConditionExpression=Key("year").eq(2000), ScanIndexForward=False, PaginationConfig={"PageSize": 7}
)
assert list(pages.search("Items")) == MOVIES[::3][::-1]
segments = [other.scan(Segment=n, TotalSegments=3, FilterExpression=Attr("info.rating").gte(8))["Items"] for n in range(3)]
assert sorted(movie["title"] for segment in segments for movie in segment) == [movie["title"] for movie in MOVIES[80:]]
assert len(there.batch_get_item(RequestItems={NAME: {"Keys": [FIRST, SECOND]}})["Responses"][NAME]) == 2

# Conditions and counters.
with raises(client.exceptions.ConditionalCheckFailedException):
    table.put_item(Item=FIRST, ConditionExpression=Attr("title").not_exists())
like = {"TableName": NAME, "Key": FIRST, "UpdateExpression": "ADD likes :one", "ExpressionAttributeValues": {":one": 1}}
with ThreadPoolExecutor(4) as pool:
    replies = pool.map(lambda _: other_client.update_item(**like, ReturnValues="UPDATED_NEW"), range(40))
    assert sorted(reply["Attributes"]["likes"] for reply in replies) == list(range(1, 41))
wait_until(lambda: table.get_item(Key=FIRST)["Item"].get("likes") == 40)

# A transaction counts once for each token, and not at all if it is cancelled.
actions = [{"Update": like}, {"Delete": {"TableName": NAME, "Key": SECOND, "ConditionExpression": "attribute_exists(title)"}}]
for _ in range(2):
    client.transact_write_items(TransactItems=actions, ClientRequestToken=NAME)
with raises(client.exceptions.TransactionCanceledException) as caught:
    client.transact_write_items(TransactItems=actions)
assert [reason["Code"] for reason in caught.exception.response["CancellationReasons"]] == ["None", "ConditionalCheckFailed"]
assert table.get_item(Key=FIRST, ConsistentRead=True)["Item"]["likes"] == 41

# The other region adds an index.
index = {"IndexName": "genres", "KeySchema": [{"AttributeName": "genre", "KeyType": "HASH"}], "Projection": {"ProjectionType": "ALL"}}
other.update(AttributeDefinitions=[{"AttributeName": "genre", "AttributeType": "S"}], GlobalSecondaryIndexUpdates=[{"Create": index}])
wait_until(lambda: [one["IndexStatus"] for one in here.Table(NAME).global_secondary_indexes or []] == ["ACTIVE"])
assert table.query(IndexName="genres", KeyConditionExpression=Key("genre").eq("comedy"))["Count"] == 44

# Time to live.
for key, seconds in ((SECOND, 3600), (FIRST, 1)):
    table.put_item(Item={**key, "expires": int(time.time()) + seconds})
client.update_time_to_live(TableName=NAME, TimeToLiveSpecification={"Enabled": True, "AttributeName": "expires"})
wait_until(lambda: all("Item" not in one.get_item(Key=FIRST) for one in (table, other)), 90)
assert "Item" in other.get_item(Key=SECOND)

other.delete()
table.wait_until_not_exists()
print("waiters, batches, pages, segments, counters, transactions, a later index, time to live")
