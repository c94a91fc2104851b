"""Sends requests, and brings the answers into a form that can be compared."""

import json
import socket
import time
from abc import ABC, abstractmethod
from typing import Any

from generator import SETS, Json

MAX_PAGES = 50  # a table has at most 10 items


class Server(ABC):
    @abstractmethod
    def call(self, operation: str, body: Json) -> Json:
        """The reply, with sorted sets."""

    def answer(self, request: Json) -> Json:
        """The parts of the reply that DynamoDB defines. After a write, `stored` has its items as the server now returns them."""
        operation, body = request["operation"], request["body"]
        reply = self.read_pages(request) if operation in ("Query", "Scan") else self.call(operation, body)
        answer = {name: part for name, part in reply.items() if not name.startswith(("Consumed", "ItemCollection"))}
        if "__type" in reply:
            answer = {"error": reply["__type"].split("#")[-1], "message": reply.get("message") or reply.get("Message") or ""}
            answer["Item"] = reply.get("Item")
            if reasons := reply.get("CancellationReasons"):
                answer |= {"reasons": [reason.get("Code") for reason in reasons], "Item": [reason.get("Item") for reason in reasons]}
        elif operation == "BatchGetItem":
            answer["Responses"] = {table: unordered(items) for table, items in reply["Responses"].items()}
        return answer | {
            "stored": [self.call("GetItem", {"TableName": table, "Key": key}).get("Item") for table, key in request["written"]]
        }

    def read_pages(self, request: Json) -> Json:
        """Joins all pages of all segments. A scan has no order, nor have the items of an index whose keys are equal."""
        operation, body = request["operation"], request["body"]
        pages: list[Json] = []
        for segment in range(body.get("TotalSegments", 1)):
            position: Json = {"Segment": segment} if "TotalSegments" in body else {}
            while True:
                pages.append(page := self.call(operation, body | position))
                if "__type" in page or len(pages) > MAX_PAGES:
                    return {"__type": "EndlessPages"} | page
                if "LastEvaluatedKey" not in page:
                    break
                position["ExclusiveStartKey"] = page["LastEvaluatedKey"]
        is_ordered = operation == "Query" and "IndexName" not in body
        joined: Json = {name: sum(page[name] for page in pages) for name in ("Count", "ScannedCount")}
        if "TotalSegments" not in body:
            cursors = [page.get("LastEvaluatedKey", {}) for page in pages]
            joined["pages"] = [[page["ScannedCount"], key if is_ordered else sorted(key)] for page, key in zip(pages, cursors)]
        if "Items" in pages[0]:
            items = [item for page in pages for item in page["Items"]]
            joined["Items"] = items if is_ordered else unordered(items)
            if operation == "Query" and not is_ordered:
                joined["order"] = [item.get(request["schema"][-1]) for item in items]
        return joined

    def align(self, keys: list[tuple[str, Json]], stored: list[Json | None], wanted: list[Json | None]) -> None:
        """Overwrites the items that differ."""
        for (table, key), present, item in zip(keys, stored, wanted):
            if present != item:
                self.store(table, key, item)

    def store(self, table: str, key: Json, item: Json | None) -> None:
        operation, body = ("PutItem", {"Item": item}) if item else ("DeleteItem", {"Key": key})
        self.require(operation, {"TableName": table, **body})

    def require(self, operation: str, body: Json) -> Json:
        reply = self.call(operation, body)
        assert "__type" not in reply, f"{operation} {body}: {reply}"
        return reply

    def create(self, definition: Json) -> None:
        self.require("CreateTable", definition)
        while self.require("DescribeTable", {"TableName": definition["TableName"]})["Table"]["TableStatus"] != "ACTIVE":
            time.sleep(0.005)


class Connection(Server):
    """HTTP to a port of this machine. An SDK would need several times as much CPU as the server."""

    def __init__(self, port: int, keyspace: str) -> None:
        with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
            self.stream = connection.makefile("rwb")
        self.head = (
            f"POST /v1/dynamodb/{keyspace} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nContent-Type: application/x-amz-json-1.0\r\n"
            "X-Amz-Date: 20260101T000000Z\r\nAuthorization: AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/dynamodb/aws4_request, "
            "SignedHeaders=host, Signature=0\r\n"
        )

    def call(self, operation: str, body: Json) -> Json:
        text = json.dumps(body)
        self.stream.write(f"{self.head}X-Amz-Target: DynamoDB_20120810.{operation}\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode())
        self.stream.flush()
        length = None
        while line := self.stream.readline().strip().lower():
            if line.startswith(b"content-length:"):
                length = int(line.split(b":")[1])
        if length is None:
            raise ConnectionError(f"no reply to {operation} {text}")
        return parse(self.stream.read(length))


def parse(text: str | bytes) -> Json:
    reply: Json = json.loads(text, object_hook=sort_set)
    return reply


def sort_set(value: Json) -> Json:
    for kind in SETS:
        if kind in value:
            value[kind] = sorted(value[kind], key=str)
    return value


def unordered(items: list[Any]) -> list[Any]:
    return sorted(items, key=lambda item: json.dumps(item, sort_keys=True))
