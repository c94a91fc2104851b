"""Draws columns of the tables as bars. A bar is the median, and its line spans all turns."""

import statistics
from html import escape
from typing import NamedTuple

from report.page import figure
from report.results import Table


class Panel(NamedTuple):
    title: str
    table: str
    column: str


# Each row of a picture has two panels.
PICTURES = {
    "benchmarks-regions.svg": [
        Panel("Median latency of a write in eu-west, ms (less is better)", "latency", "eu-west, p50"),
        Panel("Writes a second, in three regions together", "rate", "writes a second"),
        Panel("Longest pause of writes, s (less is better)", "failover", "longest pause, s"),
        Panel("Catching up on a link of 100 Mbit/s, Mbit/s of values", "catch-up", "Mbit/s of values"),
    ],
    "benchmarks.svg": [
        Panel("New keys of 1 KiB a second, 64 clients", "etcd-inserts", "a second"),
        Panel("Reads of 1 KiB a second, 64 clients", "etcd-reads", "a second"),
        Panel("SET of 100 bytes a second, 50 clients", "redis", "SET"),
        Panel("GET of 100 bytes a second, 50 clients", "redis", "GET"),
        Panel("SET a second, in pipelines of 16", "redis", "SET, pipelined"),
        Panel("GET a second, in pipelines of 16", "redis", "GET, pipelined"),
    ],
}
PEERS = ("etcd", "Redis", "Valkey", "Kvrocks")
PANEL_WIDTH, LABEL_WIDTH, BAR_WIDTH, LINE, MARGIN = 520, 275, 165, 22, 20


def draw(panels: list[Panel], tables: dict[str, Table]) -> str:
    shapes = []
    top = LINE + 8
    for pair in zip(panels[::2], panels[1::2], strict=True):
        for place, panel in enumerate(pair):
            shapes.append(f'<g transform="translate({MARGIN + place * PANEL_WIDTH} {top})">')
            shapes += [f'<text font-weight="bold">{escape(panel.title)}</text>', *bars(panel, tables.get(panel.table, {})), "</g>"]
        top += LINE * (2 + max(len(tables.get(panel.table, {})) for panel in pair))

    size = f'width="{2 * PANEL_WIDTH + MARGIN}" height="{top - LINE}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="#1c2127">'
    return "\n".join([head, f'<rect {size} fill="#fff"/>', *shapes, "</svg>", ""])


def bars(panel: Panel, table: Table) -> list[str]:
    if not table:
        return [f'<text y="{LINE}">not measured</text>']

    turns = {name: cells[panel.column] for name, cells in table.items()}
    longest = max(map(max, turns.values()))

    shapes = []
    for line, (name, values) in enumerate(turns.items(), start=1):
        y = line * LINE
        median = statistics.median(values)
        least, middle, most = (LABEL_WIDTH + round(value / longest * BAR_WIDTH) for value in (min(values), median, max(values)))
        colour = "#9aa3ab" if name.startswith(PEERS) else "#4a94d0"

        shapes += [
            f'<text y="{y}">{escape(name)}</text>',
            f'<rect x="{LABEL_WIDTH}" y="{y - 12}" width="{middle - LABEL_WIDTH}" height="15" fill="{colour}"/>',
            f'<path d="M{least} {y - 4.5}H{most}" stroke="#1c2127"/>',
            f'<text x="{most + 6}" y="{y}">{figure(median)}</text>',
        ]
    return shapes
