"""The core's instructions for each operation, beside benches/baseline.txt.

They hardly depend on the machine, and not at all on its other work, so a change of a few per cent is visible. The run
fails if an operation takes over 5 % more than the baseline. The baseline is for one version of rustc. With another
version nothing is compared, and the exit code is 3. Needs valgrind.
"""

import json
import os
import re
import subprocess
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator

from benches.measuring import baseline
from tests.harness.checks import Failure
from tests.harness.processes import ROOT, execute, require

BASELINE = ROOT / "benches/baseline.txt"
FEW, MANY = 1000, 11_000
TOLERATED_PERCENT = 5


def add_options(parser: ArgumentParser) -> None:
    parser.add_argument("--update", action="store_true", help="write a new baseline, for a commit that says why")


def run(options: Namespace) -> None:
    valgrind = require("valgrind")
    if options.update:
        baseline.write(BASELINE, "instructions", measure(valgrind, build()))
    else:
        known = baseline.read(BASELINE)
        baseline.compare("instructions", measure(valgrind, build()), known, TOLERATED_PERCENT)


def build() -> str:
    """The program with the operations, optimized like the installed one."""
    command = [
        require("cargo", "install Rust with rustup"),
        "build",
        "--locked",
        "--profile",
        "dist",
        "-p",
        "jumpgate-workloads",
    ]
    command += ["--bench", "instructions", "--message-format=json-render-diagnostics"]
    built = subprocess.run(command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
    messages = [json.loads(line) for line in built.stdout.splitlines() if line.startswith("{")]
    programs = [it["executable"] for it in messages if it.get("executable") and it["target"]["name"] == "instructions"]
    if built.returncode != 0 or not programs or not os.access(programs[-1], os.X_OK):
        raise Failure("the program was not built", exit_code=max(built.returncode, 1))
    return str(programs[-1])


def measure(valgrind: str, program: str) -> Iterator[tuple[str, int]]:
    """The difference between two counts leaves the setup out."""

    def count(operation: str, times: int) -> int:
        tool = [valgrind, "--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]
        # The environment is always the same, because its size moves the stack.
        report = execute(*tool, program, operation, times, env={}, cwd=ROOT).stderr
        if not (found := re.search(r"I +refs: +([\d,]+)", report)):
            raise Failure(f"valgrind has counted nothing for {operation}: {report}")
        return int(found[1].replace(",", ""))

    for operation in execute(program).stdout.split():
        yield operation, (count(operation, MANY) - count(operation, FEW)) // (MANY - FEW)
