"""The cost of sixty everyday loads, each at a usual size and at ten times that, beside Redis with a replica.

Clients repeat a load at a database's primary, with one request in flight each. At Redis, `WAIT 1` follows a load that
writes, in the same packet. The table has the ratio of the servers' processor times: the median of the rounds. A ratio
that grows with the size shows a cost that Redis doesn't have. Needs redis-server.
"""

import contextlib
import itertools
import os
import socket
import time
from argparse import ArgumentParser, Namespace
from statistics import geometric_mean, median
from typing import NamedTuple

from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from benches.measuring.rounds import median_ratio
from benches.measuring.usage import Meter, Processes
from benches.suites.sweep.loads import LOADS, SCRIPTS, Load, expand, numbered
from tests.harness.checks import Failure
from tests.harness.resp import Connection, Reply, encode
from tests.harness.table import Table


class Target(NamedTuple):
    servers: Processes
    port: int
    needs_wait: bool = False


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, several_programs=True, rounds=3, seconds=0.2, connections=16)
    parser.add_argument("--only", nargs="+", default=[""], metavar="TEXT", help="only loads with this in their names")


def run(options: Namespace) -> None:
    loads = [load for load in LOADS if any(text in load.name for text in options.only)]
    if not loads:
        raise Failure("no load has that in its name", exit_code=2)
    with Launcher() as launcher:
        targets = [Target(*launcher.redis_with_replica(), needs_wait=True)]
        for program in options.jumpgate:
            jumpgate = launcher.jumpgate(program)
            targets.append(Target(jumpgate.servers, jumpgate.cluster.standalone_port(jumpgate.primary())))
        ratio_columns = [(os.path.basename(program), ".2f") for program in options.jumpgate]
        table = Table("load", ("size", ",d"), ("Redis in µs", ",.1f"), *ratio_columns)
        for load, factor in itertools.product(loads, (1, 10)):
            size = load.size * factor
            drivers = [Driver(target, load, size) for target in targets]
            rounds = [[driver.cost(options) for driver in drivers] for _ in range(options.rounds)]
            of_redis, *others = zip(*rounds, strict=True)
            table.row(load.name, size, median(of_redis), *(median_ratio(costs, of_redis) for costs in others))
        ratios = list(zip(*table.rows, strict=True))[3:]
        table.row("geometric mean", None, None, *map(geometric_mean, ratios))


class Driver:
    """Repeats one load at one store. It only counts the lines of the replies, so that the servers stay busy."""

    def __init__(self, target: Target, load: Load, size: int) -> None:
        self.target = target
        self.name = load.name
        commands = expand(load.commands, size) + [[b"WAIT", b"1", b"0"]] * (target.needs_wait and load.writes)
        self.requests = numbered(encode(commands), size)
        scripts = [["SCRIPT", "LOAD", text] for text in SCRIPTS.values()]
        with contextlib.closing(Connection(target.port)) as connection:
            self.count_lines(connection.pipeline([["FLUSHDB"], *scripts, *expand(load.setup, size), ["WAIT", 1, 0]]))
            connection.socket.sendall(next(self.requests))
            self.lines = self.count_lines([connection.read() for _ in commands])

    def count_lines(self, replies: list[Reply]) -> int:
        count = len(replies)
        for reply in replies:
            if reply.error:
                raise Failure(f"{self.name}: {reply.error}")
            if isinstance(reply.value, list):
                count += self.count_lines(reply.value)
            elif reply.kind == "$" and reply.value is not None:
                count += 1
        return count

    def cost(self, options: Namespace) -> float:
        address = ("127.0.0.1", self.target.port)
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(socket.create_connection(address, 30)) for _ in range(options.connections)]
            self.call_once(clients)
            calls = 0
            with Meter(self.target.servers) as meter:
                end = time.monotonic() + options.seconds
                while time.monotonic() < end:
                    self.call_once(clients)
                    calls += len(clients)
        return meter.cost(calls)

    def call_once(self, clients: list[socket.socket]) -> None:
        for client in clients:
            client.sendall(next(self.requests))
        for client in clients:
            missing = self.lines
            while missing > 0:
                more = client.recv(1 << 18)
                if not more or more[:1] == b"-" and missing == self.lines or b"\n-" in more[:1000]:
                    raise Failure(f"{self.name}: a client has got {more[:200]!r}")
                missing -= more.count(b"\n")
