"""Times the calls of HTTP and of tables that have a small result, beside a plain read."""

import itertools
import json
from collections.abc import Callable, Iterator
from functools import partial

from harness.cluster import Node
from harness.http import HttpConnection
from wide.timing import Result, await_calm, cpu_s_for_one

BATCH = 1000
TABLE_BATCH = 25
PLAIN_READ = "GET /v1/kv/default/k{i}"
# A request, and its body. {i} is a number from the second half of the data.
HTTP_CASES = [
    ("PUT /v1/kv/default/k{i}", "v"),
    ("GET /v1/kv/default?limit=10", ""),
    ("GET /v1/kv/default?limit=10&prefix=rare", ""),
    ("POST /v1/batch/default/get", '{"keys": ["k{i}", "k1", "k2"]}'),
    ("POST /v1/counter/default/n1", '{"add": 1}'),
    ("GET /v1/counter/default/n1", ""),
    ("GET /v1/counter/default", ""),
    ("GET /v1/conflicts/default", ""),
    ("GET /v1/set/default", ""),
    ("POST /v1/set/default/large", '{"add": ["new{i}"]}'),
    ("GET /v1/set/default/large?member=m{i}", ""),
    ("GET /v1/set/default/large?size=true", ""),
    ("GET /v1/set/default/large?limit=10", ""),
    ("GET /v1/set/default/emptied?limit=10", ""),
    ("GET /v1/map/default", ""),
    ("POST /v1/map/default/large", '{"put": {"m{i}": "w"}}'),
    ("GET /v1/map/default/large?field=m{i}", ""),
    ("GET /v1/map/default/large?size=true", ""),
    ("GET /v1/map/default/large?limit=10", ""),
]


def key(number: int) -> dict[str, object]:
    """All items have one of two partition keys."""
    return {"p": {"S": "ab"[number % 2]}, "s": {"N": str(number)}}


def numbers_from(number: int, count: int) -> str:
    return ", ".join(str(number - step) for step in range(count))


# A name, an operation, and its parameters for a number.
TABLE_CASES: list[tuple[str, str, Callable[[int], dict[str, object]]]] = [
    ("GetItem", "GetItem", lambda i: {"Key": key(i)}),
    ("PutItem", "PutItem", lambda i: {"Item": key(i)}),
    ("UpdateItem", "UpdateItem", lambda i: {"Key": key(i), "UpdateExpression": "ADD n :n", "ExpressionAttributeValues": {":n": {"N": "1"}}}),
    ("Query of ten", "Query", lambda _: {"KeyConditionExpression": "p = :p", "ExpressionAttributeValues": {":p": {"S": "a"}}, "Limit": 10}),
    ("Scan of ten", "Scan", lambda _: {"Limit": 10}),
    ("DescribeTable", "DescribeTable", lambda _: {}),
    ("BatchGetItem of ten", "BatchGetItem", lambda i: {"RequestItems": {"wide": {"Keys": [key(i - step) for step in range(10)]}}}),
    ("TransactWriteItems of two", "TransactWriteItems", lambda i: {"TransactItems": [put(i), put(i - 1)]}),
    ("SELECT of 20 keys", "ExecuteStatement", lambda i: select(f"p = 'a' AND s IN [{numbers_from(i, 20)}]")),
    ("SELECT of 120 keys", "ExecuteStatement", lambda i: select(f"p IN ['a', 'b'] AND s IN [{numbers_from(i, 60)}]")),
]


def put(number: int) -> dict[str, object]:
    return {"Put": {"TableName": "wide", "Item": key(number)}}


def select(condition: str) -> dict[str, object]:
    return {"Statement": f"SELECT * FROM wide WHERE {condition}"}


def load(connection: HttpConnection, size: int) -> None:
    """`size` values, ten counters, a set and a map of that size, a set of which ten members are left, and a table."""
    for numbers in itertools.batched(range(size), BATCH, strict=False):
        names = [f"m{number}" for number in numbers]
        connection.call("POST /v1/batch/default/put", json.dumps({"items": [{"key": f"k{number}", "value": "v"} for number in numbers]}))
        connection.call("POST /v1/set/default/large", json.dumps({"add": names}))
        connection.call("POST /v1/map/default/large", json.dumps({"put": dict.fromkeys(names, "v")}))
        connection.call("POST /v1/set/default/emptied", json.dumps({"add": names}))
        connection.call("POST /v1/set/default/emptied", json.dumps({"remove": names}))

    for number in range(10):
        connection.call(f"POST /v1/counter/default/n{number}", '{"add": 1}')
        connection.call(f"PUT /v1/kv/default/rare{number}", "v")
        connection.call("POST /v1/set/default/emptied", json.dumps({"add": [f"z{number}"]}))

    schema = [{"AttributeName": "p", "KeyType": "HASH"}, {"AttributeName": "s", "KeyType": "RANGE"}]
    types = [{"AttributeName": "p", "AttributeType": "S"}, {"AttributeName": "s", "AttributeType": "N"}]
    table = {"TableName": "wide", "KeySchema": schema, "AttributeDefinitions": types, "BillingMode": "PAY_PER_REQUEST"}
    connection.dynamodb("/", "CreateTable", table)

    for numbers in itertools.batched(range(size), TABLE_BATCH, strict=False):
        puts = [{"PutRequest": {"Item": key(number)}} for number in numbers]
        if connection.dynamodb("/", "BatchWriteItem", {"RequestItems": {"wide": puts}})["UnprocessedItems"]:
            raise RuntimeError("the table has not taken all items")


def time_calls(node: Node, name: str, size: int) -> Iterator[Result]:
    """The node must be empty."""

    def position(number: int) -> int:
        return size - 1 - number % (size // 4)

    def request(line: str, body: str, number: int) -> None:
        connection.call(line.replace("{i}", str(position(number))), body.replace("{i}", str(position(number))))

    def table_call(operation: str, parameters: Callable[[int], dict[str, object]], number: int) -> None:
        connection.dynamodb("/", operation, {"TableName": "wide", **parameters(position(number))})

    with HttpConnection(node.http) as connection:
        load(connection, size)
        await_calm(node)
        plain_s = cpu_s_for_one(node, partial(request, PLAIN_READ, ""))

        for line, body in HTTP_CASES:
            yield Result(line, name, cpu_s_for_one(node, partial(request, line, body)), plain_s)
        for call, operation, parameters in TABLE_CASES:
            yield Result(call, name, cpu_s_for_one(node, partial(table_call, operation, parameters)), plain_s)
