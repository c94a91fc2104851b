# /// script
# dependencies = ["awswrangler==3.19.*"]
# ///
"""The AWS SDK for pandas: writes a data frame in one region, and reads it with PartiQL in the other."""

import os
import uuid
from typing import Any
from unittest import TestCase

import awswrangler as wr
import boto3
import pandas as pd
from botocore.exceptions import ClientError
from harness import ENDPOINT, OTHER_ENDPOINT, wait_until

TABLE = f"readings-{uuid.uuid4().hex[:8]}"
ROWS = 600
# Together the rows have more than two pages.
NOTE = "x" * 4000
raises = TestCase().assertRaises


def use(url: str) -> Any:
    """Directs the library to one region, and returns a client for the same."""
    os.environ["AWS_ENDPOINT_URL"] = wr.config.dynamodb_endpoint_url = url
    return boto3.client("dynamodb", endpoint_url=url)


def read(statement: str, *parameters: Any) -> pd.DataFrame:
    return wr.dynamodb.read_partiql_query(statement.replace("TABLE", f'"{TABLE}"'), parameters=list(parameters) or None)


def execute(statement: str, *parameters: Any) -> None:
    wr.dynamodb.execute_statement(statement.replace("TABLE", f'"{TABLE}"'), parameters=list(parameters) or None)


client = use(ENDPOINT)
client.create_table(
    TableName=TABLE,
    BillingMode="PAY_PER_REQUEST",
    KeySchema=[{"AttributeName": "station", "KeyType": "HASH"}, {"AttributeName": "minute", "KeyType": "RANGE"}],
    AttributeDefinitions=[
        {"AttributeName": "station", "AttributeType": "S"},
        {"AttributeName": "minute", "AttributeType": "N"},
        {"AttributeName": "sky", "AttributeType": "S"},
    ],
    GlobalSecondaryIndexes=[
        {"IndexName": "by-sky", "KeySchema": [{"AttributeName": "sky", "KeyType": "HASH"}], "Projection": {"ProjectionType": "KEYS_ONLY"}}
    ],
)
written = pd.DataFrame(
    {"station": f"s{n % 3}", "minute": n, "wind": n % 50, "sky": "rain" if n % 100 == 0 else "clear", "note": NOTE} for n in range(ROWS)
)
wr.dynamodb.put_df(written, TABLE, use_threads=False)

# The whole table, in several pages.
other = use(OTHER_ENDPOINT)
wait_until(lambda: len(read("SELECT station FROM TABLE")) == ROWS)
found = read("SELECT * FROM TABLE").astype({"minute": int, "wind": int}).sort_values("minute", ignore_index=True)
pd.testing.assert_frame_equal(found[written.columns], written)
assert len(list(wr.dynamodb.read_partiql_query(f'SELECT * FROM "{TABLE}"', chunked=True))) > 2

# Keys, parameters, an order, a filter and an index.
latest = read("SELECT minute FROM TABLE WHERE station IN [?, ?] AND minute >= ? ORDER BY station, minute DESC", "s1", "s0", 594)
assert list(latest["minute"]) == [597, 594, 598, 595]
assert len(read("SELECT wind FROM TABLE WHERE wind BETWEEN 48 AND 49")) == 24
assert sorted(read("SELECT * FROM TABLE.\"by-sky\" WHERE sky = 'rain'")["minute"]) == list(range(0, ROWS, 100))

# Writes.
execute("INSERT INTO TABLE VALUE {'station': ?, 'minute': ?, 'wind': 1}", "new", 0)
with raises(ClientError) as caught:
    execute("INSERT INTO TABLE VALUE {'station': 'new', 'minute': 0}")
assert caught.exception.response["Error"]["Code"] == "DuplicateItemException"
execute("UPDATE TABLE SET wind = wind + ? WHERE station = 'new' AND minute = 0", 2)
execute("DELETE FROM TABLE WHERE station = 's0' AND minute = 0")

use(ENDPOINT)
changed = "SELECT wind FROM TABLE WHERE station IN ['new', 's0'] AND minute = 0"
wait_until(lambda: read(changed).to_dict("records") == [{"wind": 3}])

client.delete_table(TableName=TABLE)
wait_until(lambda: TABLE not in other.list_tables()["TableNames"])
print("a data frame in pages, parameters, an order, an index, writes with PartiQL")
