#!/usr/bin/env python3
"""Checks zones and chosen primaries on real nodes: six in three zones, with journals and `replicas = 2`.

Each case has a cluster of its own, and ends by reading back every acknowledged write. All cases
take under two minutes; one that fails may wait some minutes more.

The drill runs in a network namespace of its own if it can make one.

Exit status: 0 passed, 1 failed, 2 wrong usage.
"""

import pathlib
import shutil
import sys
import time

sys.dont_write_bytecode = True
ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / folder) for folder in ("tests/recovery", "tests/power_cuts", "tests/redis_clients", "benches")]

from harness.tools import exit_at_signals  # noqa: E402
from layouts import CASES, Case  # noqa: E402
from sites import Sites  # noqa: E402
from writers import Writes  # noqa: E402

from command_line import FAILURES, conclude, make_work_folder, parse_options  # noqa: E402
from network import isolate  # noqa: E402

EXAMPLES = """examples:
  python3 tests/zones/run.py target/debug/jumpgate
  python3 tests/zones/run.py target/release/jumpgate --cases lose-zones --logs target/drills
"""


def play(case: Case, program: str, work: pathlib.Path) -> int:
    """Returns the number of writes that were read back."""
    sites = Sites(program, work, case.file, case.down)
    try:
        sites.wait_until_settled()
        writes = Writes(sites)
        writes.write_everywhere()
        case.play(sites, writes)
        writes.check()
        sites.expect_running()
        return writes.count()
    except FAILURES:
        sites.note_statuses()
        # A node that has ended explains more than the requests that failed because of it.
        sites.expect_running()
        raise
    finally:
        sites.stop()


def passes(case: Case, program: str, work: pathlib.Path) -> bool:
    """Prints the outcome."""
    began = time.monotonic()
    work.mkdir()
    try:
        count = play(case, program, work)
    except FAILURES as error:
        print(f"{case.name:20}FAILED in {time.monotonic() - began:.0f} s: {error}", flush=True)
        return False
    print(f"{case.name:20}passed in {time.monotonic() - began:.0f} s, with {count} writes", flush=True)
    shutil.rmtree(work)
    return True


def main() -> int:
    options = parse_options(__doc__, EXAMPLES, {case.name: case.play.__doc__ for case in CASES})
    exit_at_signals()
    isolate()
    work = make_work_folder("zones-", options.logs)
    cases = [case for case in CASES if case.name in options.cases]
    failed = [case.name for case in cases if not passes(case, options.program, work / case.name)]
    return conclude(work, failed)


if __name__ == "__main__":
    sys.exit(main())
