"""Prints tables in Markdown."""

from typing import Any


class Table:
    """A column is a title, or a title with the format of its numbers. Runs are long, so each row is printed at once."""

    is_first = True

    def __init__(self, *columns: str | tuple[str, str], caption: str = "") -> None:
        titles = [column if isinstance(column, str) else column[0] for column in columns]
        self.formats = ["" if isinstance(column, str) else column[1] for column in columns]
        self.rows: list[tuple[Any, ...]] = []
        if not Table.is_first:
            print()
        Table.is_first = False
        if caption:
            print(caption, end="\n\n")
        print("|", " | ".join(titles), "|")
        print("|" + "".join("--:|" if spec else "---|" for spec in self.formats), flush=True)

    def row(self, *cells: object) -> None:
        """Prints a row, and keeps it in `rows`. `None` is shown as a dash."""
        self.rows.append(cells)
        texts = ("-" if cell is None else format(cell, spec) for cell, spec in zip(cells, self.formats, strict=True))
        print("|", " | ".join(texts), "|", flush=True)
