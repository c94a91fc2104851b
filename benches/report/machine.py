"""The machine on which a run takes place."""

import os
import re
import time
from pathlib import Path


def describe() -> str:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return f"{len(os.sched_getaffinity(0))} processors ({model[1] if model else os.uname().machine}) and {memory_gib:.0f} GiB of memory"


def busy_percent() -> int:
    """Watches all processors for a second."""
    idle_before, total_before = ticks()
    time.sleep(1)
    idle, total = ticks()
    return round(100 - 100 * (idle - idle_before) / (total - total_before))


def ticks() -> tuple[int, int]:
    """The idle time and all time of the processors. Waiting for a disk counts as idle."""
    user, nice, system, idle, iowait, irq, softirq, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return idle + iowait, user + nice + system + idle + iowait + irq + softirq + steal
