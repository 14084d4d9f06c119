"""Runs the programs in `examples` against three real nodes, and kills the leader meanwhile. Pages run in Chromium."""

import pathlib
import sys
import time
from collections.abc import Callable

from tests.harness.command_line import FAILURES, conclude, make_work_folder, parse_options
from tests.harness.processes import exit_at_signals
from tests.http.examples.http_worker import http_worker
from tests.http.examples.local_copy import local_copy
from tests.http.examples.pages import origins, todo

# A case gets the program, and an empty folder for its cluster.
CASES: list[Callable[[str, pathlib.Path], None]] = [
    origins,
    todo,
    local_copy,
    http_worker,
]
EXAMPLES = "example:\n  python3 -m tests.http.examples target/debug/jumpgate --cases todo"


def main() -> int:
    exit_at_signals()
    options = parse_options(__doc__, EXAMPLES, {case.__name__: case.__doc__ for case in CASES})
    work = make_work_folder("jumpgate-examples-", options.logs)
    failed = []
    for case in CASES:
        name, began = case.__name__, time.monotonic()
        if name not in options.cases:
            continue
        (work / name).mkdir()
        try:
            case(options.program, work / name)
            print(f"ok      {name} ({time.monotonic() - began:.1f} s)", flush=True)
        except FAILURES as error:
            print(f"FAILED  {name}: {error}", flush=True)
            failed.append(name)
    return conclude(work, failed)


if __name__ == "__main__":
    sys.exit(main())
