"""Options that several suites have."""

from argparse import ArgumentParser, ArgumentTypeError

from .tools import ROOT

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
    program, meaning = str(ROOT / "target/release/jumpgate"), "the program to measure (default: target/release/jumpgate)"
    count, chosen = ("+", [program]) if several_programs else (None, program)
    parser.add_argument("--jumpgate", nargs=count, default=chosen, metavar="PROGRAM", help=meaning)
    for name, default in defaults.items():
        add_number(parser, f"--{name}", default, MEANINGS[name])


def add_number(parser: ArgumentParser, name: str, default: float | None, meaning: str) -> None:
    """An option above zero. It is a whole number unless its default is a fraction."""

    def number(text: str) -> float:
        if not (value := float(text) if isinstance(default, float) else int(text)) > 0:
            raise ArgumentTypeError("must be above 0")
        return value

    shown = f" (default: {default:,})" if default else ""
    parser.add_argument(name, type=number, default=default, metavar="N", help=meaning + shown)
