"""Clusters in the shape of a topology file, on free ports."""

import tomllib
from pathlib import Path

from harness.cluster import Cluster

EXAMPLES = Path(__file__).resolve().parents[2] / "regions"


def cluster_like(file: Path, binary: Path) -> Cluster:
    """Has the regions, zones, keyspaces and links of the file. Its nodes emulate these links. It is not started yet."""
    topology = tomllib.loads(file.read_text())
    keyspaces = {settings.pop("name"): settings for settings in topology["keyspace"]}

    cluster = Cluster(topology["cluster"], binary, keyspaces)
    cluster.partitions = topology["partitions"]
    cluster.links = topology.get("link", [])

    for region in topology["region"]:
        for number, settings in enumerate(region["node"], start=1):
            node = cluster.add_node(f"{region['name']}-{number}", settings["zone"])
            node.options = ["--emulate-links"] if cluster.links else []
    return cluster
