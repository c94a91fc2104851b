"""Fills the parts of the manual's page that stand between `<!-- NAME -->` and `<!-- end -->`."""

import math
import re
import statistics

from report.results import Results, Section, Table
from report.sections import SECTIONS

# The first cell of each table's heading.
CORNERS = {
    "latency": "latency, ms",
    "lag": "lag, ms",
    "rate": "full load",
    "failover": "fault",
    "catch-up": "catching up",
    "etcd-writes": "overwrites",
    "etcd-inserts": "writes of new keys",
    "etcd-reads": "reads",
    "redis": "commands a second",
}
IDLE_PERCENT_MAX = 25


def fill(page: str, results: Results) -> str:
    tables = all_tables(results)
    parts = {name: markdown(corner, tables[name]) if name in tables else "This table was not measured." for name, corner in CORNERS.items()}
    parts["run"] = describe(results)

    for name, text in parts.items():
        before, marker, rest = page.partition(f"<!-- {name} -->\n")
        old = re.match(r"(?:(?!<!--).)*<!-- end -->", rest, re.DOTALL)
        if not old:
            raise RuntimeError(f"the page lacks the line <!-- {name} -->, or the <!-- end --> after it")
        page = f"{before}{marker}\n{text}\n\n<!-- end -->{rest[old.end() :]}"
    return page


def all_tables(results: Results) -> dict[str, Table]:
    return {name: table for section in results.sections.values() for name, table in section.tables.items()}


def describe(results: Results) -> str:
    """Names the build and the machine, and everything that makes the run less than complete."""
    counts = sorted({section.turns for section in results.sections.values() if section.turns}) or [0]
    turns = f"{' or '.join(map(str, counts))} {'turn' if counts == [1] else 'turns'}"
    lines = [
        f"Sterna {results.version} was measured on {results.date}. The machine has {results.machine}.",
        f"Each figure is the median of {turns}.",
    ]

    for name in SECTIONS:
        lines += [f"**The section `{name}` {flaw}.**" for flaw in flaws(results.sections.get(name))]
    return "\n".join(lines)


def flaws(section: Section | None) -> list[str]:
    if not section:
        return ["was not measured"]

    found = [f"lacks `{peer}`, which was not installed" for peer in section.missing]
    if section.failures:
        found.append(f"leaves out {len(section.failures)} of its turns, because of failures")
    if section.scale != 1:
        found.append(f"ran with {section.scale:g} times the sizes and times that this page names")
    if section.busy_percent > IDLE_PERCENT_MAX:
        found.append(f"began while other programs used {section.busy_percent} % of the processors")
    return found


def markdown(corner: str, table: Table) -> str:
    columns = list(next(iter(table.values())))
    rows = [[name, *(figure(statistics.median(cells[column])) for column in columns)] for name, cells in table.items()]

    heading, *body = (f"| {' | '.join(cells)} |" for cells in [[corner, *columns], *rows])
    return "\n".join([heading, "|---|" + "---:|" * len(columns), *body])


def figure(value: float) -> str:
    """At most three digits, and two decimals: turns differ by more than that."""
    decimals = min(2, 2 - math.floor(math.log10(value))) if value > 0 else 0
    return f"{round(value, decimals):,.{max(0, decimals)}f}"
