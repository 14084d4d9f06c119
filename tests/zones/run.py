#!/usr/bin/env python3
"""Checks zones and chosen primaries on real nodes: six in three zones, with journals and `replicas = 2`.

Each case has a cluster of its own, and ends by reading back every acknowledged write. All cases
take under two minutes; one that fails may wait some minutes more.

The drill runs in a network namespace of its own if it can make one.

Exit status: 0 passed, 1 failed, 2 wrong usage.
"""

import argparse
import http.client
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

sys.dont_write_bytecode = True
ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / folder) for folder in ("tests/recovery", "tests/power_cuts", "tests/redis_clients", "benches")]

from harness.tools import Failure, exit_at_signals  # noqa: E402
from layouts import CASES, Case  # noqa: E402
from sites import Sites  # noqa: E402
from writers import Writes  # noqa: E402

from network import isolate  # noqa: E402

FAILURES = (Failure, OSError, http.client.HTTPException, subprocess.SubprocessError)
EXAMPLES = """examples:
  python3 tests/zones/run.py target/debug/jumpgate
  python3 tests/zones/run.py target/release/jumpgate --cases lose-zones --logs target/drills
"""


def parse_options() -> argparse.Namespace:
    names = [case.name for case in CASES]
    listing = "".join(f"  {case.name:20}{case.play.__doc__}\n" for case in CASES)
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog=f"cases:\n{listing}\n{EXAMPLES}",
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
    options = parse_options()
    exit_at_signals()
    isolate()
    if options.logs:
        options.logs.mkdir(parents=True, exist_ok=True)
    work = pathlib.Path(tempfile.mkdtemp(prefix="zones-", dir=options.logs)).resolve()
    print(f"Logs: {work}\n", flush=True)
    cases = [case for case in CASES if case.name in options.cases]
    failed = [case.name for case in cases if not passes(case, options.program, work / case.name)]
    if failed:
        print(f"\nFAILED, with logs and journals in {work}: {' '.join(failed)}")
        return 1
    shutil.rmtree(work)
    print("\nNo case has failed.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
