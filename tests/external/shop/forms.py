"""Sends the shop's forms to a real cluster, with faults that a browser cannot time. shop.test.js runs this beside a running shop."""

import os
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import cart
import checkout
import orders
import schema
import web
from redis.client import Redis
from redis.exceptions import RedisError
from visit import new_id

ENDPOINT = os.environ["STERNA_ENDPOINT"]

# An election on a busy machine must not add faults to those that a test has chosen.
with patch("cluster.TIMEOUT_S", 30):
    REGIONS = schema.prepare(ENDPOINT)

APP = web.create_app(REGIONS)
NODE = REGIONS["us-east"].nodes[0]


def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.1)


class Forms(unittest.TestCase):
    def setUp(self):
        self.shopper = new_id()
        self.item = f"black:{new_id()}"
        self.stock = checkout.read_stock(NODE)["black"]
        cart.add(NODE, self.shopper, self.item)

    def check_out(self, region="us-east", **fields):
        client = APP.test_client()
        client.set_cookie("shopper", self.shopper)
        form = {"action": "checkout", "items": self.item, "cents": 750, **fields}
        return client.post(f"/{region}/", data=form, follow_redirects=True).text

    def assert_sold(self, count):
        self.assertEqual(checkout.read_stock(NODE)["black"], self.stock - count)
        until(lambda: len(orders.latest(NODE, self.shopper)) == count)

    def test_a_form_sent_to_all_regions_at_once_makes_one_order(self):
        with ThreadPoolExecutor() as pool:
            for page in pool.map(self.check_out, REGIONS):
                self.assertIn("Thank you", page)
        self.assert_sold(1)

    def test_a_retry_after_a_lost_reply_confirms_the_last_item(self):
        self.addCleanup(NODE.stock.hset, "stock", "black", self.stock)
        self.stock = 1
        NODE.stock.hset("stock", "black", 1)
        real_eval = Redis.eval

        def lose_reply(*arguments):
            real_eval(*arguments)
            raise RedisError("the reply was lost")

        with patch.object(Redis, "eval", lose_reply):
            self.assertIn("We do not know yet", self.check_out())

        with patch.object(Redis, "exists", side_effect=RedisError("the region is cut off")):
            during_cut = self.check_out()

        for page in during_cut, self.check_out(cents=1):
            self.assertIn("that order may exist", page)
            self.assertNotIn("ordered nothing", page)

        self.assertIn("Thank you", self.check_out("eu-west"))
        self.assert_sold(1)

    def test_another_process_finishes_a_sale_after_a_crash(self):
        with patch("checkout.finish", side_effect=SystemExit), self.assertRaises(SystemExit):
            self.check_out()

        self.assert_sold(1)
        until(lambda: not cart.items(NODE, self.shopper))

    def test_a_stale_cart_does_not_buy_an_item_again(self):
        self.check_out()
        self.assertIn("already ordered", self.check_out(items=f"{self.item} black:{new_id()}", cents=1500))
        self.assert_sold(1)

    def test_a_restart_does_not_refill_the_stock(self):
        self.check_out()
        schema.prepare(ENDPOINT)
        self.assert_sold(1)

    def test_bad_orders_sell_nothing(self):
        self.assertIn("price has changed", self.check_out(cents=1))
        self.assertIn("no longer on sale", self.check_out(items=f"coffee:{new_id()}"))
        self.assertIn("at most 50", self.check_out(items=" ".join(f"black:{new_id()}" for _ in range(51))))
        self.assertIn("malformed", self.check_out(items=""))
        self.assert_sold(0)

    def test_a_form_of_another_site_is_refused(self):
        response = APP.test_client().post("/us-east/", data={"action": "name", "name": "x"}, headers={"Origin": "null"})
        self.assertEqual(response.status_code, 403)

    def test_a_damaged_token_is_dropped(self):
        client = APP.test_client()
        client.set_cookie("token-eu-west", "damaged")

        self.assertEqual(client.get("/us-east/").status_code, 200)
        self.assertIsNone(client.get_cookie("token-eu-west"))


if __name__ == "__main__":
    unittest.main()
