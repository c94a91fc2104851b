"""The page and its forms."""

import re
import secrets
from contextlib import suppress

from flask import Flask, Response, abort, flash, make_response, render_template, request

import cart
import catalogue
import checkout
import feed
import orders
import sessions
from cluster import FAILURES, Region
from visit import ID, Visit, new_id

ITEM = rf"[\w-]+:{ID}"
ORDER_ITEMS_MAX = 50  # keeps a sale far below the 2 MiB that one script may write


def create_app(regions: dict[str, Region]) -> Flask:
    app = Flask(__name__)
    app.secret_key = secrets.token_bytes()  # signs only the notice for the next page
    app.config.update(MAX_CONTENT_LENGTH=65536, TRUSTED_HOSTS=["127.0.0.1", "localhost"], SESSION_COOKIE_NAME="notice")
    app.jinja_env.globals.update(new_id=new_id, product_of=cart.product_of)
    for failure in FAILURES:
        app.register_error_handler(failure, lambda _: (render_template("unavailable.html"), 503))

    @app.get("/")
    def entrance() -> Response:
        return redirect_to(next(iter(regions)))

    @app.route("/<storefront>/", methods=["GET", "POST"])
    def shop(storefront: str) -> Response:
        if request.origin not in (None, request.host_url.rstrip("/")):
            abort(403, "Only the shop's own pages may send forms.")

        visit = Visit(regions, storefront)
        response = submit(visit) if request.method == "POST" else show(visit)

        visit.save_cookies(response)
        response.cache_control.no_store = True  # the ids in the forms must be new on each page
        return response

    return app


def show(visit: Visit) -> Response:
    products = catalogue.products(visit.node)
    items = [item for item in cart.items(visit.node, visit.shopper) if cart.product_of(item) in products]
    draft = checkout.draft(visit.shopper, items, products)
    name = sessions.name(visit.node, visit.shopper)
    posts = feed.latest(visit.node, visit.shopper)

    history = None
    with suppress(*FAILURES):
        history = orders.latest(visit.node, visit.shopper)

    page = render_template("shop.html", visit=visit, products=products, draft=draft, name=name, posts=posts, orders=history)
    return make_response(page)


def submit(visit: Visit) -> Response:
    match request.form["action"]:
        case "name":
            sessions.set_name(visit.node, visit.shopper, field("name", ".{1,30}"))
        case "add":
            cart.add(visit.node, visit.shopper, field("item", ITEM))
        case "remove":
            cart.remove(visit.node, visit.shopper, [field("item", ITEM)])
        case "post":
            author = sessions.name(visit.node, visit.shopper)
            feed.publish(visit.node, field("post", ID), author, field("text", ".{1,200}"))
        case "like":
            feed.like(visit.node, field("post", ID), visit.shopper)
        case "checkout":
            flash(check_out(visit))
        case _:
            abort(400, "The shop has no such action.")

    return redirect_to(visit.storefront)


def check_out(visit: Visit) -> str:
    # The form names the items that the shopper saw. The stored cart may have merged with another region's since then.
    items = sorted(set(field("items", f"{ITEM}( {ITEM})*").split()))
    if len(items) > ORDER_ITEMS_MAX:
        return f"An order can have at most {ORDER_ITEMS_MAX} items. Please remove some."

    products = catalogue.products(visit.node)
    if any(cart.product_of(item) not in products for item in items):
        return f"A product is no longer on sale. Please check your cart. {checkout.MAY_EXIST}"

    order = checkout.draft(visit.shopper, items, products)
    if str(order.cents) != request.form["cents"]:
        return f"A price has changed. Please check your cart. {checkout.MAY_EXIST}"

    return checkout.place(visit.node, visit.regions, order)


def field(name: str, pattern: str) -> str:
    value = request.form[name].strip()
    if not re.fullmatch(pattern, value):
        abort(400, f"The field '{name}' is empty, too long or malformed.")
    return value


def redirect_to(storefront: str) -> Response:
    return Response(status=303, headers={"Location": f"/{storefront}/"})
