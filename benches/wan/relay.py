"""A UDP relay between regions that delays, reorders, limits, drops and counts datagrams.

It has a process of its own, so that the clients' threads do not delay it. The links are in shared memory.
"""

import ctypes
import heapq
import itertools
import multiprocessing
import random
import select
import signal
import socket
import time
from dataclasses import dataclass, field

from harness.workspace import HOST

HEADER_BYTES = 28  # of IP and UDP
QUEUE_S = 0.2
TICK_S = 0.0005  # datagrams are handled in batches, which costs far less than waking up for each
BATCH_MAX = 256
ENDS = ("dialing", "accepting")


class Link(ctypes.Structure):
    """One direction between two regions. An `mbit` of 0 is no limit. `sent_bytes` includes what is dropped, except in a cut."""

    free_at: float  # when the queue will be empty

    _fields_ = (
        ("rtt_ms", ctypes.c_double),
        ("jitter_ms", ctypes.c_double),  # each datagram takes up to so much more or less, and may overtake others
        ("mbit", ctypes.c_double),
        ("loss", ctypes.c_double),
        ("is_cut", ctypes.c_bool),
        ("sent_bytes", ctypes.c_uint64),
        ("free_at", ctypes.c_double),
    )

    def arrival(self, now: float, size: int) -> float | None:
        """When a datagram that is sent now arrives, or None if it is dropped."""
        if self.is_cut:
            return None

        self.sent_bytes += size
        if self.free_at > now + QUEUE_S or random.random() < self.loss:
            return None

        self.free_at = max(now, self.free_at) + (8e-6 * size / self.mbit if self.mbit else 0)
        return float(self.free_at + self.rtt_ms / 2000 + random.uniform(-1, 1) * self.jitter_ms / 1000)


@dataclass
class Nat:
    """The NAT in front of one node. Anybody can use its forwarded port, but only the other end of a flow can use that flow's port."""

    region: str
    node_port: int
    forwarded: socket.socket
    flows: dict[socket.socket, socket.socket] = field(default_factory=dict)  # the own port for each port of another NAT

    def admits(self, source: socket.socket, destination: socket.socket) -> bool:
        if destination is self.forwarded:
            self.flows.setdefault(source, destination)
            return True
        return self.flows.get(source) is destination


def udp_socket() -> socket.socket:
    new = socket.socket(type=socket.SOCK_DGRAM)
    new.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 << 20)
    new.bind((HOST, 0))
    new.setblocking(False)
    return new


class Relay:
    """Puts each node behind a NAT: it has a public port, and its connections to others come from mapped ports."""

    def __init__(self, regions: dict[int, str]) -> None:
        """`regions` has the region of each port on which a node listens."""
        context = multiprocessing.get_context("fork")
        self.links = {(a, b): context.RawValue(Link) for a, b in itertools.permutations(set(regions.values()), 2)}
        self.public = {port: udp_socket() for port in regions}
        self.nats = {port: Nat(region, port, self.public[port]) for port, region in regions.items()}
        self.owners = {nat.forwarded: nat for nat in self.nats.values()}
        self.is_rebind_due = {end: context.RawValue(ctypes.c_bool) for end in ENDS}
        self.process = context.Process(target=self._run, daemon=True)
        self.process.start()

    def shape(self, *regions: str, **properties: float) -> None:
        """Sets properties of all links, of those of one region, or of the one between two."""
        for ends, link in self.links.items():
            if set(regions) <= set(ends):
                for name, value in properties.items():
                    setattr(link, name, value)

    def rebind(self, end: str = "dialing") -> None:
        """Gives one end of each connection a new port. What is sent to the old one is dropped, unless that is a public port."""
        self.is_rebind_due[end].value = True

    def sent_bytes(self, *regions: str) -> int:
        """The bytes in both directions, on the same links as for `shape`."""
        return sum(link.sent_bytes for ends, link in self.links.items() if set(regions) <= set(ends))

    def close(self) -> None:
        self.process.kill()
        self.process.join()
        for public in self.public.values():
            public.close()

    def _map_port(self, nat: Nat, destination: socket.socket) -> socket.socket:
        mapped = nat.flows[destination] = udp_socket()
        self.owners[mapped] = nat
        return mapped

    def _rebind(self, end: str) -> None:
        for nat in self.nats.values():
            for destination in nat.flows:
                has_dialed = destination is self.owners[destination].forwarded
                if has_dialed == (end == "dialing"):
                    self._map_port(nat, destination)

    def _run(self) -> None:
        # Ctrl-C is for the parent, which then closes the relay.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)

        in_flight: list[tuple[float, int, socket.socket, socket.socket, bytes]] = []
        order = itertools.count()
        while True:
            for end, is_due in self.is_rebind_due.items():
                if is_due.value:
                    is_due.value = False
                    self._rebind(end)

            time.sleep(TICK_S)
            timeout = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
            readable, _, _ = select.select(self.owners, [], [], timeout)
            now = time.monotonic()
            for inlet in readable:
                for _ in range(BATCH_MAX):
                    try:
                        datagram, (_, port) = inlet.recvfrom(65536)
                    except BlockingIOError:
                        break

                    sender = self.nats.get(port)
                    link = self.links.get((sender.region, self.owners[inlet].region)) if sender else None
                    if sender and link and (due := link.arrival(now, len(datagram) + HEADER_BYTES)):
                        source = sender.flows.get(inlet) or self._map_port(sender, inlet)
                        heapq.heappush(in_flight, (due, next(order), source, inlet, datagram))

            while in_flight and in_flight[0][0] <= now:
                _, _, source, destination, datagram = heapq.heappop(in_flight)
                receiver = self.owners[destination]
                if receiver.admits(source, destination):
                    source.sendto(datagram, (HOST, receiver.node_port))
