"""What the command lines of drills share: options, the choice of tests, the folder for logs, and the verdict."""

import argparse
import http.client
import os
import pathlib
import shutil
import subprocess
import tempfile

from tests.harness.checks import Failure

# These errors fail a case. Any other is a mistake in the drill, and ends it.
FAILURES = (Failure, OSError, http.client.HTTPException, subprocess.SubprocessError)


def parse_options(description: str | None, examples: str, cases: dict[str, str | None]) -> argparse.Namespace:
    """The options of a drill with named cases. `cases` maps the name of each case to its line in `--help`."""
    names = list(cases)
    listing = "".join(f"  {name:20}{summary}\n" for name, summary in cases.items())
    parser = argparse.ArgumentParser(
        description=description,
        epilog=f"cases:\n{listing}\n{examples}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("program", help="the path of jumpgate")
    add("--cases", nargs="+", choices=names, default=names, metavar="CASE", help="all by default")
    add("--logs", type=pathlib.Path, metavar="DIR", help="where the logs and journals of failed cases stay")
    options = parser.parse_args()
    if not shutil.which(options.program):
        parser.error(f"{options.program} is no program")
    return options


def add_number(parser: argparse.ArgumentParser, name: str, default: float | None, meaning: str) -> None:
    """Adds an option above zero. It is a whole number unless its default is a fraction."""

    def number(text: str) -> float:
        if not (value := float(text) if isinstance(default, float) else int(text)) > 0:
            raise argparse.ArgumentTypeError("must be above 0")
        return value

    shown = f" (default: {default:,})" if default else ""
    parser.add_argument(name, type=number, default=default, metavar="N", help=meaning + shown)


def is_chosen(name: str) -> bool:
    """Whether a test is to run. The variable ONLY chooses tests by a part of their names."""
    return os.environ.get("ONLY", "") in name


def make_work_folder(prefix: str, logs: pathlib.Path | None) -> pathlib.Path:
    """Makes the folder for the logs and journals of this run, and prints its path."""
    if logs:
        logs.mkdir(parents=True, exist_ok=True)
    work = pathlib.Path(tempfile.mkdtemp(prefix=prefix, dir=logs)).resolve()
    print(f"Logs: {work}\n", flush=True)
    return work


def conclude(work: pathlib.Path, failed: list[str]) -> int:
    """Prints the verdict and returns the exit status. The work folder stays only if a case has failed."""
    if failed:
        print(f"\nFAILED, with logs and journals in {work}: {' '.join(failed)}")
        return 1
    shutil.rmtree(work)
    print("\nNo case has failed.")
    return 0
