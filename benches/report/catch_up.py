"""How soon a region gets the data that it lacks, over a link of 100 Mbit/s."""

import functools
import time
from collections.abc import Iterator

from harness.waiting import wait
from report.programs import LIMIT_S, Setup
from report.results import Row
from wan.clients import Connection, Writer, outlast_log
from wan.cluster import WanCluster

MBIT = 100
DATA_BYTES = 100e6
VALUE_BYTES = 1024
SAMPLE_STEP = 100  # reading every value would take seconds, and count against the region


def catch_up(setup: Setup) -> Iterator[Row]:
    """a region gets 100 MB after a cut, after a cut that outlasts the change log, and when it is new"""
    yield after_cut(setup, "after a cut", has_short_log=False)
    yield after_cut(setup, "after a cut that outlasts the change log", has_short_log=True)
    yield new_region(setup)


def after_cut(setup: Setup, name: str, has_short_log: bool) -> Row:
    with WanCluster(setup.binary, nodes_per_region=1, has_short_log=has_short_log) as cluster:
        cluster.relay.shape(mbit=MBIT)
        cluster.cut()

        writer = Writer(cluster)
        writer.fill(DATA_BYTES * setup.scale, VALUE_BYTES)
        if has_short_log:
            outlast_log(cluster)

        sent_before = cluster.relay.sent_bytes()
        began = time.monotonic()
        cluster.heal()

        reader = Connection(cluster, "b", "data")
        for write in writer.writes[::-SAMPLE_STEP]:
            wait("the region shows a write", functools.partial(reader.shows_all, [write]), LIMIT_S)
        result = row(name, writer, time.monotonic() - began, cluster.relay.sent_bytes() - sent_before)

        cluster.run("verify")
        return result


def new_region(setup: Setup) -> Row:
    # As in an old cluster, the change log does not reach back to the first write.
    with WanCluster(setup.binary, nodes_per_region=1, absent="b", has_short_log=True) as cluster:
        cluster.relay.shape(mbit=MBIT)
        writer = Writer(cluster)
        writer.fill(DATA_BYTES * setup.scale, VALUE_BYTES)
        outlast_log(cluster)

        began = time.monotonic()
        cluster.join()
        cluster.await_ready(cluster.region("b"))
        result = row("a new region", writer, time.monotonic() - began, cluster.relay.sent_bytes())

        cluster.run("verify")
        return result


def row(name: str, writer: Writer, seconds: float, sent_bytes: int) -> Row:
    data_bytes = writer.written_bytes()
    figures = {"seconds": seconds, "Mbit/s of values": 8e-6 * data_bytes / seconds, "bytes sent for one": sent_bytes / data_bytes}
    return Row("catch-up", name, figures)
