"""Finds the regions, and creates the keyspaces, the table and the stock unless they exist."""

import json
import time
from http.client import HTTPException
from itertools import cycle
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import catalogue
import orders
from cluster import FAILURES, Node, Region

KEYSPACES: dict[str, dict[str, object]] = {
    "shop": {"merge": "redis"},
    "shop-cache": {"merge": "redis", "partitions": 1, "max_bytes": "16MB", "eviction": "allkeys-lru"},
    "shop-stock": {"merge": "redis", "strong": True},
    "shop-tables": {"merge": "tables"},
}
START_TIMEOUT_S = 120


class SetupError(Exception):
    """The shop cannot start. The message says what to do."""


def prepare(endpoint: str) -> dict[str, Region]:
    status = call(f"{endpoint}/v1/status")
    overview = call(f"{endpoint}/v1/cluster")  # has the real ports, also with `sterna dev --port-offset`

    regions = {}
    for region in overview["regions"]:
        nodes = [Node(region["name"], node["redis"], node["http"]) for node in region["nodes"] if node["redis"]]
        if not nodes:
            raise SetupError(f"{region['name']} has no Redis port. Start `sterna dev` with its default topology.")
        regions[region["name"]] = Region(nodes)

    existing = {keyspace["name"] for keyspace in status["keyspaces"]}
    for name, options in KEYSPACES.items():
        if name not in existing:
            print(f"Creating the keyspace {name}", flush=True)
            call(f"{endpoint}/v1/keyspaces", {"name": name, "regions": list(regions), **options})

    print("Preparing the table and the stock", flush=True)
    create_table_and_stock([region.nodes[0] for region in regions.values()])
    return regions


def create_table_and_stock(nodes: list[Node]) -> None:
    """Tries the regions in turn, because one may be away, and a new keyspace needs a moment to elect its leaders."""
    deadline = time.monotonic() + START_TIMEOUT_S

    for node in cycle(nodes):
        try:
            orders.create_table(node)
            for product_id, product in catalogue.load().items():
                node.stock.hsetnx("stock", product_id, product["stock"])  # a restart must not refill the shelves
            return
        except FAILURES as error:
            if time.monotonic() > deadline:
                raise SetupError(f"the keyspaces are not ready ({error}). See `sterna status`.") from error
            time.sleep(0.2)


def call(url: str, body: dict[str, object] | None = None) -> Any:
    data = json.dumps(body).encode() if body else None
    opener = build_opener(ProxyHandler({}))

    try:
        with opener.open(url, data, START_TIMEOUT_S) as response:
            return json.load(response)
    except HTTPError as error:
        raise SetupError(f"{url} answered {error.code}: {error.read().decode()}") from error
    except (OSError, HTTPException, ValueError) as error:
        raise SetupError(f"Sterna does not answer at {url}. Start `sterna dev`, or give a node's URL with --endpoint.") from error
