#!/usr/bin/env python3
"""Builds target/pgo/sterna with profile-guided optimisation: compiles `dist` with counters, runs typical loads, and compiles it again.

Needs Linux, Python 3.15, redis-benchmark and `rustup component add llvm-tools`. Takes about 20 minutes on two processors.
"""

import argparse
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from harness.cli import run_main
from harness.cluster import Cluster
from harness.topologies import EXAMPLES, cluster_like

ROOT = Path(__file__).resolve().parents[2]
OUT = ROOT / "target/pgo"
COUNTS = OUT / "counts"
PROFILE = OUT / "sterna.profdata"


def main() -> bool:
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter).parse_args()

    host = ask_rustc("host-tuple")
    profdata = f"{ask_rustc('sysroot')}/lib/rustlib/{host}/bin/llvm-profdata"
    for program in (profdata, "redis-benchmark"):
        if not shutil.which(program):
            raise RuntimeError(f"there is no {program}: --help says what this script needs")

    counting = build(host, f"-Cprofile-generate={COUNTS}")
    if COUNTS.exists():
        shutil.rmtree(COUNTS)
    train(counting)

    subprocess.run([profdata, "merge", "--output", PROFILE, COUNTS], check=True)
    optimised = build(host, f"-Cprofile-use={PROFILE}")
    print(f"built {shutil.copy(optimised, OUT / 'sterna')}")
    return True


def ask_rustc(what: str) -> str:
    return subprocess.run(["rustc", "--print", what], capture_output=True, text=True, check=True).stdout.strip()


def build(host: str, flag: str) -> Path:
    # With --target, build scripts do not get the flag.
    command = f"cargo build --profile dist --features object-storage --locked --bin sterna --target {host}".split()
    subprocess.run([*command, "--target-dir", OUT], cwd=ROOT, env=os.environ | {"CARGO_ENCODED_RUSTFLAGS": flag}, check=True)
    return OUT / host / "dist/sterna"


def train(binary: Path) -> None:
    for topology in ("single.toml", "one-region.toml"):
        with running(topology, binary) as cluster:
            for clients in (1, 64):
                for workload in ("write", "read"):
                    cluster.run(f"bench --warmup 1ms --duration 3s --concurrency {clients} --workload {workload}")

            for pipeline in (1, 16):
                load = f"-t set,get,incr,lpush,rpop,sadd,hset,zadd -d 100 -r 100000 -P {pipeline} -n {5000 + 2000 * pipeline}"
                subprocess.run(f"redis-benchmark -q -p {cluster.members[0].port} {load}".split(), check=True)

    with running("local.toml", binary) as cluster:
        cluster.run("bench --workload mixed:0.5 --rate 100 --duration 15s")


@contextmanager
def running(topology: str, binary: Path) -> Iterator[Cluster]:
    with cluster_like(EXAMPLES / topology, binary) as cluster:
        cluster.start()
        yield cluster

        # A node writes its counts only when it ends in order.
        for node in cluster.members:
            node.stop()


if __name__ == "__main__":
    run_main(main)
