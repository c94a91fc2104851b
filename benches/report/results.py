"""The raw results of one build, with the value of each figure in each turn."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import NamedTuple, Self

# The values of all turns, by the names of their row and their column.
Table = dict[str, dict[str, list[float]]]


class Row(NamedTuple):
    """What one turn adds to a row of a table."""

    table: str
    name: str
    figures: dict[str, float]


@dataclass
class Section:
    """`turns` counts those that have ended well. `busy_percent` is the use of the processors before the section began."""

    scale: float
    busy_percent: int
    missing: list[str]
    turns: int = 0
    failures: list[str] = field(default_factory=list)
    tables: dict[str, Table] = field(default_factory=dict)

    def add_turn(self, rows: list[Row]) -> None:
        self.turns += 1

        for row in rows:
            cells = self.tables.setdefault(row.table, {}).setdefault(row.name, {})
            for column, value in row.figures.items():
                cells.setdefault(column, []).append(round(value, 3))


@dataclass
class Results:
    version: str
    sha256: str
    date: str
    machine: str
    sections: dict[str, Section] = field(default_factory=dict)

    @classmethod
    def read(cls, file: Path) -> Self:
        fields = json.loads(file.read_text(encoding="utf-8"))
        fields["sections"] = {name: Section(**section) for name, section in fields["sections"].items()}
        return cls(**fields)

    def write(self, file: Path) -> None:
        # An interruption must not destroy the sections that are already measured.
        draft = file.with_suffix(".new")
        draft.write_text(json.dumps(asdict(self), indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
        draft.replace(file)
