"""Fills nodes that run in small memory cgroups, without swap and without a setting for their memory.

The loads run in turn on one cluster, with FLUSHALL between them. Two loads get a new cluster, and so does the one after
a failure. The loads from `small-keys` to `expiring` have journals: at their end all nodes are killed, and start again
in the same groups. Each load whose name begins with `journal` has a cluster of its own, and its row shows the peaks
after the restart. A load fails if:

  - a node ends, for example because the kernel kills it;
  - a client hangs, or gets an error that is neither a clear refusal nor that of a failover;
  - it stores data and is never refused, or it is one of served_loads.py and is refused;
  - a small GET or pop stops or is refused for lack of memory, or a job of a queue never comes;
  - an acknowledged write is missing or changed, or a node lacks a copy after the restart;
  - the nodes' memory doesn't come back after FLUSHALL, or they take no large write.

It needs the right to make cgroups below its own. Exit status: 0 passed, 1 failed, 2 wrong usage, 3 no cgroups.
"""

import argparse
import pathlib
import re
import resource
import shutil
import sys

from tests.drills.small_containers.answers import Kind
from tests.drills.small_containers.containers import Containers
from tests.drills.small_containers.course import LOADS, RESTARTED, Course
from tests.drills.small_containers.load import MIB, Load
from tests.drills.small_containers.restarts import RESTARTS, RestartCourse
from tests.harness.cgroups import Group, NoCgroups, limited_groups
from tests.harness.command_line import make_work_folder
from tests.harness.processes import exit_at_signals
from tests.harness.table import Table

EXAMPLES = """the table, in MiB and for the fullest node:
  anonymous, total   the peaks of the group's anonymous memory, and of all that counts against its limit
  sockets            the peak of the kernel's buffers for its sockets; only cgroups v2 count them against the limit
  data, share        `used_memory` at the peak of the load and before a kill, and its share of the container
  left               anonymous memory right after the flush
  down               how often a node was declared down, apart from the killed one

examples:
  python3 -m tests.drills.small_containers target/debug/jumpgate --kill
  python3 -m tests.drills.small_containers target/release/jumpgate --nodes 5 --limit 1GiB --kill-in-each
  python3 -m tests.drills.small_containers target/debug/jumpgate --loads scripts slow-readers --verbose
  python3 -m tests.drills.small_containers ./old --limit 2GiB --memory 40MiB      a release that needs the setting
  systemd-run --user --scope -p Delegate=yes python3 -m tests.drills.small_containers …      with cgroups v2
"""


def size(text: str) -> int:
    if not (match := re.fullmatch(r"(\d+)([MG])iB", text)):
        raise argparse.ArgumentTypeError("write it like 256MiB or 1GiB")
    return int(match[1]) << {"M": 20, "G": 30}[match[2]]


def summary(load: type[Load]) -> str:
    """Its docstring on one line."""
    return " ".join(str(load.__doc__).split())


def parse_options() -> argparse.Namespace:
    loads = "".join(f"  {name:18}{summary(stages[0][0])}\n" for name, stages in LOADS.items() if len(stages) == 1)
    loads += "".join(f"  {name:18}{restart.description}\n" for name, restart in RESTARTS.items())
    names = [*LOADS, *RESTARTS]
    epilog = f"loads:\n{loads}  {'together':18}data, and then the clients' loads, all at once\n"
    epilog += f"  {'reversed':18}the same, but clients borrow the memory before the data comes\n\n{EXAMPLES}"
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("program", help="the path of jumpgate")
    add("--nodes", type=int, choices=(3, 5), default=3, help="3 by default")
    add("--limit", type=size, default="256MiB", help="of each cgroup; 256MiB by default")
    add("--loads", nargs="+", choices=names, default=names, metavar="LOAD", help="all by default")
    add(
        "--kill",
        action="store_true",
        help="kill the database's primary at the peak of the last load, and start it later",
    )
    add("--kill-in-each", action="store_true", help="do so in every load")
    add("--victim", choices=("primary", "backup"), default="primary", help="whom to kill; the primary by default")
    add(
        "--written-by",
        metavar="PROGRAM",
        help="an earlier release, which writes the journals that the program starts from",
    )
    add("--memory", metavar="SIZE", help="set `[limits] memory`, for comparisons")
    add("--none-down", action="store_true", help="fail if another node is declared down; needs a quiet machine")
    add(
        "--logs",
        type=pathlib.Path,
        metavar="FOLDER",
        help="where to make the folder of logs, which stays after a failure",
    )
    add("--verbose", action="store_true", help="also show what was served, and the seconds of each phase")
    options = parser.parse_args()
    if not shutil.which(options.program):
        parser.error(f"{options.program} is no program")
    return options


def add_row(table: Table, course: Course) -> None:
    sizes = [None if it is None else it / MIB for it in (*course.peak, course.data_bytes, course.left_bytes)]
    share = course.data_bytes and course.data_bytes / course.cluster.limit
    name, result = course.name + " + kill" * course.has_kill, "FAILED" if course.trial.failures else "ok"
    table.row(
        name, *sizes[:4], share, sizes[4], course.trial.refusals(), course.downs, sum(course.phases.values()), result
    )


def report(course: Course, is_verbose: bool) -> None:
    """What the clients saw, and why the load failed."""
    seen = sorted((who, kind.value, text, count) for (who, kind, text), count in course.trial.seen.items())
    lines = [f"{n:9,}  {who}: {kind}  {text}" for who, kind, text, n in seen if is_verbose or kind != Kind.SERVED.value]
    if is_verbose or course.trial.failures:
        lines.append("  phases: " + ", ".join(f"{name} {seconds:.1f} s" for name, seconds in course.phases.items()))
    if lines:
        print(f"\n{course.name}:", *lines, sep="\n")


def report_failure(course: Course) -> None:
    print(f"FAILED {course.name}, with logs in {course.cluster.work}:", *course.trial.failures, sep="\n  ", flush=True)


def run_loads(options: argparse.Namespace, groups: dict[int, Group], logs: pathlib.Path, courses: list[Course]) -> None:
    sizes = [(title, ".0f") for title in ("anonymous", "total", "sockets", "data")]
    columns = [*sizes, ("share", ".0%"), ("left", ".0f"), ("refusals", ","), ("down", "d"), ("seconds", ".0f")]
    caption = f"{options.nodes} nodes in {options.limit // MIB} MiB each, memory = {options.memory or 'not set'}"
    table, cluster = Table("load", *columns, "result", caption=caption), None
    loads = [name for name in options.loads if name in LOADS]
    try:
        for name in filter(RESTARTS.get, options.loads):
            writer = options.written_by or options.program
            cluster = Containers(writer, logs / name, groups, options.limit, options.memory, has_journals=True)
            courses.append(RestartCourse(cluster, name, options.program))
            courses[-1].run()
            add_row(table, courses[-1])
            cluster.stop()
            cluster = None
        for nth, name in enumerate(loads, 1):
            has_journals = name in RESTARTED
            if cluster and (LOADS[name][0][0].needs_new_nodes or cluster.has_journals != has_journals):
                cluster.stop()
                cluster = None
            work = logs / f"{nth}-{name}"
            cluster = cluster or Containers(options.program, work, groups, options.limit, options.memory, has_journals)
            has_kill = options.kill_in_each or options.kill and nth == len(loads)
            course = Course(cluster, name, options.victim if has_kill else None)
            for node in cluster.nodes:
                cluster.add_to_log(node, f"the load {name} begins")
            courses.append(course)
            course.run()
            if options.none_down and course.downs:
                course.trial.fail(f"a living node was declared down, {course.downs} times")
            add_row(table, course)
            if course.trial.failures:
                # At once, because the whole drill takes long and may be interrupted.
                report_failure(course)
                cluster.stop()
                cluster = None
    finally:
        if cluster:
            cluster.stop()


def main() -> int:
    options, courses = parse_options(), []
    exit_at_signals()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    try:
        with limited_groups(range(1, options.nodes + 1), options.limit) as groups:
            logs = make_work_folder("small-containers-", options.logs)
            run_loads(options, groups, logs, courses)
    except NoCgroups as error:
        print(f"This drill can't make memory cgroups here: {error}", file=sys.stderr)
        return 3
    finally:
        for course in courses:
            report(course, options.verbose)
    if failed := [course for course in courses if course.trial.failures]:
        print()
        for course in failed:
            report_failure(course)
        return 1
    shutil.rmtree(logs)
    print("\nAll loads have passed.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
