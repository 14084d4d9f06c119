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

from tests.drills.zones.layouts import CASES, Case
from tests.drills.zones.sites import Sites
from tests.harness.command_line import FAILURES, conclude, make_work_folder, parse_options
from tests.harness.ledgers.keys import Writes
from tests.harness.network import isolate
from tests.harness.processes import exit_at_signals

EXAMPLES = """examples:
  python3 -m tests.drills.zones target/debug/jumpgate
  python3 -m tests.drills.zones target/release/jumpgate --cases lose-zones --logs target/drills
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
