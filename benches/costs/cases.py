"""The requests whose costs are counted. Each is sent in one piece, and only when the last is answered."""

import random
from collections.abc import Callable

from costs.region import WAIT_MAX_S
from harness.cluster import Node
from harness.http import HttpConnection
from harness.resp import Connection

PIPELINE = 16
# A cluster without tokens takes the name of a keyspace as the access key, and checks no signature.
AUTHORIZATION = "AWS4-HMAC-SHA256 Credential=tables/20260101/a/dynamodb/aws4_request, SignedHeaders=host, Signature=0"
VALUES = random.Random(1)


class Client:
    def __init__(self, node: Node) -> None:
        self.http_connection = HttpConnection(node.http, WAIT_MAX_S)
        self.redis_connection = Connection(node.port, timeout_s=WAIT_MAX_S)

    def http(self, request: str, body: str = "") -> None:
        self.http_connection.call(request, body)

    def table(self, operation: str, **arguments: object) -> None:
        self.http_connection.dynamodb("/", operation, {"TableName": "items", **arguments}, f"Authorization: {AUTHORIZATION}")

    def redis(self, *commands: str) -> None:
        replies = self.redis_connection.call([command.encode().split() for command in commands])
        for command, reply in zip(commands, replies, strict=True):
            if not reply:
                raise RuntimeError(f"{command} has found nothing")

    def create_table(self) -> None:
        self.table(
            "CreateTable",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )


def value() -> str:
    return VALUES.randbytes(50).hex()


def store_old_keys(client: Client, key: str) -> None:
    """Writes what the cases with an old key find. On a single node, that is in the database, and in no buffer or cache."""
    client.http(f"PUT /v1/kv/default/old{key}", value())
    client.redis(f"SET old{key} {value()}", f"HSET oldhash{key} f {value()}")


# Each case runs with the same keys, so it finds what the earlier ones have written.
CASES: dict[str, Callable[[Client, str], None]] = {
    "HTTP PUT": lambda client, key: client.http(f"PUT /v1/kv/default/{key}", value()),
    "HTTP GET": lambda client, key: client.http(f"GET /v1/kv/default/{key}"),
    "HTTP GET of an old key": lambda client, key: client.http(f"GET /v1/kv/default/old{key}"),
    "SET of a new key": lambda client, key: client.redis(f"SET {key} {value()}"),
    "SET": lambda client, key: client.redis(f"SET {key} {value()}"),
    "GET": lambda client, key: client.redis(f"GET {key}"),
    "GET of an old key": lambda client, key: client.redis(f"GET old{key}"),
    "APPEND": lambda client, key: client.redis(f"APPEND {key} x"),
    "DEL": lambda client, key: client.redis(f"DEL {key}"),
    "SET with EX": lambda client, key: client.redis(f"SET expiring{key} {value()} EX 3600"),
    "INCR": lambda client, _: client.redis("INCR counter"),
    "HSET in a small hash": lambda client, key: client.redis(f"HSET hash{key} f {value()}"),
    "HSET in a large hash": lambda client, key: client.redis(f"HSET hash {key} {value()}"),
    "HGET of an old key": lambda client, key: client.redis(f"HGET oldhash{key} f"),
    "SADD": lambda client, key: client.redis(f"SADD set {key}"),
    "ZADD": lambda client, key: client.redis(f"ZADD board 1 {key}"),
    "RPUSH": lambda client, _: client.redis(f"RPUSH list {value()}"),
    "16 SETs of new keys": lambda client, key: client.redis(*(f"SET {key}:{index} {value()}" for index in range(PIPELINE))),
    "16 GETs": lambda client, key: client.redis(*(f"GET {key}:{index}" for index in range(PIPELINE))),
    "PutItem": lambda client, key: client.table("PutItem", Item={"id": {"S": key}, "value": {"S": value()}}),
    "GetItem": lambda client, key: client.table("GetItem", Key={"id": {"S": key}}, ConsistentRead=True),
}
