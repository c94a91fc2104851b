"""Real nodes, with the relay between their regions."""

import threading
from contextlib import closing, suppress
from pathlib import Path
from typing import Self

from harness.cluster import Cluster, Node, Settings
from harness.servers import ERRORS
from harness.waiting import wait
from harness.workspace import HOST
from wan.relay import Relay

RTT_MS = 150


class WanCluster(Cluster):
    """A region's name is one letter. `data`, `other` and `strong` are keyspaces for Redis clients, and `default` is for HTTP.

    The region `absent` waits for `join`. All others start with the `with` block.
    """

    def __init__(
        self,
        binary: Path,
        nodes_per_region: int,
        *,
        regions: str = "ab",
        absent: str = "",
        partitions: int = 1,
        has_short_log: bool = False,
        limits: Settings | None = None,
        keyspaces: tuple[str, ...] = ("data",),
    ) -> None:
        super().__init__("wan", binary, {name: keyspace_settings(name, regions, partitions) for name in keyspaces})
        self.nodes_per_region = nodes_per_region
        self.regions = regions
        self.absent = absent
        self.partitions = partitions
        self.limits = dict(limits or {})
        if has_short_log:
            self.limits["log_bytes_max"] = "1MiB"
        self.closed = threading.Event()

    def __enter__(self) -> Self:
        try:
            self._start_all()
        except BaseException as error:
            self.__exit__(error)
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.closed.set()
        super().__exit__(*error)

    def region(self, name: str) -> list[Node]:
        """Also of the absent region."""
        return [node for node in self.nodes if node.region == name]

    def join(self) -> None:
        """Does not wait for the new region."""
        self.members = list(self.nodes)
        self.write_topology()
        self.spawn("topology apply --yes topology.toml", self.folder / "join.log")
        for node in self.region(self.absent):
            node.launch()

    def cut(self) -> None:
        """Cuts b off, and waits until its connections are gone: their buffers would carry writes across the cut."""
        self.relay.shape("b", is_cut=True)
        wait("the connections have ended", lambda: not self.is_connected())

    def heal(self) -> None:
        self.relay.shape("b", is_cut=False)

    def is_connected(self) -> bool:
        return any(self.metric("a", 'peer_up{peer="b-'))

    def metric(self, region: str, prefix: str) -> list[float]:
        """The values at those nodes of a region that answer."""
        values: list[float] = []
        for node in self.region(region):
            with suppress(*ERRORS):
                values += node.series(prefix).values()
        return values

    def _start_all(self) -> None:
        for region in self.regions:
            self.add_region(region, self.nodes_per_region)

        self.relay = self.cleanup.enter_context(closing(Relay({node.peer: node.region for node in self.nodes})))
        self.relay.shape(rtt_ms=RTT_MS)
        for node in self.nodes:
            public_port = self.relay.public[node.peer].getsockname()[1]
            ports = {"peer": public_port, "peer_listen": node.peer, "region_peer": node.peer}
            node.settings |= {name: f"{HOST}:{port}" for name, port in ports.items()}

        if self.absent:
            self.certify(self.region(self.absent))
        self.members = [node for node in self.nodes if node.region != self.absent]
        self.start()


def keyspace_settings(name: str, regions: str, partitions: int) -> Settings:
    settings: Settings = {"merge": "lww" if name == "default" else "redis", "partitions": partitions}
    if name == "strong":
        settings |= {"strong": True, "regions": list(regions)}
    return settings
