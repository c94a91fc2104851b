"""The rows of the benchmark. Unless a row says otherwise, region a writes, and region b has to catch up."""

import functools
import itertools
import json
import math
import random
import statistics
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from harness.report import Figure
from harness.waiting import seconds_until, wait
from wan.clients import POLL_S, Connection, Watcher, Writer, outlast_log, quiet_bytes
from wan.cluster import RTT_MS, WanCluster
from wan.relay import ENDS


@dataclass
class Options:
    binary: Path
    old: Path
    nodes: int
    scale: float
    limit_s: float
    gigabytes: float


Figures = Iterator[Figure]


def collapse(options: Options) -> Figures:
    """5 Mbit/s; 16 partitions write twice that for 30 s, then half of it"""
    with WanCluster(options.binary, options.nodes, partitions=16) as cluster:
        cluster.relay.shape(mbit=5)
        writer = Writer(cluster)
        watcher = Watcher(writer)
        before = cluster.relay.sent_bytes()
        burst_s = 30 * options.scale
        with writer.steady(mbit=10):
            time.sleep(burst_s)
        memory = peak_memory_mb(cluster, "a")

        with writer.steady(mbit=2.5):
            yield Figure("level at second", burst_s + seconds_until(watcher.is_level, options.limit_s), at_most=110)
        sent = cluster.relay.sent_bytes() - before
        yield Figure("longest lag, s", watcher.peak_lag_s())
        yield Figure("bytes sent for one", sent / max(1, writer.written_bytes() - writer.missing_bytes("b")), at_most=1.3)
        yield Figure("sender's memory in the burst, MB", memory)
        yield Figure("sender's memory after it, MB", peak_memory_mb(cluster, "a"), at_most=2 * memory)


def large_value(options: Options) -> Figures:
    """5 Mbit/s; one SET of 4 MB"""
    with WanCluster(options.binary, options.nodes) as cluster:
        cluster.relay.shape(mbit=5)
        writer = Writer(cluster)
        watcher = Watcher(writer)
        before = cluster.relay.sent_bytes()
        writer.write([0], int(4e6 * options.scale))

        yield Figure("visible after, s", seconds_until(watcher.has_all, options.limit_s))
        yield Figure("bytes sent for one", (quiet_bytes(cluster, options.limit_s) - before) / writer.written_bytes(), at_most=1.3)


def stuck_repair(options: Options) -> Figures:
    """5 Mbit/s; the log is gone, and a region lacks one value of 8 MB"""
    with WanCluster(options.binary, options.nodes, has_short_log=True) as cluster:
        cluster.relay.shape(mbit=5)
        writer = Writer(cluster)
        watcher = Watcher(writer)
        cluster.cut()
        writer.write([0], int(8e6 * options.scale))
        outlast_log(cluster)

        before = cluster.relay.sent_bytes()
        cluster.heal()
        yield Figure("repaired after, s", seconds_until(watcher.has_all, options.limit_s), at_most=20)
        yield Figure("sent, MB", (cluster.relay.sent_bytes() - before) / 1e6)


def slow_region(options: Options) -> Figures:
    """8 Mbit/s of writes for a minute; the links to one of three regions have 6"""
    with WanCluster(options.binary, options.nodes, regions="abc") as cluster:
        cluster.relay.shape(mbit=100)
        writer = Writer(cluster)
        healthy_region = Watcher(writer)
        slow = Watcher(writer, "c")
        with writer.steady(mbit=8):
            usual = usual_lag_s(healthy_region)
            cluster.relay.shape("c", mbit=6)
            time.sleep(60 * options.scale)

        yield Figure("longest lag before, s", usual)
        yield Figure("longest lag of the healthy region, s", healthy_region.peak_lag_s(), at_most=usual + 0.25)
        yield Figure("longest lag of the slow region, s", slow.peak_lag_s())


def noisy_keyspace(options: Options) -> Figures:
    """20 Mbit/s; one keyspace imports 30 MB"""
    with WanCluster(options.binary, options.nodes, partitions=16, keyspaces=("data", "other")) as cluster:
        cluster.relay.shape(mbit=20)
        importer = Writer(cluster)
        imported = Watcher(importer)
        neighbour = Writer(cluster, keyspace="other")
        watcher = Watcher(neighbour)
        with neighbour.steady(mbit=0.016, size=100):
            usual = usual_lag_s(watcher)
            importer.fill(30e6 * options.scale)
            yield Figure("import visible after, s", seconds_until(imported.has_all, options.limit_s))
        seconds_until(watcher.has_all, options.limit_s)

        yield Figure("longest lag before, s", usual)
        yield Figure("longest lag of the other keyspace, s", watcher.peak_lag_s(), at_most=usual + 0.5)


def same_record(options: Options) -> Figures:
    """100 Mbit/s; a value of 300 KB changes 300 times in a cut"""
    with WanCluster(options.binary, options.nodes) as cluster:
        cluster.relay.shape(mbit=100)
        writer = Writer(cluster)
        watcher = Watcher(writer)
        cluster.cut()
        for _ in range(math.ceil(300 * options.scale)):
            writer.write([0], 300_000)

        before = cluster.relay.sent_bytes()
        cluster.heal()
        yield Figure("visible after, s", seconds_until(watcher.has_all, options.limit_s))
        yield Figure("sent, MB", (quiet_bytes(cluster, options.limit_s) - before) / 1e6, at_most=1)


def rewritten(options: Options) -> Figures:
    """1,000 Mbit/s; 60,000 values of 500 bytes are each written four times in a cut; then a million"""
    for count in (60_000, 1_000_000):
        with WanCluster(options.binary, options.nodes) as cluster:
            cluster.relay.shape(rtt_ms=20, mbit=1000)
            writer = Writer(cluster)
            cluster.cut()
            for _ in range(4):
                writer.writes.clear()
                writer.write(range(math.ceil(count * options.scale)), 500)

            before = reconnect(cluster)
            reader = Connection(cluster, "b", "data")
            shows_last = functools.partial(reader.shows_all, writer.writes[-1:])
            yield Figure(f"{count} keys: visible after, s", seconds_until(shows_last, options.limit_s))

            sent = quiet_bytes(cluster, options.limit_s) - before
            yield Figure(f"{count} keys: bytes sent for one", sent / writer.written_bytes(), at_most=1.2)


def busy_value(options: Options) -> Figures:
    """10 Mbit/s; twice a second, one byte changes in a string of 6 MB; then in one of four, which do not fit into one batch"""
    for count in (1, 4):
        with WanCluster(options.binary, options.nodes) as cluster:
            connection = Connection(cluster, "a", "data")
            keys = [b"busy:%d" % number for number in range(count)]
            for key in keys:
                wait("a write is acknowledged", functools.partial(connection.call, [(b"SET", key, random.randbytes(6_000_000))]))
            cluster.run("verify --wait 10m")

            cluster.relay.shape(mbit=10)
            writer = Writer(cluster)
            watcher = Watcher(writer)
            copy_s = count * 6 * 8 / 10
            with writer.steady(mbit=0.016, size=100):
                for key in itertools.islice(itertools.cycle(keys), math.ceil(20 * copy_s * options.scale)):
                    wait("a write is acknowledged", functools.partial(connection.call, [(b"SETRANGE", key, b"7", random.randbytes(1))]))
                    time.sleep(0.5)

            yield Figure(f"{count} busy: longest lag of other keys, s", watcher.peak_lag_s(), at_most=5 * copy_s)


def new_region(options: Options) -> Figures:
    """100 Mbit/s; a new region copies a partition of 250 MB from sources 20 and 200 ms away, then from the far one alone"""
    for name, regions in {"both sources": "abc", "far source": "ac"}.items():
        with WanCluster(options.binary, options.nodes, regions=regions, absent="c", has_short_log=True) as cluster:
            cluster.relay.shape("a", "b", rtt_ms=0)  # only to fill b quickly
            writer = Writer(cluster)
            writer.fill(250e6 * options.scale)
            outlast_log(cluster)
            cluster.run("verify --wait 10m")

            cluster.relay.shape(rtt_ms=200, mbit=100)
            cluster.relay.shape("b", "c", rtt_ms=20)
            began = time.monotonic()
            cluster.join()
            # The copy has begun when more has been sent than handshakes and the topology need.
            seconds_until(lambda: cluster.relay.sent_bytes("c") > 200_000, options.limit_s)
            start_s = time.monotonic() - began
            copy_s = seconds_until(lambda: is_ready(cluster, "c"), options.limit_s)
            sent = cluster.relay.sent_bytes("c")

            yield Figure(f"{name}: ready after, s", start_s + copy_s)
            yield Figure(f"{name}: on the links, Mbit/s", 8e-6 * sent / min(copy_s, options.limit_s))
            if "b" in regions:
                yield Figure(f"{name}: from the near one, %", 100 * cluster.relay.sent_bytes("b", "c") / max(1, sent), at_least=90)
            if math.isfinite(copy_s):
                yield Figure(f"{name}: useful, Mbit/s", 8e-6 * writer.written_bytes() / copy_s, at_least=70)
                yield Figure(f"{name}: missing bytes", writer.missing_bytes("c"), at_most=0)


def busy_repair(options: Options) -> Figures:
    """100 Mbit/s; 13 Mbit/s of overwrites in 50 MB; a cut outlasts the log"""
    with WanCluster(options.binary, options.nodes, has_short_log=True) as cluster:
        cluster.relay.shape(mbit=100)
        writer = Writer(cluster)
        watcher = Watcher(writer)
        cluster.cut()
        writer.fill(50e6 * options.scale, size=500)
        outlast_log(cluster)

        before = cluster.relay.sent_bytes()
        with writer.steady(mbit=13, size=500, keys=len(writer.writes)):
            cluster.heal()
            yield Figure("level after, s", seconds_until(lambda: watcher.oldest_missing and watcher.is_level(), options.limit_s))
            yield Figure("sent, MB", (cluster.relay.sent_bytes() - before) / 1e6)
            yield Figure("longest lag afterwards, s", usual_lag_s(watcher), at_most=1)


def reveal(options: Options) -> Figures:
    """1,000 Mbit/s; the first key of a backlog is also its last, so all must be shown at once"""
    for count, size in [(10_000, 25_000), (200_000, 1_000), (1_000_000, 100)]:
        with WanCluster(options.binary, options.nodes) as cluster:
            cluster.relay.shape(rtt_ms=20, mbit=1000)
            writer = Writer(cluster)
            cluster.cut()
            wait("the link is down", lambda: cluster.attempt("topology lost b").code == 0)
            writer.write([*range(math.ceil(count * options.scale)), 0], size)

            reader = Connection(cluster, "b", "data")
            cluster.heal()
            answered_at = time.monotonic()
            deadline = answered_at + options.limit_s
            longest_s = 0.0
            shown = [b"", b""]
            while not any(shown) and time.monotonic() < deadline:
                time.sleep(POLL_S)
                if replies := reader.call([writer.writes[0].read, writer.writes[-2].read]):
                    shown = replies
                    longest_s = max(longest_s, time.monotonic() - answered_at)
                    answered_at = time.monotonic()

            name = f"{count} values of {size} bytes"
            yield Figure(f"{name}: of the first and the last, shown together", sum(map(bool, shown)), at_least=2)
            yield Figure(f"{name}: longest wait of a client, s", longest_s, at_most=1.5)
            yield Figure(f"{name}: receiver's memory, MB", peak_memory_mb(cluster, "b"))


def digests(options: Options) -> Figures:
    """100 Mbit/s; the log is gone, and 10,000 keys of a million differ, or one field of 100,000; values have 100 bytes"""
    for name, hash_key, count, step in [("keys", b"", 1_000_000, 100), ("field", b"hash", 100_000, 100_000)]:
        with WanCluster(options.binary, options.nodes, has_short_log=True) as cluster:
            cluster.relay.shape(rtt_ms=0)  # only to fill b quickly
            writer = Writer(cluster, hash_key=hash_key)
            keys = range(math.ceil(count * options.scale))
            writer.write(keys, 100)
            cluster.run("verify --wait 10m")

            cluster.cut()
            cluster.relay.shape(rtt_ms=RTT_MS, mbit=100)
            watcher = Watcher(writer)
            writer.write(keys[::step], 100)
            outlast_log(cluster)

            before = reconnect(cluster)
            seconds = seconds_until(watcher.has_all, options.limit_s)
            yield Figure(f"{name}: time in round trips", 1000 * seconds / RTT_MS, at_most=20)
            sent = quiet_bytes(cluster, options.limit_s) - before
            yield Figure(f"{name}: sent, KB", sent / 1e3, at_most=30 + 0.4 * len(keys[::step]))


def loss(options: Options) -> Figures:
    """50 Mbit/s; 80 MB at 5 % loss; then 8 Mbit/s of writes for a minute at 15 %, beside a healthy way through a third region"""
    with WanCluster(options.binary, options.nodes, partitions=16) as cluster:
        writer = Writer(cluster)
        watcher = Watcher(writer)
        cluster.cut()
        cluster.relay.shape(mbit=50, loss=0.05)
        writer.fill(80e6 * options.scale)

        reconnect(cluster)
        seconds = min(seconds_until(watcher.has_all, options.limit_s), options.limit_s)
        cluster.relay.shape(is_cut=True)  # nothing more may arrive while the keys are read
        yield Figure("5 %: useful, Mbit/s", 8e-6 * (writer.written_bytes() - writer.missing_bytes("b")) / seconds, at_least=25)

    with WanCluster(options.binary, options.nodes, regions="abc", partitions=16) as cluster:
        cluster.relay.shape(mbit=50)
        cluster.relay.shape("a", "b", loss=0.15)
        writer = Writer(cluster)
        watcher = Watcher(writer)
        with writer.steady(mbit=8):
            time.sleep(60 * options.scale)
        yield Figure("15 %: longest lag, s", watcher.peak_lag_s(), at_most=10)


def path_change(options: Options) -> Figures:
    """100 Mbit/s; 16 MB wait for the end of each of eight cuts; then a NAT gives new ports, three times"""
    with WanCluster(options.binary, options.nodes, partitions=16) as cluster:
        cluster.relay.shape(mbit=100)
        writer = Writer(cluster)
        watcher = Watcher(writer)
        times = []
        for number in range(math.ceil(8 * options.scale)):
            cluster.cut()
            writer.fill(16e6)
            time.sleep(0.4 * number)  # each cut ends at another point of an attempt to connect
            reconnect(cluster)
            times.append(seconds_until(watcher.has_all, options.limit_s))
        yield Figure("fastest after a cut, s", min(times))
        # The link needs 1.4 s, and slow start about ten round trips.
        yield Figure("slowest after a cut, s", max(times), at_most=4)

        with writer.steady(mbit=0.016, size=100):
            yield Figure("longest lag before a new port, s", usual_lag_s(watcher))
            for number in range(1, 4):
                cluster.relay.rebind()
                time.sleep(3)
                seconds_until(watcher.is_level, options.limit_s)
                yield Figure(f"longest lag with new port {number}, s", watcher.peak_lag_s(), at_most=1.5)


def true_lag(options: Options) -> Figures:
    """5 Mbit/s; the lag in the metrics beside the real one, while the backlog of a burst of 20 s drains"""
    with WanCluster(options.binary, options.nodes) as cluster:
        cluster.relay.shape(mbit=5)
        writer = Writer(cluster)
        watcher = Watcher(writer)
        with writer.steady(mbit=10):
            time.sleep(20 * options.scale)

        samples: list[tuple[float, float, float]] = []
        with writer.steady(mbit=2):
            # The ratio of shorter lags would show only when each was sampled.
            while (real := watcher.lag_s()) > 3 and len(samples) < options.limit_s:
                shown = max([0.001, *cluster.metric("b", 'replication_lag_seconds{from="a"')])
                samples.append((max(shown / real, real / shown), shown, real))
                time.sleep(1)
        if not samples:
            raise RuntimeError("the burst has left no backlog: raise --scale")

        factor, shown, real = max(samples)
        yield Figure("median factor", statistics.median(sample[0] for sample in samples))
        yield Figure(f"worst factor ({shown:.1f} s shown, {real:.1f} s real)", factor, at_most=1.5)


def strong_snapshot(options: Options) -> Figures:
    """10 Mbit/s; a strong replica needs a snapshot of 6 MB when another region fails; alone, then beside a backlog of low priority"""
    alone = strong_outage_s(options, backlog_bytes=0)
    yield Figure("alone: no strong write for, s", alone)
    yield Figure("beside 40 MB: no strong write for, s", strong_outage_s(options, 40e6 * options.scale), at_most=2 * alone)


def compressible(options: Options) -> Figures:
    """10 Mbit/s; a keyspace of low priority imports 15 MB of random values; alone, then after 100 MB of zeros"""
    alone = urgent_lag_s(options, zero_bytes=0)
    yield Figure("alone: longest lag at high priority, s", alone)
    yield Figure("after zeros: longest lag at high priority, s", urgent_lag_s(options, 100e6 * options.scale), at_most=2 * alone)


def reordering(options: Options) -> Figures:
    """50 Mbit/s and round trips of 40 ms; 5 MB in order, then with up to 5 ms more or less for each datagram"""
    times = []
    for jitter_ms in (0, 5):
        with WanCluster(options.binary, options.nodes) as cluster:
            writer = Writer(cluster)
            watcher = Watcher(writer)
            cluster.cut()
            cluster.relay.shape(mbit=50, rtt_ms=40, jitter_ms=jitter_ms)
            writer.fill(5e6 * options.scale)

            reconnect(cluster)
            times.append(seconds_until(watcher.has_all, options.limit_s))

    yield Figure("in order: visible after, s", times[0])
    yield Figure("reordered: visible after, s", times[1], at_most=2 * times[0])


def nat(options: Options) -> Figures:
    """both regions write; a NAT gives the dialing end of each connection a new port, then the accepting end, three times"""
    with WanCluster(options.binary, options.nodes) as cluster:
        writers = [Writer(cluster, region) for region in "ab"]
        watchers = [Watcher(writers[0], "b"), Watcher(writers[1], "a")]
        with writers[0].steady(mbit=0.016, size=100), writers[1].steady(mbit=0.016, size=100):
            yield Figure("longest lag before, s", max(usual_lag_s(watcher) for watcher in watchers))

            for end in ENDS * math.ceil(3 * options.scale):
                cluster.relay.rebind(end)
                time.sleep(3)
                seconds_until(lambda: all(watcher.is_level() for watcher in watchers), options.limit_s)
                yield Figure(f"{end} end: longest lag, s", max(watcher.peak_lag_s() for watcher in watchers), at_most=1.5)


def large(options: Options) -> Figures:
    """--gigabytes reach a new region on an unshaped link while clients write; a sender and a receiver are killed on the way"""
    with WanCluster(options.binary, options.nodes, absent="b", partitions=4, has_short_log=True) as cluster:
        cluster.relay.shape(rtt_ms=0)
        total = options.gigabytes * 1e9
        writer = Writer(cluster)
        writer.fill(total, size=250_000)
        outlast_log(cluster)
        yield Figure("memory of a while it was filled, MB", peak_memory_mb(cluster, "a"))

        began = time.monotonic()
        victims = {3: cluster.region("a")[0], 6: cluster.region("b")[0]}
        with writer.steady(mbit=2):
            cluster.join()
            for tenth in range(1, 10):
                wait_for_bytes(cluster, total * tenth / 10, options.limit_s)
                for region in "ab":
                    yield Figure(f"{tenth}0 %, {time.monotonic() - began:.0f} s: memory of {region}, MB", peak_memory_mb(cluster, region))
                if node := victims.get(tenth):
                    node.kill()
                    node.launch()
                    yield Figure(f"killed and started {node.name} at, GB", cluster.relay.sent_bytes() / 1e9)
            elapsed = time.monotonic() - began
            yield Figure("ready after, s", elapsed + seconds_until(lambda: is_ready(cluster, "b"), options.limit_s))

        for region in "ab":
            yield Figure(f"the rest: memory of {region}, MB", peak_memory_mb(cluster, region))
        yield from verify(cluster, [writer], options)
        yield Figure("sent, GB", cluster.relay.sent_bytes() / 1e9)
        yield Figure("bytes sent for one", cluster.relay.sent_bytes() / writer.written_bytes(), at_most=1.3)


def upgrade(options: Options) -> Figures:
    """10 Mbit/s; a cluster of --old is upgraded node by node while it repairs 100 MB, and both regions write"""
    with WanCluster(options.old, options.nodes, partitions=4, has_short_log=True) as cluster:
        cluster.relay.shape(mbit=10)
        writers = [Writer(cluster, region) for region in "ab"]
        watcher = Watcher(writers[0])
        total = 100e6 * options.scale
        cluster.cut()
        writers[0].fill(total)
        outlast_log(cluster)

        with writers[0].steady(mbit=0.2, size=1000), writers[1].steady(mbit=0.2, size=1000):
            reconnect(cluster)
            for node in cluster.nodes:
                # Each mix of releases has to carry a part of the repair.
                wait_for_bytes(cluster, cluster.relay.sent_bytes() + total / 5 / len(cluster.nodes), options.limit_s)
                node.stop()
                node.binary = options.binary
                node.start()

            cluster.binary = options.binary
            wait("the upgrade is finished", lambda: cluster.attempt("upgrade finish").code == 0)

            yield Figure("lag at `upgrade finish`, s", watcher.lag_s(), at_least=1)
            yield Figure("level after it, s", seconds_until(watcher.is_level, options.limit_s))
        yield from verify(cluster, writers, options)


def healthy(options: Options) -> Figures:
    """--old and BINARY in five turns: lag at 100 writes a second, and the highest write rate of a region that replicates"""
    turns: dict[str, list[tuple[float, float, float]]] = {"old": [], "new": []}
    for _ in range(math.ceil(5 * options.scale)):
        for name, binary in {"old": options.old, "new": options.binary}.items():
            with WanCluster(binary, options.nodes, partitions=16, keyspaces=("default",)) as cluster:
                bench = "bench --regions a --warmup 2s"
                lag = cluster.run_json(f"{bench} --duration 8s --rate 100 --lag")["lags"][0]["since_acked_micros"]
                load = cluster.run_json(f"{bench} --duration 4s --concurrency 64 --value-bytes 100")["lines"][0]
                turns[name].append((lag["p50"] / 1e3, lag["p90"] / 1e3, load["ops_per_second"]))

    for column, what in enumerate(["lag p50, ms", "lag p90, ms", "writes a second"]):
        old = statistics.median(turn[column] for turn in turns["old"])
        for name, results in turns.items():
            values = [turn[column] for turn in results]
            figure = Figure(f"{name}: {what} ({min(values):.0f} to {max(values):.0f})", statistics.median(values))
            if name == "new" and what.startswith("lag"):
                figure.at_most = 1.1 * old
            elif name == "new":
                figure.at_least = 0.9 * old
            yield figure


def bill(options: Options) -> Figures:
    """the bytes between zones for JSON, between regions for small writes, and of 256 idle partitions"""
    with WanCluster(options.binary, 3, regions="a") as cluster:
        connections = [Connection(cluster, "a", "data") for _ in cluster.nodes]
        for connection, node in zip(connections, cluster.nodes, strict=True):
            connection.nodes = itertools.cycle([node])

        before = udp_bytes(cluster)
        writes = 0
        for connection in connections * 10:
            commands = [(b"SET", b"order:%d" % (writes + index), order()) for index in range(100)]
            writes += len(connection.call(commands) or [])
        yield Figure("between zones, for JSON of 1 KiB in bulk", (udp_bytes(cluster) - before) / max(1, writes), at_most=1200)

    seconds = 10 * options.scale
    for regions in ("abc", "abcdefghij"):
        with WanCluster(options.binary, 1, regions=regions) as cluster:
            idle = bytes_during(cluster.relay.sent_bytes, seconds)
            with Writer(cluster).steady(mbit=10 * 94 * 8 / 1e6, size=94):
                busy = bytes_during(cluster.relay.sent_bytes, seconds)

            receivers = len(regions) - 1
            yield Figure(f"to each of {receivers} regions, for 94 B at 10 a second", (busy - idle) / seconds / 10 / receivers, at_most=350)

    with WanCluster(options.binary, 3, regions="abc", partitions=256, keyspaces=("default",)) as cluster:
        idle = bytes_during(lambda: udp_bytes(cluster), seconds)
        yield Figure("nine idle nodes, 256 partitions, GB a month", idle / seconds * 30 * 86_400 / 1e9, at_most=127)


def small_change(options: Options) -> Figures:
    """the bytes between two regions for APPEND and SETBIT on a random value of 1 MB"""
    with WanCluster(options.binary, 1) as cluster:
        connection = Connection(cluster, "a", "data")
        reader = Connection(cluster, "b", "data")

        def bytes_of(*command: bytes) -> int:
            before = cluster.relay.sent_bytes()
            if not connection.call([command]):
                raise RuntimeError(f"{command[0].decode()} has failed")

            value = connection.call([(b"GET", b"k")])
            wait("b has the value", lambda: reader.call([(b"GET", b"k")]) == value)
            return cluster.relay.sent_bytes() - before

        bytes_of(b"SET", b"k", random.randbytes(1_000_000))
        yield Figure("APPEND", statistics.median(bytes_of(b"APPEND", b"k", b"a line") for _ in range(9)), at_most=2000)
        yield Figure("SETBIT", statistics.median(bytes_of(b"SETBIT", b"k", b"4000000", b"%d" % (n % 2)) for n in range(9)), at_most=2000)


def strong_pipeline(options: Options) -> Figures:
    """a pipeline of 500 SET of 10 kB in a strong keyspace, from the leader's region"""
    with WanCluster(options.binary, 1, regions="abc", keyspaces=("strong",)) as cluster:
        connection = Connection(cluster, "a", "strong")

        # The first pipelines open the congestion windows.
        times, rounds = [], []
        for _ in range(9):
            commands = [(b"SET", b"k%d" % key, random.randbytes(10_000)) for key in range(500)]
            before = sum(cluster.metric("a", "fsyncs_total"))
            began = time.monotonic()
            if not connection.call(commands):
                raise RuntimeError("the pipeline has failed")
            times.append(time.monotonic() - began)
            rounds.append(sum(cluster.metric("a", "fsyncs_total")) - before)

        yield Figure("commits, each of which takes a round trip", statistics.median(rounds[4:]), at_most=5)
        yield Figure("its time in round trips", statistics.median(times[4:]) * 1000 / RTT_MS, at_most=5)


def strong_outage_s(options: Options, backlog_bytes: float) -> float:
    """The seconds without a strong write, from when b returns with a stale replica and c fails."""
    with WanCluster(options.binary, 1, regions="abc", keyspaces=("data", "strong")) as cluster:
        cluster.run("keyspace set data --priority low")
        cluster.relay.shape("a", "c", rtt_ms=0)  # only to fill c quickly
        writer = Writer(cluster, keyspace="strong")
        writer.write([0], 100)
        wait("a leads", lambda: any(cluster.metric("a", 'raft_groups_led{scope="cluster"')))
        cluster.run("verify --wait 1m")

        cluster.cut()
        writer.fill(6e6 * options.scale)

        # A Raft log keeps 16 MiB, and its archive 16 MiB more than the data. Of a pipeline, it may get only the last value.
        writer.make_value = bytes
        for _ in range(80):
            writer.write([0], 1_000_000)
        wait("a gives up its archive", lambda: not any(cluster.metric("a", "raft_archive_bytes")))
        Writer(cluster).fill(backlog_bytes)

        cluster.relay.shape("b", mbit=10)
        reconnect(cluster)
        cluster.region("c")[0].kill()
        seconds = seconds_until(lambda: writer.connection.call([(b"SET", b"k", b"v")]), options.limit_s)

        if not cluster.region("b")[0].count_in_log("fetches a snapshot"):
            raise RuntimeError("the replica has not fetched a snapshot")
        return seconds


def urgent_lag_s(options: Options, zero_bytes: float) -> float:
    """The longest lag at high priority, while another keyspace catches up with zeros and then with random values."""
    with WanCluster(options.binary, options.nodes, keyspaces=("data", "other")) as cluster:
        cluster.run("keyspace set data --priority low")
        cluster.run("keyspace set other --priority high")
        cluster.relay.shape(mbit=10)

        importer = Writer(cluster)
        imported = Watcher(importer)
        cluster.cut()
        importer.make_value = bytes
        importer.fill(zero_bytes)
        importer.make_value = random.randbytes
        importer.fill(15e6 * options.scale)

        urgent = Writer(cluster, keyspace="other")
        watcher = Watcher(urgent)
        reconnect(cluster)
        with urgent.steady(mbit=0.016, size=100):
            seconds = seconds_until(imported.has_all, options.limit_s)
        seconds_until(watcher.has_all, options.limit_s)
        return watcher.peak_lag_s() if math.isfinite(seconds) else math.inf


def order() -> bytes:
    """About 1 KiB of JSON, in which all ids and numbers are random."""
    items = [
        {"sku": random.randbytes(6).hex(), "quantity": random.randint(1, 9), "price": random.randint(99, 99_999) / 100, "currency": "EUR"}
        for _ in range(12)
    ]
    return json.dumps({"id": random.randbytes(16).hex(), "customer": random.randbytes(16).hex(), "status": "paid", "items": items}).encode()


def udp_bytes(cluster: WanCluster) -> float:
    """What all nodes have sent, without the headers of IP and UDP."""
    return sum(sum(cluster.metric(region, "net_udp_sent_bytes_total")) for region in cluster.regions)


def bytes_during(total: Callable[[], float], seconds: float) -> float:
    """Counts for so long, after the traffic has had as long to settle."""
    time.sleep(seconds)
    before = total()
    time.sleep(seconds)
    return total() - before


def usual_lag_s(watcher: Watcher) -> float:
    """The longest lag in five seconds, after the congestion window has had time to grow."""
    time.sleep(3)
    watcher.peak_lag_s()
    time.sleep(5)
    return watcher.peak_lag_s()


def reconnect(cluster: WanCluster) -> int:
    """Ends a cut, and waits for a connection. Returns the bytes that were sent before the cut ended."""
    before = cluster.relay.sent_bytes()
    cluster.heal()
    wait("the regions are connected", cluster.is_connected)
    return before


def wait_for_bytes(cluster: WanCluster, total: float, limit_s: float) -> None:
    if math.isinf(seconds_until(lambda: cluster.relay.sent_bytes() >= total, limit_s)):
        raise RuntimeError(f"the catch-up has stalled after {cluster.relay.sent_bytes() / 1e6:.0f} MB")


def is_ready(cluster: WanCluster, region: str) -> bool:
    for node in cluster.region(region):
        node.require_alive()
    return all(node.is_ready() for node in cluster.region(region))


def peak_memory_mb(cluster: WanCluster, region: str) -> float:
    return max(1000 * node.peak_memory_gb() for node in cluster.region(region))


def verify(cluster: WanCluster, writers: list[Writer], options: Options) -> Figures:
    result = cluster.attempt(f"verify --wait {math.ceil(options.limit_s)}s")
    print(result.output, end="")
    yield Figure("exit code of `sterna verify`", result.code, at_most=0)

    if result.code == 0:
        missing = sum(writer.missing_bytes(region) for writer in writers for region in cluster.regions)
        yield Figure(f"bytes missing of {sum(len(writer.writes) for writer in writers)} acknowledged writes", missing, at_most=0)


Row = Callable[[Options], Figures]
USUAL: list[Row] = [
    collapse, large_value, stuck_repair, slow_region, noisy_keyspace, same_record,
    new_region, busy_repair, digests, loss, path_change, true_lag,
    strong_snapshot, compressible, reordering, nat, busy_value,
]
WITH_OLD: list[Row] = [upgrade, healthy]
ALL: list[Row] = [*USUAL, rewritten, reveal, large, bill, small_change, strong_pipeline, *WITH_OLD]
