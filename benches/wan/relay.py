"""A UDP relay between regions that delays, limits, drops and counts datagrams.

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
from dataclasses import dataclass

HOST = "127.0.0.1"
HEADER_BYTES = 28  # of IP and UDP
QUEUE_S = 0.2
TICK_S = 0.0005  # datagrams are handled in batches, which costs far less than waking up for each
BATCH_MAX = 256


class Link(ctypes.Structure):
    """One direction between two regions. An `mbit` of 0 is no limit. `sent_bytes` includes what is dropped, except in a cut."""

    free_at: float  # when the queue will be empty

    _fields_ = (
        ("rtt_ms", ctypes.c_double),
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
        return float(self.free_at + self.rtt_ms / 2000)


@dataclass
class Route:
    """Where the datagrams go that one node sends to one socket of the relay."""

    link: Link
    outlet: socket.socket
    port: int


def udp_socket() -> socket.socket:
    new = socket.socket(type=socket.SOCK_DGRAM)
    new.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 << 20)
    new.bind((HOST, 0))
    new.setblocking(False)
    return new


class Relay:
    """Works like a NAT: each node has a public port, and its connections to others come from mapped ports."""

    def __init__(self, regions: dict[int, str]) -> None:
        """`regions` has the region of each port on which a node listens."""
        context = multiprocessing.get_context("fork")
        self.regions = regions
        self.links = {(a, b): context.RawValue(Link) for a, b in itertools.permutations(set(regions.values()), 2)}
        self.public = {port: udp_socket() for port in regions}
        self.generation = context.RawValue(ctypes.c_int)
        self.process = context.Process(target=self._run, daemon=True)
        self.process.start()

    def shape(self, *regions: str, **properties: float) -> None:
        """Sets properties of all links, of those of one region, or of the one between two."""
        for ends, link in self.links.items():
            if set(regions) <= set(ends):
                for name, value in properties.items():
                    setattr(link, name, value)

    def rebind(self) -> None:
        """Gives each connection a new port, and drops what is sent to the old one."""
        self.generation.value += 1

    def sent_bytes(self, *regions: str) -> int:
        """The bytes in both directions, on the same links as for `shape`."""
        return sum(link.sent_bytes for ends, link in self.links.items() if set(regions) <= set(ends))

    def close(self) -> None:
        self.process.kill()
        self.process.join()
        for public in self.public.values():
            public.close()

    def _map_ports(self) -> dict[socket.socket, dict[int, Route]]:
        routes: dict[socket.socket, dict[int, Route]] = {public: {} for public in self.public.values()}
        for (client, here), (server, there) in itertools.permutations(self.regions.items(), 2):
            if here != there:
                mapped = udp_socket()
                routes[self.public[server]][client] = Route(self.links[here, there], mapped, server)
                routes[mapped] = {server: Route(self.links[there, here], self.public[server], client)}
        return routes

    def _run(self) -> None:
        # Ctrl-C is for the parent, which then closes the relay.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)

        in_flight: list[tuple[float, int, Route, bytes]] = []
        order = itertools.count()
        generation = None
        while True:
            if generation != self.generation.value:
                generation = self.generation.value
                routes = self._map_ports()

            time.sleep(TICK_S)
            timeout = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
            readable, _, _ = select.select(routes, [], [], timeout)
            now = time.monotonic()
            for inlet in readable:
                for _ in range(BATCH_MAX):
                    try:
                        datagram, (_, port) = inlet.recvfrom(65536)
                    except BlockingIOError:
                        break
                    route = routes[inlet].get(port)
                    if route and (due := route.link.arrival(now, len(datagram) + HEADER_BYTES)):
                        heapq.heappush(in_flight, (due, next(order), route, datagram))

            while in_flight and in_flight[0][0] <= now:
                _, _, route, datagram = heapq.heappop(in_flight)
                route.outlet.sendto(datagram, (HOST, route.port))
