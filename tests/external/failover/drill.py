#!/usr/bin/env python3
"""A failover drill: clients of Redis, HTTP and DynamoDB work while their region loses its majority, dies, and returns.

It starts six nodes on this machine, and prints how long each client was out. It fails if a client misses a write that it was promised
to see, moves because of an election, or moves too late. It needs the packages of .ci/requirements.txt.
"""

import argparse
import logging
import os
import shutil
import signal
import sys
import tempfile
import time
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from application import Application, Figures
from clients import FAILURES, Client, DynamoDbClient, HttpClient, NotYetError, RedisClient, RedisSessionClient
from cluster import REGIONS, Cluster, DrillError, until

MOVE_S_MAX = 10
HEALTH_CHECK_ROUND_S = 6  # of redis-py: five seconds, and three probes
PROTOCOLS: dict[type[Client], str] = {RedisClient: "redis", RedisSessionClient: "redis", HttpClient: "http", DynamoDbClient: "http"}
ROW = "{:<24}{:<16}{:>8}{:>8}{:>18}{:>15}"


class Drill:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

        # The clients use the node that lives longest, so that only its answers can make them move.
        self.leader = cluster.redis_leader("us")
        self.follower, survivor = (node for node in REGIONS["us"] if node != self.leader)
        self.entries = {"us": survivor, "eu": "eu-1"}

        DynamoDbClient({"us": cluster.url(survivor, "http")}).create_table()
        self.applications = [Application(self.connect(kind, list(REGIONS))) for kind in PROTOCOLS]

    def connect(self, kind: type[Client], regions: list[str]) -> Client:
        return kind({region: self.cluster.url(self.entries[region], PROTOCOLS[kind]) for region in regions})

    def run(self) -> None:
        for application in self.applications:
            application.start()
        idle_sessions = self.begin_idle_sessions()
        self.until_all_work_in("us")
        print(ROW.format("event", "client", "out for", "errors", "dropped sessions", "missed writes"))

        with self.phase("us elects a leader", ends_in="us"):
            self.cluster.kill([self.leader])
            time.sleep(HEALTH_CHECK_ROUND_S)
        self.check_nobody_moved()

        with self.phase("us loses its majority", ends_in="eu"):
            self.cluster.kill([self.follower])
        self.check_moved_in_time()
        self.check_idle_sessions(idle_sessions)

        with self.phase("the majority returns", ends_in="us"):
            self.cluster.start([self.leader, self.follower])

        with self.phase("us dies", ends_in="eu"):
            self.cluster.kill(REGIONS["us"])
        self.check_moved_in_time()
        self.check_idle_sessions(idle_sessions)

        with self.phase("us returns", ends_in="us"):
            self.cluster.start(REGIONS["us"])

        for application in self.applications:
            application.stop()
        for application in self.applications:
            for region in REGIONS:
                self.until_complete(application, region)

        count = sum(len(application.writes) for application in self.applications)
        print(f"Each session has read its writes. Both regions have all {count} acknowledged writes.")

    @contextmanager
    def phase(self, event: str, ends_in: str) -> Iterator[None]:
        for application in self.applications:
            application.figures = Figures()

        yield
        self.until_all_work_in(ends_in)

        for application in self.applications:
            figures = application.figures
            counts = (figures.errors, figures.dropped_sessions, figures.missed_writes)
            print(ROW.format(event, application.name, f"{figures.out_s:.1f} s", *counts), flush=True)

    def until_all_work_in(self, region: str) -> None:
        now = time.monotonic()
        until(f"all clients work in {region}", lambda: all(it.works_in(region, since=now) for it in self.applications))

    def check_nobody_moved(self) -> None:
        for application in self.applications:
            if application.figures.regions != {"us"}:
                raise DrillError(f"an election has moved the client `{application.name}`")

    def check_moved_in_time(self) -> None:
        # A session may add the time for which it waits for its last write.
        for application in self.applications:
            if not application.client.has_session and application.figures.out_s > MOVE_S_MAX:
                raise DrillError(f"the client `{application.name}` was out for more than {MOVE_S_MAX} s")

    def begin_idle_sessions(self) -> dict[type[Client], str | None]:
        """The tokens of users who have written in us, and come back only after its loss."""
        clients = [self.connect(kind, ["us"]) for kind in PROTOCOLS if kind.has_session]
        for client in clients:
            client.write("idle")

        return {type(client): client.token for client in clients}

    def check_idle_sessions(self, tokens: dict[type[Client], str | None]) -> None:
        for kind, token in tokens.items():
            client = self.connect(kind, ["eu"])
            client.token = token
            try:
                if not client.has("idle"):
                    raise DrillError(f"read-your-writes is broken for an idle client `{client.name}`")
            except NotYetError as error:
                raise DrillError(f"eu refuses an idle client `{client.name}`, although it has its write") from error

    def until_complete(self, application: Application, region: str) -> None:
        client = self.connect(type(application.client), [region])
        missing = [write.key for write in application.writes]

        def has_all() -> bool:
            try:
                while missing and client.has(missing[-1]):
                    missing.pop()
            except FAILURES:
                return False
            return not missing

        until(f"{region} has all writes of the client `{client.name}`", has_all)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("sterna", help="the program, such as target/release/sterna")
    binary = shutil.which(parser.parse_args().sterna)
    if binary is None:
        parser.error("there is no such program: build it with `cargo build --release`")

    # The user's proxies and settings for AWS must not lead the clients elsewhere.
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    os.environ.update(no_proxy="*", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull, AWS_EC2_METADATA_DISABLED="true")

    logging.disable()  # redis-py logs each failed health check
    warnings.simplefilter("ignore", UserWarning)  # and calls its client experimental
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))  # so that `finally` runs

    folder = Path(tempfile.mkdtemp(prefix="sterna-drill-"))
    cluster = Cluster(Path(binary).resolve(), folder)
    try:
        cluster.create()
        Drill(cluster).run()
    except DrillError as error:
        sys.exit(f"failed: {error}. The logs of the nodes are in {folder}")
    finally:
        cluster.kill(list(cluster.running))

    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
