"""Files of instruction counts that later runs must not exceed.

Counts depend on the compiler, so a file names its rustc.
"""

import pathlib
from collections.abc import Iterable

from tests.harness.checks import Failure
from tests.harness.processes import ROOT, execute, require
from tests.harness.table import Table

Counts = Iterable[tuple[str, int]]


def rustc() -> str:
    return execute(require("rustc", "install Rust with rustup"), "--version", cwd=ROOT).stdout.strip()


def update_command(suite: str) -> str:
    return f"benches/run.py {suite} --update"


def write(path: pathlib.Path, suite: str, counts: Counts) -> None:
    text = f"# Instructions per operation; {update_command(suite)} writes this file.\n# {rustc()}\n"
    text += "".join(f"{operation} {count}\n" for operation, count in counts)
    path.write_text(text)
    print(text, end="")


def read(path: pathlib.Path) -> dict[str, int]:
    """Fails with the exit code 3 if the file is of another rustc."""
    lines = path.read_text().splitlines()
    if f"# {rustc()}" not in lines:
        theirs = next((it[2:] for it in lines if it.startswith("# rustc")), "an unknown rustc")
        raise Failure(f"nothing was compared, because the baseline is of {theirs}, and this is {rustc()}", exit_code=3)
    return {name: int(count) for name, count in (it.rsplit(" ", 1) for it in lines if it and not it.startswith("#"))}


def compare(suite: str, counts: Counts, known: dict[str, int], tolerated_percent: int) -> None:
    table = Table("operation", ("instructions", "d"), ("baseline", "d"), ("difference in %", "+.1f"), "note")
    problems = []
    for operation, count in counts:
        if operation not in known:
            table.row(operation, count, None, None, "not in the baseline")
            problems.append(f"{operation} is new, so write the baseline anew: {update_command(suite)}")
            continue
        percent = 100 * (count - known[operation]) / known[operation]
        table.row(operation, count, known[operation], percent, "WORSE" if percent > tolerated_percent else "")
        if percent > tolerated_percent:
            problems.append(f"{operation} takes over {tolerated_percent} % more instructions than the baseline says")
    if problems:
        raise Failure("\n".join(problems))
