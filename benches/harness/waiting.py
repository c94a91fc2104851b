"""Waits for conditions, with a time limit."""

import math
import time
from collections.abc import Callable

Condition = Callable[[], object]

LIMIT_S = 300
POLL_S = 0.05


def seconds_until(condition: Condition, limit_s: float, poll_s: float = POLL_S) -> float:
    """The seconds until the condition holds, or infinity if the limit comes first."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > limit_s:
            return math.inf
        time.sleep(poll_s)
    return time.monotonic() - began


def wait(what: str, condition: Condition, limit_s: float = LIMIT_S, poll_s: float = POLL_S) -> float:
    """The seconds until the condition holds. Fails if the limit comes first."""
    seconds = seconds_until(condition, limit_s, poll_s)
    if math.isinf(seconds):
        raise RuntimeError(f"waited {limit_s:.0f} s in vain until {what}")
    return seconds
