"""Replaces functions of the C library in a server, to give it another disk or another clock."""

import subprocess
from collections.abc import Sequence
from pathlib import Path

from harness.servers import Server


def preload(servers: Sequence[Server], source: Path, *compiler_options: str) -> None:
    """Acts from the next start on."""
    library = servers[0].workspace.folder / source.with_suffix(".so").name
    subprocess.run(["cc", "-std=c23", "-O2", "-shared", "-fPIC", *compiler_options, "-o", library, source], check=True)

    for server in servers:
        server.environment["LD_PRELOAD"] = str(library)


def replace_disk(servers: Sequence[Server], variable: str, value: object) -> None:
    """Sets a variable of disk.c, from the next start on."""
    preload(servers, Path(__file__).with_name("disk.c"))
    for server in servers:
        server.environment[variable] = str(value)
