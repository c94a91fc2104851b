"""Lean clients for Redis and for tables, which read and write numbered keys in the same way."""

from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import Any

from harness.http import HttpConnection
from harness.resp import Connection

KEYSPACE = "data"
TABLE = "items"
INDEX = "by-shop"
SHOPS = 1000


class RedisClient(Connection):
    def write(self, values: dict[int, bytes]) -> None:
        self.call([(b"SET", b"%d" % key, value) for key, value in values.items()])

    def read(self, keys: Sequence[int]) -> list[bytes]:
        return self.call([(b"GET", b"%d" % key) for key in keys])


class TableClient(HttpConnection):
    WRITES_MAX = 25

    def __init__(self, port: int, keyspace: str) -> None:
        super().__init__(port)
        self.path = f"/v1/dynamodb/{keyspace}"

    def create_table(self) -> None:
        index = {
            "IndexName": INDEX,
            "KeySchema": [{"AttributeName": "shop", "KeyType": "HASH"}],
            "Projection": {"ProjectionType": "KEYS_ONLY"},
        }
        self._call(
            "CreateTable",
            TableName=TABLE,
            BillingMode="PAY_PER_REQUEST",
            AttributeDefinitions=[{"AttributeName": name, "AttributeType": "N"} for name in ("id", "shop")],
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            GlobalSecondaryIndexes=[index],
            StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
        )

    def write(self, values: dict[int, bytes]) -> None:
        # The shop follows the value, so that an overwrite also changes the index.
        items = [
            {"id": {"N": str(key)}, "shop": {"N": str(shop_of(value))}, "value": {"B": b64encode(value).decode()}}
            for key, value in values.items()
        ]
        if len(items) == 1:
            self._call("PutItem", TableName=TABLE, Item=items[0])
            return

        for start in range(0, len(items), self.WRITES_MAX):
            puts = [{"PutRequest": {"Item": item}} for item in items[start : start + self.WRITES_MAX]]
            if self._call("BatchWriteItem", RequestItems={TABLE: puts}).get("UnprocessedItems"):
                raise RuntimeError("BatchWriteItem has left items unprocessed")

    def read(self, keys: Sequence[int]) -> list[bytes]:
        wanted = {"Keys": [{"id": {"N": str(key)}} for key in keys], "ConsistentRead": True}
        response = self._call("BatchGetItem", RequestItems={TABLE: wanted})
        if response.get("UnprocessedKeys"):
            raise RuntimeError("BatchGetItem has left keys unprocessed")

        values = {int(item["id"]["N"]): b64decode(item["value"]["B"]) for item in response["Responses"].get(TABLE, [])}
        return [values.get(key, b"") for key in keys]

    def count_index(self) -> int:
        count = 0
        position: dict[str, object] = {}
        while True:
            page = self._call("Scan", TableName=TABLE, IndexName=INDEX, Select="COUNT", **position)
            count += int(page["Count"])
            if "LastEvaluatedKey" not in page:
                return count
            position = {"ExclusiveStartKey": page["LastEvaluatedKey"]}

    def _call(self, operation: str, **parameters: object) -> Any:
        return self.dynamodb(self.path, operation, parameters)


def shop_of(value: bytes) -> int:
    return int.from_bytes(value[-4:]) % SHOPS


Client = RedisClient | TableClient
