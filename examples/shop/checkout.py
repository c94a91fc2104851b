"""Sells items with one script in the strong keyspace, and then copies the order to the table."""

import json
import logging
import secrets
import time
from collections import Counter
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path

import cart
import orders
from catalogue import Product
from cluster import FAILURES, Node, Region, first_healthy
from orders import Order

SELL = Path(__file__).with_name("sell.lua").read_text()
WORKER_PAUSE_S = 2

# Only the script knows what is sold. An earlier attempt may have run in another region, and even its cookie may be lost.
MAY_EXIST = "If you have tried to check out before, that order may exist. No item is sold twice."


def draft(shopper: str, items: list[str], products: dict[str, Product]) -> Order:
    order_id = f"{datetime.now(UTC):%Y%m%d-%H%M%S}-{secrets.token_hex(4)}"
    counts = Counter(cart.product_of(item) for item in items)
    summary = ", ".join(f"{count} × {products[product]['name']}" for product, count in counts.items())
    cents = sum(count * products[product]["cents"] for product, count in counts.items())
    return Order(shopper, order_id, items, summary, cents)


def place(node: Node, regions: dict[str, Region], order: Order) -> str:
    """Returns what to tell the shopper."""
    # A failed write may still become an order. So a read finds out first whether this region is cut off.
    try:
        node.stock.exists("stock")
    except FAILURES:
        return f"This region cannot reach the stock. Please try again later. {MAY_EXIST}"

    keys = ["stock", f"sold:{order.shopper}", *(f"outbox:{name}" for name in regions)]
    try:
        outcome, detail = node.stock.eval(SELL, len(keys), *keys, json.dumps(asdict(order)))
    except FAILURES:
        return "We do not know yet whether your order went through. You can safely check out again: no item is sold twice."

    if outcome == "short":
        return f"We do not have enough {detail} tea left, so this attempt ordered nothing."

    # The sale is final. If the rest fails, or this process dies here, the workers finish it.
    placed = Order(**json.loads(detail))
    with suppress(*FAILURES):
        finish(node, placed)
        regions[node.region].recent_stock = read_stock(node)

    if placed.items != order.items:
        return f"You have already ordered {placed.summary}. This attempt ordered nothing more: please check your cart."
    return f"Thank you! You have ordered {placed.summary}."


def work_forever(region: Region) -> None:
    """Finishes the orders in the region's outbox, and keeps its copy of the stock fresh."""
    waiting: set[str] = set()

    while True:
        try:
            node = first_healthy([region])
            waiting = drain_outbox(node, waiting)
            region.recent_stock = read_stock(node)
        except FAILURES as error:
            if region.recent_stock:  # once for each outage
                logging.getLogger(__name__).warning("the worker in %s will keep trying: %s", region.nodes[0].region, error)
            region.recent_stock = {}

        time.sleep(WORKER_PAUSE_S)


def drain_outbox(node: Node, waiting: set[str]) -> set[str]:
    """Finishes the orders that have waited since the last round, and returns the new ones."""
    # Each region has its own outbox, so an order reaches the table even if the region that sold it is lost for good.
    outbox = f"outbox:{node.region}"
    entries = {str(entry) for entry in node.stock.smembers(outbox)}

    # After one round, replication has usually brought the order here, so regions rarely write it at the same time.
    for entry in entries & waiting:
        finish(node, Order(**json.loads(entry)))
        node.stock.srem(outbox, entry)

    return entries - waiting


def finish(node: Node, order: Order) -> None:
    """Both steps are safe to repeat."""
    orders.save(node, order)
    cart.remove(node, order.shopper, order.items)


def read_stock(node: Node) -> dict[str, int]:
    return {str(product): int(count) for product, count in node.stock.hgetall("stock").items()}
