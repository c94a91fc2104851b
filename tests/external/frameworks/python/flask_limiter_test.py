# /// script
# dependencies = ["flask-limiter[redis]==4.1.*"]
# ///
"""Flask-Limiter: each of its three strategies lets three requests pass and refuses the fourth."""

from flask import Flask
from flask_limiter import Limiter
from flask_limiter.util import get_remote_address
from harness import ENDPOINT, QUEUE

for strategy in ["fixed-window", "moving-window", "sliding-window-counter"]:
    app = Flask(__name__)
    limiter = Limiter(
        get_remote_address,
        app=app,
        storage_uri=ENDPOINT,
        strategy=strategy,
        key_prefix=f"{QUEUE}-{strategy}",
        headers_enabled=True,
    )

    @app.get("/")
    @limiter.limit("3 per day")
    def index():
        return "ok"

    client = app.test_client()
    answers = [client.get("/") for _ in range(4)]
    assert [answer.status_code for answer in answers] == [200, 200, 200, 429], strategy
    assert [answer.headers["X-RateLimit-Remaining"] for answer in answers] == ["2", "1", "0", "0"], strategy
