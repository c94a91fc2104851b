#!/usr/bin/env python3
"""Draws the tables of docs/benchmarks.md: the comparison with etcd, Redis, Valkey and Kvrocks, or one node with more and more data.

Usage: benches/plot.py > docs/benchmarks.svg
       benches/plot.py capacity > docs/capacity.svg
"""

import argparse
from html import escape
from pathlib import Path

Bars = list[tuple[str, str]]

ETCD = "requests a second"
REDIS = "thousand commands a second"
PIPELINED = "thousand commands a second, `-P 16`"
SIZES = "server and data"
# Title, table, column. Each row of the plot has two of them.
COMPARISON = [
    ("Writes a second, 64 clients", ETCD, "writes, 64 clients"),
    ("Reads a second, 64 clients", ETCD, "reads, 64 clients"),
    ("SET, thousands a second", REDIS, "SET"),
    ("GET, thousands a second", REDIS, "GET"),
    ("SET in pipelines of 16, thousands a second", PIPELINED, "SET"),
    ("GET in pipelines of 16, thousands a second", PIPELINED, "GET"),
]
CAPACITY = [
    ("Values loaded a second", SIZES, "loaded a second"),
    ("Values overwritten a second", SIZES, "overwritten a second"),
    ("p99 of an overwrite, ms (less is better)", SIZES, "p99 of an overwrite, ms"),
    ("Bytes written per byte of values (less is better)", SIZES, "bytes written per byte"),
]
PLOTS = {"benchmarks": COMPARISON, "capacity": CAPACITY}
PANEL_WIDTH, PANEL_HEIGHT, LABEL_WIDTH, BAR_WIDTH, LINE = 450, 150, 195, 175, 22


def column(page: str, table: str, name: str) -> Bars:
    """The first cell of each row, with that in the named column."""
    lines = page[page.index(f"| {table} |") :].split("\n\n")[0].splitlines()
    header, _, *rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines]
    return [(row[0], row[header.index(name)]) for row in rows]


def panel(title: str, bars: Bars) -> str:
    values = [float(figure.replace(",", "")) for _, figure in bars]
    shapes = [f'<text font-weight="bold">{escape(title)}</text>']
    for line, ((label, figure), value) in enumerate(zip(bars, values, strict=True), start=1):
        y, width = line * LINE, round(value / max(values) * BAR_WIDTH)
        colour = "#1f6fb2" if label.startswith("Sterna") else "#9aa3ab"
        shapes += [
            f'<text y="{y}">{escape(label)}</text>',
            f'<rect x="{LABEL_WIDTH}" y="{y - 12}" width="{width}" height="15" fill="{colour}"/>',
            f'<text x="{LABEL_WIDTH + width + 6}" y="{y}">{figure}</text>',
        ]
    return "\n".join(shapes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("plot", nargs="?", choices=PLOTS, default="benchmarks")
    panels = PLOTS[parser.parse_args().plot]

    page = (Path(__file__).parent.parent / "docs/benchmarks.md").read_text(encoding="utf-8")
    size = f'width="{2 * PANEL_WIDTH + 20}" height="{len(panels) // 2 * PANEL_HEIGHT + 10}"'
    print(f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="#1c2127">')
    print(f'<rect {size} fill="#fff"/>')
    for number, (title, table, name) in enumerate(panels):
        row, place = divmod(number, 2)
        print(f'<g transform="translate({20 + place * PANEL_WIDTH} {30 + row * PANEL_HEIGHT})">')
        print(panel(title, column(page, table, name)), "</g>", sep="\n")
    print("</svg>")


if __name__ == "__main__":
    main()
