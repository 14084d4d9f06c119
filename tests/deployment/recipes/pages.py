"""Reads snippets out of the manual."""

import re
import textwrap

from tests.harness.processes import ROOT

DOCS = ROOT / "docs"


class Page:
    def __init__(self, path: str) -> None:
        self.sections: dict[str, str] = {}
        heading, is_code = "", False
        for line in (DOCS / path).read_text().splitlines(keepends=True):
            is_code ^= line.lstrip().startswith("```")
            if line.startswith("#") and not is_code:
                heading = line.strip("# \n")
            self.sections[heading] = self.sections.get(heading, "") + line

    def blocks(self, heading: str) -> list[str]:
        found = re.findall(r"```\w+\n(.*?) *```", self.sections[heading], re.DOTALL)
        return [textwrap.dedent(block) for block in found]

    def code(self, heading: str) -> str:
        (block,) = self.blocks(heading)
        return block

    def rows(self, heading: str) -> dict[str, str]:
        """The other cells of a table's rows, by the first cell."""
        _titles, *rows = re.findall(r"^\| (.*?) \| (.*) \|$", self.sections[heading], re.MULTILINE)
        return dict(rows)


RECIPES = Page("guides/client-recipes.md")
PROXIES = Page("operating/proxies.md")
PRODUCTION = Page("operating/production.md")
