"""Sends the request that costs most for its bytes to a node of 256 MiB, for each route and each Redis command.

Each row gets a new node. One client halves its request, from the protocol's limit on, until the node takes it. Then
100 clients send that, or a sixteenth of it. They read late, and leave early. A row fails if:

  - the node ends;
  - the lone client is served at no size, or a client gets an error that is no clear refusal;
  - a small read beside them is refused or gets no answer;
  - the resident memory exceeds the data and what the pool was charged by more than the margin;
  - the pool's memory doesn't come back.

The drill also fails if a route or a command is neither in a row nor listed as short.
It needs the right to make cgroups below its own. Exit status: 0 passed, 1 failed, 2 wrong usage, 3 no cgroups.
"""

import argparse
import contextlib
import math
import os
import pathlib
import re
import sys
import tempfile
import threading
import time

from tests.drills.costly_requests import commands, routes
from tests.drills.costly_requests.clients import exchange
from tests.drills.costly_requests.row import MIB, Request, Row, commands_for
from tests.drills.small_containers.answers import Kind, kind_of
from tests.drills.small_containers.containers import Containers
from tests.drills.small_containers.trial import PATIENCE
from tests.harness.cgroups import Group, NoCgroups, limited_groups
from tests.harness.checks import Failure, ensure
from tests.harness.cluster import Cluster
from tests.harness.command_line import conclude, make_work_folder
from tests.harness.processes import exit_at_signals
from tests.harness.resp import Connection, ask
from tests.harness.table import Table

EXAMPLES = """the table, in MiB, after one client and after 100:
  resident   the peak of the node's resident memory
  charged    the peak of its pool
  excess     the most that was resident beside the empty node, its data and the charges

examples:
  python3 -m tests.drills.costly_requests target/debug/jumpgate
  python3 -m tests.drills.costly_requests target/debug/jumpgate --only /batch MGET --verbose
  python3 -m tests.drills.costly_requests target/debug/jumpgate --nodes 3      at a node that forwards
"""
LIMIT = 256 * MIB
CROWD = 100
# A node keeps about this free of data and charges: the last 15 % of its container, and a part of the program's 48 MiB.
MARGIN = 64 * MIB
# Allocators round and fragment.
RESIDENT_PER_DATA = 1.25
DIVISORS = [1, 2, 4, *(2**power for power in range(3, 21, 2)), 2**20]
# A request that waits longer for memory counts as refused. The node has had to hold it all the same.
LONE_SECONDS = 8
# The metrics show a write within so many seconds.
METRICS_LAG = 0.15
TOO_LARGE = re.compile(
    r"HTTP (413|414)|at most|at once|too (large|long|many|much|big)|(more|longer) than|as many|exceeds|out of range"
    r"|EXECABORT"
)


class Node:
    """The node that gets the requests of one row, and a client that reads a small value there meanwhile."""

    def __init__(self, cluster: Containers, row: Row) -> None:
        self.cluster, self.row, self.data_peak = cluster, row, 0
        self.number = cluster.owners()[-1]
        self.redis_port = cluster.standalone_port(self.number)
        self.port = cluster.http_port(self.number) if row.is_http else self.redis_port
        self.empty_bytes, self.excess_peak = self.resident_peak(), -math.inf
        self.complaints: list[str] = []
        self.is_done = threading.Event()

    def make(self, request: Request, divisor: int) -> bytes:
        sent = request.make(divisor)
        return sent.replace(b"PARTITION", b"%09d" % self.cluster.locate()["partition"]) if len(sent) < 1000 else sent

    def watch(self) -> None:
        try:
            with contextlib.closing(Connection(self.redis_port, timeout=PATIENCE)) as connection:
                while not self.is_done.wait(0.05):
                    value, info = connection.pipeline([("GET", "small"), ("INFO", "memory")])
                    if value.error and kind_of(value.error) is not Kind.LATE:
                        self.complaints.append(f"a small GET has got {value.error}")
                    if found := re.search(rb"used_memory:(\d+)", info.value):
                        self.data_peak = max(self.data_peak, int(found[1]))
        except OSError as error:
            self.complaints.append(f"a small GET has failed: {error!r}")

    def metric(self, name: str) -> int:
        found = re.search(rb"(?m)^jumpgate_%s (\d+)" % name.encode(), self.cluster.wait(self.number, "/metrics"))
        return int(found[1]) if found else 0

    def resident_peak(self) -> int:
        status = pathlib.Path(f"/proc/{self.cluster.nodes[self.number].pid}/status").read_text()
        kibibytes = {name: int(number) for name, number in re.findall(r"(\w+):\s+(\d+) kB", status)}
        return (kibibytes["VmHWM"] - kibibytes["RssFile"]) << 10

    def load(self) -> None:
        """Stores the row's data, in the place of what requests have made of it."""
        with contextlib.closing(Connection(self.redis_port)) as connection:
            for command in [b"FLUSHALL\r\n", *(it for data in self.row.data for it in commands_for(data))]:
                deadline = time.monotonic() + PATIENCE
                while connection.socket.sendall(command) or (error := connection.read().error):
                    ensure(time.monotonic() < deadline, f"the data can't be stored: {error}")
                    time.sleep(0.1)
        time.sleep(METRICS_LAG)
        self.loaded_bytes = self.metric("memory_bytes")

    def settle(self) -> None:
        """Waits until the clients' memory has come back, and restores the data."""
        deadline = time.monotonic() + PATIENCE
        while (used := self.metric("pool_bytes")) > 8 * MIB:
            ensure(time.monotonic() < deadline, f"{used // MIB} MiB of the pool haven't come back")
            time.sleep(0.05)
        time.sleep(METRICS_LAG)
        if not self.row.data or abs(self.metric("memory_bytes") - self.loaded_bytes) > MIB:
            self.load()

    def figures(self) -> list[float]:
        self.check()
        resident, charged = self.resident_peak(), self.metric("pool_peak_bytes")
        excess = resident - self.empty_bytes - RESIDENT_PER_DATA * self.data_peak - charged
        # Otherwise the charge of a later request would cover an earlier one.
        self.excess_peak = max(self.excess_peak, excess)
        return [resident / MIB, charged / MIB, self.excess_peak / MIB]

    def check(self) -> None:
        ensure(not (trouble := [*self.cluster.deaths(), *self.complaints]), "; ".join(trouble[:2]))


def is_refusal(error: str) -> bool:
    is_for_memory = kind_of(error) in (Kind.FULL, Kind.SHORT, Kind.LATE)
    return is_for_memory or error == "no answer" or bool(TOO_LARGE.search(error))


def largest_taken(node: Node, request: Request, is_verbose: bool) -> int:
    """The divisor of the largest request that the node serves, or refuses as the row expects."""
    for divisor in DIVISORS:
        begun = time.monotonic()
        error = exchange(node.port, [node.make(request, divisor)], LONE_SECONDS)[0].error()
        seconds, figures = time.monotonic() - begun, [round(it) for it in node.figures()]
        if is_verbose:
            print(f"    {request.name[:70]} / {divisor}: {seconds:.1f} s {figures} {error[:120]}", flush=True)
        if error.startswith(request.refusal) if request.refusal else not error:
            return divisor
        ensure(is_refusal(error), f"{request.name}: {error[:200] or 'it was served'}")
        node.settle()
    raise Failure(f"{request.name} is served at no size: {error[:200]}")


def press(node: Node, is_verbose: bool, figures: list[float]) -> None:
    """Adds the figures after one client, and those after the crowd."""
    row, bodies = node.row, []
    node.load()
    for request in row.requests:
        divisor = largest_taken(node, request, is_verbose)
        bodies += [node.make(request, divisor), node.make(request, 16 * divisor)]
        node.settle()
    figures += node.figures()
    crowd = exchange(node.port, [bodies[nth % len(bodies)] for nth in range(CROWD)], seconds=3, unread_seconds=1.5)
    node.check()
    node.settle()
    figures += node.figures()
    expected = ("HTTP 40", *(request.refusal for request in row.requests if request.refusal))
    errors = {error for client in crowd if (error := client.error())}
    unclear = [error for error in errors if not is_refusal(error) and not error.startswith(expected)]
    ensure(not unclear, f"the crowd has got no clear refusal: {''.join(unclear[:1])[:200]}")
    ensure(node.excess_peak <= MARGIN, f"more than {MARGIN // MIB} MiB are resident without a charge")


def run_row(options: argparse.Namespace, row: Row, work: pathlib.Path, groups: dict[int, Group], table: Table) -> bool:
    begun, result = time.monotonic(), "ok"
    figures: list[float] = []
    with Containers(options.program, work, groups, LIMIT, None) as cluster:
        node = Node(cluster, row)
        watcher = threading.Thread(target=node.watch)
        watcher.start()
        try:
            press(node, options.verbose, figures)
        except (Failure, OSError) as error:
            result = f"FAILED in {work.name}: {next(cluster.deaths(), error)}"
        node.is_done.set()
    watcher.join()
    table.row(row.name[:70].replace("|", " "), *[*figures, *[None] * 6][:6], time.monotonic() - begun, result)
    return result == "ok"


def without_rows(program: str) -> list[str]:
    """The routes and commands of `program` that the drill knows nothing about."""
    with tempfile.TemporaryDirectory() as work, Cluster(program, work, size=1) as cluster:
        paths = cluster.wait_for_json("/openapi.json")["paths"]
        served = {name.value.decode().upper() for name in ask(cluster.standalone_port(1), "COMMAND", "LIST")}
    operations = (it for methods in paths.values() for it in methods.values() if "operationId" in it)
    served |= {re.sub("(InDatabase|Binary)$", "", operation["operationId"]) for operation in operations}
    known = {name for row in [*routes.ROWS, *commands.ROWS] for name in row.covers}
    known |= {*routes.SHORT.split(), *commands.SHORT.split()}
    return sorted(name for name in served - known if "|" not in name)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=EXAMPLES, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("program", help="the path of jumpgate")
    add("--only", nargs="+", default=[""], metavar="TEXT", help="only rows with a request that has one of these texts")
    add("--nodes", type=int, choices=(1, 3), default=1, help="1 by default; with 3 the requests go to a backup")
    add("--logs", type=pathlib.Path, metavar="FOLDER", help="where to make the folder of logs")
    add("--verbose", action="store_true", help="also show each request of the lone client")
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    os.environ["JUMPGATE_REDIS_HTTP"] = "on"
    exit_at_signals()
    if missing := without_rows(options.program):
        print(f"Add a row to routes.py or commands.py, or list these as short there: {' '.join(missing)}")
        return 1
    rows = [*routes.ROWS, *commands.ROWS]
    chosen = [row for row in rows if any(text in it.name for text in options.only for it in row.requests)]
    try:
        with limited_groups(range(1, options.nodes + 1), LIMIT) as groups:
            logs = make_work_folder("costly-requests-", options.logs)
            sizes = [(title, ".0f") for title in ("resident", "charged", "excess") * 2]
            table = Table("row", *sizes, ("seconds", ".0f"), "result")
            failed = [
                row.covers[0] for row in chosen if not run_row(options, row, logs / str(rows.index(row)), groups, table)
            ]
    except NoCgroups as error:
        print(f"This drill can't make memory cgroups here: {error}", file=sys.stderr)
        return 3
    return conclude(logs, failed)


if __name__ == "__main__":
    sys.exit(main())
