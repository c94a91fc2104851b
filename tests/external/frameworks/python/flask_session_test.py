# /// script
# dependencies = ["flask-session[redis]==0.8.*"]
# ///
"""Flask-Session: log in at one endpoint, be known at the other, log out."""

from flask import Flask, session
from flask_session import Session
from harness import ENDPOINT, OTHER_ENDPOINT, within_a_second
from redis import Redis


def application(endpoint):
    app = Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=Redis.from_url(endpoint))
    Session(app)

    @app.post("/login/<name>")
    def login(name):
        session["name"] = name
        return "welcome"

    @app.get("/")
    def name():
        return session.get("name", "nobody")

    @app.post("/logout")
    def logout():
        session.clear()
        return "bye"

    return app.test_client()


here, there = application(ENDPOINT), application(OTHER_ENDPOINT)
here.post("/login/ada")
there.set_cookie("session", here.get_cookie("session").value)
assert here.get("/").text == "ada"
within_a_second(lambda: there.get("/").text, "ada")
here.post("/logout")
assert here.get("/").text == "nobody"
