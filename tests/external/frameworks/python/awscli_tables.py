# /// script
# dependencies = ["awscli==1.46.*"]
# ///
"""The AWS command line: a table of songs."""

import json
import shlex
import subprocess
import sys
import uuid
from typing import Any

from harness import ENDPOINT, OTHER_ENDPOINT, wait_until

NAME = f"music-{uuid.uuid4().hex[:8]}"
TABLE = f"--table-name {NAME}"
KEY = {"Artist": {"S": "Acme Band"}, "Title": {"S": "Happy Day"}}


def aws(url: str, line: str, **documents: object) -> Any:
    """Runs a command, with further options in JSON. Returns its output, or raises its error."""
    options = [f"--{name.replace('_', '-')}={json.dumps(value)}" for name, value in documents.items()]
    command = [sys.executable, "-m", "awscli", "--endpoint-url", url, "dynamodb", *shlex.split(line), *options]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise RuntimeError(result.stderr.strip())
    return json.loads(result.stdout or "null")


arn = aws(
    ENDPOINT,
    f"""create-table {TABLE} --billing-mode PAY_PER_REQUEST --table-class STANDARD --query TableDescription.TableArn
    --attribute-definitions AttributeName=Artist,AttributeType=S AttributeName=Title,AttributeType=S AttributeName=Album,AttributeType=S
    --key-schema AttributeName=Artist,KeyType=HASH AttributeName=Title,KeyType=RANGE
    --global-secondary-indexes IndexName=albums,KeySchema=[{{AttributeName=Album,KeyType=HASH}}],Projection={{ProjectionType=ALL}}""",
)
aws(OTHER_ENDPOINT, f"wait table-exists {TABLE}")
assert NAME in aws(OTHER_ENDPOINT, "list-tables --page-size 1 --query TableNames")
aws(OTHER_ENDPOINT, f"tag-resource --resource-arn {arn} --tags Key=Owner,Value=blue")
assert aws(ENDPOINT, f"list-tags-of-resource --resource-arn {arn} --query Tags") == [{"Key": "Owner", "Value": "blue"}]

titles = [f"Song {n}" for n in range(10)]
songs = [{**KEY, "Title": {"S": title}, "Album": {"S": "Life"}} for title in titles]
aws(ENDPOINT, "batch-write-item", request_items={NAME: [{"PutRequest": {"Item": song}} for song in songs]})
aws(ENDPOINT, f"put-item {TABLE}", item=KEY)
wait_until(lambda: aws(OTHER_ENDPOINT, f"scan {TABLE} --select COUNT --page-size 4 --query Count") == 11)

query = f"query {TABLE} --page-size 3 --query Items[].Title.S --key-condition-expression"
values = {":a": KEY["Artist"], ":t": {"S": "Song"}}
assert aws(OTHER_ENDPOINT, f"{query} 'Artist = :a AND begins_with(Title, :t)'", expression_attribute_values=values) == titles
album = {":a": {"S": "Life"}}
aws(OTHER_ENDPOINT, f"update-item {TABLE} --update-expression 'SET Album = :a'", key=KEY, expression_attribute_values=album)
wait_until(lambda: len(aws(ENDPOINT, f"{query} 'Album = :a' --index-name albums", expression_attribute_values=album)) == 11)

try:
    aws(ENDPOINT, f"delete-item {TABLE} --condition-expression attribute_not_exists(Album)", key=KEY)
    raise AssertionError("the condition did not fail")
except RuntimeError as error:
    assert "ConditionalCheckFailedException" in str(error), error
aws(ENDPOINT, "transact-write-items", transact_items=[{"Delete": {"TableName": NAME, "Key": KEY}}])
assert aws(ENDPOINT, f"get-item {TABLE} --consistent-read", key=KEY) is None

aws(ENDPOINT, f"delete-table {TABLE}")
aws(OTHER_ENDPOINT, f"wait table-not-exists {TABLE}")
print("waiters, tags, batches, pages, an index, conditions, a transaction")
