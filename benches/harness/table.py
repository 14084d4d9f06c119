"""Tables in Markdown."""

from collections.abc import Iterable, Sequence
from statistics import median
from typing import Any


class Table:
    """A column is a title, or a title with the format of its numbers. Rows are printed at once, because runs are long."""

    is_first = True

    def __init__(self, *columns: str | tuple[str, str], caption: str = "") -> None:
        titles, self.formats = zip(*((it, "") if isinstance(it, str) else it for it in columns))
        self.rows: list[tuple[Any, ...]] = []
        if not Table.is_first:
            print()
        Table.is_first = False
        if caption:
            print(caption, end="\n\n")
        print("|", " | ".join(titles), "|")
        print("|" + "".join("--:|" if it else "---|" for it in self.formats), flush=True)

    def row(self, *cells: object) -> None:
        self.rows.append(cells)
        texts = ("-" if cell is None else format(cell, it) for cell, it in zip(cells, self.formats, strict=True))
        print("|", " | ".join(texts), "|", flush=True)


def medians(rounds: Iterable[Sequence[float]]) -> list[float]:
    """Of each column."""
    return [median(column) for column in zip(*rounds, strict=True)]


def median_ratio(these: Sequence[float], those: Sequence[float]) -> float:
    """Figures are paired by round, because the machine may be slower in one round than in another."""
    return median(this / that for this, that in zip(these, those, strict=True))
