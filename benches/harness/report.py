"""Prints results: tables, and single figures beside their goals."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from harness.servers import ERRORS


@dataclass
class Figure:
    """An infinite value is a wait that has reached its time limit."""

    what: str
    value: float
    at_most: float | None = None
    at_least: float | None = None

    def report(self) -> bool:
        """Prints the figure beside its goal, and returns whether that is met."""
        is_met = math.isfinite(self.value)
        goal = ""
        if self.at_most is not None:
            goal = f"at most {number(self.at_most)}"
            is_met &= self.value <= self.at_most
        if self.at_least is not None:
            goal = f"at least {number(self.at_least)}"
            is_met &= self.value >= self.at_least

        verdict = "ok" if goal else ""
        print(f"  {self.what:48}{number(self.value):>10}   {goal:18}{verdict if is_met else 'MISSED'}".rstrip(), flush=True)
        return is_met


def report_row(figures: Iterable[Figure]) -> bool:
    """Prints the figures of a benchmark's row as they come. Returns whether all meet their goals, and nothing has failed."""
    try:
        verdicts = [figure.report() for figure in figures]
    except ERRORS as error:
        print(f"  FAILED: {error}", flush=True)
        return False
    return all(verdicts)


def number(value: float) -> str:
    """Three digits, or all that stand before the point."""
    if math.isinf(value):
        return "time limit"
    return f"{value:,.0f}" if abs(value) >= 100 else f"{round(value, 3):.3g}"


def percentile(samples: Iterable[float], percent: int) -> float:
    ordered = sorted(samples) or [0]
    return ordered[len(ordered) * percent // 100]


def print_table(heading: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Prints Markdown whose columns line up, so that it suits both a terminal and the manual."""
    widths = [max(map(len, column)) for column in zip(heading, *rows, strict=True)]

    def print_row(cells: Sequence[str]) -> None:
        others = (cell.rjust(width) for cell, width in zip(cells[1:], widths[1:], strict=True))
        print("|", " | ".join([cells[0].ljust(widths[0]), *others]), "|", flush=True)

    print_row(heading)
    print_row(["-" * widths[0], *("-" * (width - 1) + ":" for width in widths[1:])])
    for row in rows:
        print_row(row)
