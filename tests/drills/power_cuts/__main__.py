"""Cuts the power of real nodes with journals, again and again, under transfers, jobs and keys that expire.

All nodes are killed at a random moment: also during a rewrite, and again right after their start. Then their files lose
what wasn't synced, by the record of a preloaded library: ends are cut off, sectors are zeroed, new files vanish, and
deleted ones come back. In some rounds only the processes die. In others one node stays away, and another may survive.
The drill fails if:

  - the cluster doesn't start by itself, or a majority takes over 10 s;
  - of three nodes, a write is missing that the survivor had;
  - a transaction is half done;
  - a write or an undelivered job is missing that was acknowledged over 2 s before the kill; over 1 s if only the
    processes died. If a busy machine held a client up for over 0.3 s just then, that wait is added;
  - one is missing from before `journal.loss_at_start.complete_until_ms` of /v1/cluster;
  - a version repeats, or a time to live hasn't counted the outage;
  - a file is set aside, except by a node that returns late after a cut of all nodes;
  - a folder has over six times its node's data and 32 MiB;
  - nodes that are left alone keep old files. They are left alone at the end, and when a folder has over 6 files.

Where the load average exceeds twice the processors, the 10 s and the drill's own waits grow with it.

With --sync-always the nodes have `sync = "always"`, and no acknowledged write or job may be missing. Further cuts then
come while a node is filled, and during a rolling restart.

It needs cc, and a program that is linked dynamically. Exit status: 0 passed, 1 failed, 2 wrong usage.
"""

import argparse
import pathlib
import shutil
import statistics
import sys

from tests.drills.power_cuts.drill import KINDS, MIB, POWER_BOUND, PROCESS_BOUND, SYNCED_KINDS, Drill, Outcome
from tests.drills.power_cuts.loads import Expiring
from tests.drills.power_cuts.nodes import Nodes
from tests.harness.checks import Failure
from tests.harness.command_line import add_number, make_work_folder
from tests.harness.processes import exit_at_signals
from tests.harness.table import Table

EXAMPLES = """the table:
  missing          acknowledged writes that were gone after the start
  loss             how long before the kill the oldest of them was acknowledged
  named            the most that was lost, by the cluster's word; - if that word is about its life between two cuts
  bound            the loss that was allowed
  replies          the requests that were acknowledged in the last second before the kill
  start            until all nodes were ready
  files, MiB       the most in one folder, at the kill

examples:
  python3 -m tests.drills.power_cuts target/debug/jumpgate                    each kind of cut once, in a minute
  python3 -m tests.drills.power_cuts target/release/jumpgate --cuts 200 --nodes 5
  python3 -m tests.drills.power_cuts target/debug/jumpgate --lying-disk 1.5   must fail, within about a minute
  python3 -m tests.drills.power_cuts target/debug/jumpgate --sync-always --cuts 10
  python3 -m tests.drills.power_cuts target/debug/jumpgate --sync-always --lying-disk 1.5   must fail, too
"""


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=EXAMPLES, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("program", help="the path of jumpgate")
    add_number(parser, "--cuts", len(KINDS), "each takes about 5 s")
    add("--sync-always", action="store_true", help='with `sync = "always"`, so that nothing may be lost')
    add("--only-majorities", action="store_true", help="only the kinds of cut after which a node stays away")
    add("--nodes", type=int, choices=(3, 5), default=3, help="3 by default")
    add(
        "--lying-disk",
        type=float,
        default=0,
        metavar="SECONDS",
        help="ignore the syncs of the last seconds, to test the drill",
    )
    add(
        "--logs",
        type=pathlib.Path,
        metavar="FOLDER",
        help="where to make the folder of logs, which stays after a failure",
    )
    options = parser.parse_args()
    for program in (options.program, "cc"):
        if not shutil.which(program):
            parser.error(f"{program} is no program")
    return options


def run_cuts(drill: Drill, cuts: int) -> list[Outcome]:
    times = [(f"{title}, ms", ",.0f") for title in ("loss", "named", "bound", "start")]
    table, outcomes = (
        Table(("cut", "d"), "what dies", ("replies", ","), ("missing", ","), *times, ("files", "d"), ("MiB", ".0f")),
        [],
    )
    for nth in range(1, cuts + 1):
        for node in drill.nodes.nodes:
            drill.nodes.add_to_log(node, f"the load before cut {nth} begins")
        outcomes.append(it := drill.cut())
        millis = [seconds and seconds * 1000 for seconds in (it.loss, it.named, it.bound, it.start_seconds)]
        table.row(nth, it.kind.name, it.last_replies, it.missing, *millis, it.files, it.folder_bytes / MIB)
    drill.leave_alone()
    return outcomes


def summarize(drill: Drill, outcomes: list[Outcome]) -> None:
    print()
    for title, kept_power in (("Power cuts", False), ("Only the processes died", True)):
        if losses := [it.loss * 1000 for it in outcomes if it.kept_power == kept_power]:
            print(
                f"{title}: {len(losses)}. Largest loss {max(losses):,.0f} ms, "
                f"median {statistics.median(losses):,.0f} ms."
            )
    if excused := sum(it.loss > (PROCESS_BOUND if it.kept_power else POWER_BOUND) for it in outcomes):
        print(f"Losses that passed only because clients were held up, too: {excused}.")
    print(
        "Files:",
        ", ".join(f"{count} {kind}" for kind, count in drill.damages.most_common()) or "none changed",
        end=".\n",
    )
    fullest = max(outcomes, key=lambda it: it.folder_bytes)
    print(
        f"The fullest folder had {fullest.folder_bytes / MIB:.0f} MiB, for {fullest.data_bytes / MIB:.0f} MiB of data."
    )
    error = max(load.largest_error for load in drill.loads if isinstance(load, Expiring))
    print(f"Times to live were off by {error * 1000:,.0f} ms at most.")


def main() -> int:
    options, nodes = parse_options(), None
    exit_at_signals()
    work = make_work_folder("power-cuts-", options.logs)
    try:
        nodes = Nodes(options.program, work, options.nodes, options.sync_always)
        kinds = SYNCED_KINDS if options.sync_always else KINDS
        drill = Drill(nodes, options.lying_disk, [it for it in kinds if it.has_absentee or not options.only_majorities])
        outcomes = run_cuts(drill, options.cuts)
        summarize(drill, outcomes)
        # It harms no data, so the other cuts have run first.
        if large := [str(nth) for nth, it in enumerate(outcomes, 1) if it.has_large_folder]:
            raise Failure(f"a folder was too large at these cuts: {', '.join(large)}")
    except (Failure, OSError) as error:
        print(f"\nFAILED, with logs and journals in {work}:\n{error}")
        return 1
    finally:
        if nodes:
            nodes.stop()
    shutil.rmtree(work)
    print(f"All {options.cuts} cuts have passed.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
