"""Regions of hosts on one machine: network namespaces, a router for each region, and links with delay between the routers.

    def main(work: Path) -> None:
        network = Network(work, {"us": 3, "eu": 3}, {("us", "eu"): 70})
        network.start("us-1", ["sterna", "serve", ...], work / "us-1.log")

    isolated(main)

The caller's own namespace is that of the clients. It has an interface in each region, and no way to the machine's network.
"""

import itertools
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

Command = Sequence[str | Path]
Pair = tuple[str, str]

WORK = "STERNA_NETWORK_WORK"


def isolated(main: Callable[[Path], None]) -> None:
    """Runs this script again in new namespaces for processes, mounts and the network, and there calls `main` with an empty folder.

    When it ends, in whichever way, the kernel removes all processes, mounts and namespaces that it has made.
    """
    if os.getpid() == 1 and WORK in os.environ:
        work = Path(os.environ[WORK])
        upper, scratch = work / "etc", work / "overlay"
        upper.mkdir()
        scratch.mkdir()
        run(["mount", "-t", "overlay", "-o", f"lowerdir=/etc,upperdir={upper},workdir={scratch}", "overlay", "/etc"])
        run(["mount", "--mkdir", "-t", "tmpfs", "tmpfs", "/run/netns"])
        (work / "files").mkdir()
        main(work / "files")
        return
    if os.geteuid() != 0:
        sys.exit("network namespaces need root")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    with tempfile.TemporaryDirectory(prefix="sterna-network-", ignore_cleanup_errors=True) as folder:
        ended = subprocess.run([*unshare, sys.executable, "-uB", *sys.argv], env={**os.environ, WORK: folder}, check=False)
    sys.exit(ended.returncode)


def run(command: Command, stdin: str = "") -> str:
    """Returns the output of a command that must succeed."""
    ended = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=180, check=False)
    if ended.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, command))}: exit code {ended.returncode}\n{ended.stdout}{ended.stderr}")
    return ended.stdout


def until(what: str, condition: Callable[[], bool], seconds: float = 60) -> float:
    """Waits for a condition, and returns how many seconds that took."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > seconds:
            raise TimeoutError(f"not within {seconds} s: {what}")
        time.sleep(0.1)
    return time.monotonic() - began


class Network:
    """The host `REGION-N` of the Rth region has the address 10.0.R.N. The namespace of a region's router has the region's name."""

    def __init__(self, work: Path, regions: Mapping[str, int], rtts_ms: Mapping[Pair, float]) -> None:
        if os.getpid() != 1:
            raise RuntimeError("make a network only within `isolated`")
        self.work = work
        self.numbers = {region: number for number, region in enumerate(regions, 1)}
        self.hosts = {region: [f"{region}-{n}" for n in range(1, count + 1)] for region, count in regions.items()}
        self.addresses: dict[str, str] = {}
        run(["ip", "link", "set", "lo", "up"])
        for region in regions:
            self._add_region(region)
        self.pairs = list(rtts_ms)
        for (a, b), rtt_ms in rtts_ms.items():
            self._add_link(a, b, rtt_ms)
        self.route("delay")

    def command(self, host: str, command: Command) -> Command:
        """The command line that runs a command on a host or router."""
        return ["ip", "netns", "exec", host, *command]

    def start(self, host: str, command: Command, log: Path) -> subprocess.Popen[bytes]:
        with log.open("ab") as file:
            return subprocess.Popen(self.command(host, command), stdin=subprocess.PIPE, stdout=file, stderr=file)

    def etc(self, host: str, name: str) -> Path:
        """What is put at this path is /etc/NAME on the host. /etc/NAME must exist here, too; the machine's /etc does not change."""
        folder = Path("/etc/netns", host)
        folder.mkdir(parents=True, exist_ok=True)
        return folder / name

    def subnet(self, region: str) -> str:
        return f"10.0.{self.numbers[region]}.0/24"

    def route(self, link: str) -> None:
        """Sends the packets between regions through the links `delay`, or through `direct` ones."""
        for pair in self.pairs:
            for a, b in itertools.permutations(pair):
                self._ip(a, f"route replace {self.subnet(b)} via 10.0.{self.numbers[b]}.254 dev {link}{self.numbers[b]} onlink")

    @contextmanager
    def dropping(self, *rules: tuple[str, str]) -> Iterator[None]:
        """Each rule names a host or a router, and in the language of nftables the arriving packets that it drops."""
        for place, match in rules:
            chain = f"chain arriving {{ type filter hook prerouting priority 0; {match} drop; }}"
            run(self.command(place, ["nft", "-f", "-"]), f"table ip faults {{\n{chain}\n}}\n")
        try:
            yield
        finally:
            for place in {place for place, _ in rules}:
                run(self.command(place, ["nft", "delete", "table", "ip", "faults"]))

    def between(self, sender: str, receiver: str, match: str = "") -> tuple[str, str]:
        """The rule for packets from one region to another."""
        return receiver, f"ip saddr {self.subnet(sender)} {match}"

    def _ip(self, place: str, *commands: str) -> None:
        run(["ip", "-n", place, "-batch", "-"], "\n".join(commands))

    def _add_region(self, region: str) -> None:
        number = self.numbers[region]
        prefix = f"10.0.{number}"
        run(["ip", "netns", "add", region])
        run(self.command(region, ["sysctl", "net.ipv4.ip_forward=1"]))
        self._ip(region, "link add lan up type bridge", f"address add {prefix}.254/24 dev lan")
        run(["ip", "link", "add", f"lan{number}", "up", "type", "veth", "peer", "clients", "netns", region])
        run(["ip", "address", "add", f"{prefix}.100/24", "dev", f"lan{number}"])
        self._ip(region, "link set clients master lan up")
        for n, host in enumerate(self.hosts[region], 1):
            self.addresses[host] = f"{prefix}.{n}"
            run(["ip", "netns", "add", host])
            self._ip(region, f"link add host{n} master lan up type veth peer eth0 netns {host}")
            self._ip(host, "link set lo up", "link set eth0 up", f"address add {prefix}.{n}/24 dev eth0")
            self._ip(host, f"route add default via {prefix}.254")

    def _add_link(self, a: str, b: str, rtt_ms: float) -> None:
        to_a, to_b = self.numbers[a], self.numbers[b]
        socket, log = self.work / f"link-{to_a}-{to_b}", self.work / "links.log"
        self._ip(a, f"tuntap add delay{to_b} mode tap", "tuntap add far mode tap")
        self.start(a, ["vde_switch", "--hub", "--tap", f"delay{to_b}", "--sock", socket], log)
        until("vde_switch listens", (socket / "ctl").exists)
        self.start(a, ["wirefilter", "-v", f"{socket}:tap://far", "-d", str(rtt_ms / 2)], log)
        self._ip(a, "link set far up")
        until("wirefilter has its device", lambda: "LOWER_UP" in run(["ip", "-n", a, "link", "show", "far"]))
        self._ip(a, "link set far down", f"link set far netns {b} name delay{to_a}")
        self._ip(a, f"link add direct{to_b} type veth peer direct{to_a} netns {b}")
        for router, other in (a, to_b), (b, to_a):
            self._ip(router, f"link set delay{other} txqueuelen 10000 up", f"link set direct{other} up")
