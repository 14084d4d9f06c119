"""Options that several suites have."""

from argparse import ArgumentParser

from tests.harness.command_line import add_number
from tests.harness.processes import ROOT

MEANINGS = {
    "calls": "of one command in one round",
    "connections": "with one request in flight each",
    "keys": "with 128 bytes each",
    "operations": "of each load that doesn't go by time",
    "rounds": "the table has their medians",
    "seconds": "of each load that goes by time",
}


def add_common(parser: ArgumentParser, several_programs: bool = False, **defaults: float) -> None:
    """--jumpgate, and those of `MEANINGS` that are given a default."""
    program, meaning = (
        str(ROOT / "target/release/jumpgate"),
        "the program to measure (default: target/release/jumpgate)",
    )
    count, chosen = ("+", [program]) if several_programs else (None, program)
    parser.add_argument("--jumpgate", nargs=count, default=chosen, metavar="PROGRAM", help=meaning)
    for name, default in defaults.items():
        add_number(parser, f"--{name}", default, MEANINGS[name])
