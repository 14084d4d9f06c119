"""Lets faults overlap on real nodes with journals, and checks what users are promised.

Each case has a cluster of its own, most with 160 MB in 16 databases. If its faults miss their
moment, it begins again. All cases take about four minutes; one that fails may wait a minute more.

The drill runs in a network namespace of its own if it can make one. The case half-connected needs
that, and so root, unshare, ip and nft; otherwise it is left out.

Exit status: 0 passed, 1 failed, 2 wrong usage.
"""

import pathlib
import shutil
import sys
import time

from tests.drills.recovery.cases import CASES, Case, Missed
from tests.harness.command_line import FAILURES, conclude, make_work_folder, parse_options
from tests.harness.journals import JournaledCluster
from tests.harness.ledgers.counters import Ledger
from tests.harness.network import isolate
from tests.harness.processes import exit_at_signals

ATTEMPTS = 6
EXAMPLES = """examples:
  python3 -m tests.drills.recovery target/release/jumpgate
  python3 -m tests.drills.recovery target/debug/jumpgate --cases crash-and-pause waitaof
  python3 -m tests.drills.recovery target/release/jumpgate --logs target/drills
"""


def attempt(case: Case, program: str, work: pathlib.Path) -> None:
    cluster = JournaledCluster(program, work, case.nodes, case.setting)
    try:
        ledger = Ledger(cluster, case.keys)
        ledger.fill()
        case.play(cluster, ledger)
        cluster.expect_running()
    except FAILURES:
        cluster.note_statuses()
        # A node that has ended explains more than the requests that failed because of it.
        cluster.expect_running()
        raise
    finally:
        cluster.stop()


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
    options = parse_options(__doc__, EXAMPLES, {case.name: case.play.__doc__ for case in CASES})
    exit_at_signals()
    why_no_firewall = isolate()
    work = make_work_folder("recovery-", options.logs)
    failed = []
    for case in CASES:
        if case.name not in options.cases:
            continue
        if case.needs_firewall and why_no_firewall:
            report(case, f"left out: {why_no_firewall}")
        elif not passes(case, options.program, work / case.name):
            failed.append(case.name)
    return conclude(work, failed)


if __name__ == "__main__":
    sys.exit(main())
