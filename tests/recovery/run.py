#!/usr/bin/env python3
"""Lets faults overlap on real nodes with journals, and checks what users are promised.

Each case has a cluster of its own, most with 160 MB in 16 databases. If its faults miss their
moment, it begins again. All cases take about four minutes; one that fails may wait a minute more.

The drill runs in a network namespace of its own if it can make one. The case half-connected needs
that, and so root, unshare, ip and nft; otherwise it is left out.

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
sys.path += [str(ROOT / "tests/redis_clients"), str(ROOT / "benches")]

from harness.tools import Failure, exit_at_signals  # noqa: E402

from cases import CASES, Case  # noqa: E402
from ledger import Ledger  # noqa: E402
from machines import Machines  # noqa: E402
from network import isolate  # noqa: E402
from waiting import Missed  # noqa: E402

ATTEMPTS = 6
FAILURES = (Failure, OSError, http.client.HTTPException, subprocess.SubprocessError)
EXAMPLES = """examples:
  python3 tests/recovery/run.py target/release/jumpgate
  python3 tests/recovery/run.py target/debug/jumpgate --cases crash-and-pause waitaof
  python3 tests/recovery/run.py target/release/jumpgate --logs target/drills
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


def attempt(case: Case, program: str, work: pathlib.Path) -> None:
    machines = Machines(program, work, case.nodes, case.setting)
    try:
        ledger = Ledger(machines, case.keys)
        ledger.fill()
        case.play(machines, ledger)
        machines.expect_running()
    except FAILURES:
        machines.note_statuses()
        # A node that has ended explains more than the requests that failed because of it.
        machines.expect_running()
        raise
    finally:
        machines.stop()


def passes(case: Case, program: str, work: pathlib.Path) -> bool:
    """Prints the outcome. Only a missed moment is tried again, never a broken promise."""
    began = time.monotonic()
    for _ in range(ATTEMPTS):
        shutil.rmtree(work, ignore_errors=True)
        work.mkdir()
        try:
            attempt(case, program, work)
        except Missed as reason:
            report(case, f"missed its moment: {reason}")
        except FAILURES as error:
            report(case, f"FAILED in {time.monotonic() - began:.0f} s: {error}")
            return False
        else:
            report(case, f"passed in {time.monotonic() - began:.0f} s")
            shutil.rmtree(work)
            return True
    report(case, f"FAILED: nothing was checked in {ATTEMPTS} attempts")
    return False


def report(case: Case, outcome: str) -> None:
    print(f"{case.name:20}{outcome}", flush=True)


def main() -> int:
    options = parse_options()
    exit_at_signals()
    why_no_firewall = isolate()
    if options.logs:
        options.logs.mkdir(parents=True, exist_ok=True)
    work = pathlib.Path(tempfile.mkdtemp(prefix="recovery-", dir=options.logs)).resolve()
    print(f"Logs: {work}\n", flush=True)
    failed = []
    for case in CASES:
        if case.name not in options.cases:
            continue
        if case.needs_firewall and why_no_firewall:
            report(case, f"left out: {why_no_firewall}")
        elif not passes(case, options.program, work / case.name):
            failed.append(case.name)
    if failed:
        print(f"\nFAILED, with logs and journals in {work}: {' '.join(failed)}")
        return 1
    shutil.rmtree(work)
    print("\nNo case has failed.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
