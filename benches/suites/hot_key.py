"""Scripts and transactions on one key, beside Redis with a replica.

100 clients call a rate limiter's script on one key. Then one client repeats a MULTI beside eight that INCR its key. The
run fails if a client sees an error, or if a count is skipped or given twice. The table has medians of the rounds. Its
ratios are to the first row of the same load, round by round. Needs redis-server.
"""

import contextlib
import os
import select
import socket
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Callable
from statistics import median
from typing import NamedTuple

from benches.measuring.jumpgate import DATABASE
from benches.measuring.launcher import Launcher
from benches.measuring.limiter import LIMITER_CALL, LIMITER_KEY, LIMITER_SCRIPT
from benches.measuring.options import add_common
from benches.measuring.rounds import median_ratio
from benches.measuring.usage import Meter, Processes
from tests.harness.checks import Failure
from tests.harness.resp import ask, command
from tests.harness.table import Table

# A request, and the number of lines of its replies.
Call = tuple[bytes, int]


class Target(NamedTuple):
    name: str
    servers: Processes
    port: int
    waits: bool = False  # `WAIT 1 0` follows each call in the same packet

    def call(self, request: bytes, lines: int) -> Call:
        return (request + command(b"WAIT", b"1", b"0"), lines + 1) if self.waits else (request, lines)


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, several_programs=True, rounds=5, seconds=2.0)
    parser.add_argument("--only", default="", metavar="TEXT", help="only the loads with this in their names")


def run(options: Namespace) -> None:
    with Launcher() as launcher:
        targets = start(launcher, options.jumpgate)
        table = Table(
            "load", "store", ("calls a second", ",.0f"), ("ratio", ".2f"), ("cost in µs", ".2f"), ("ratio", ".2f")
        )
        for name, load in (it for it in [("limiter", limiter), ("MULTI beside INCR", multi)] if options.only in it[0]):
            rounds = [[measure(load, it, options.seconds) for it in targets] for _ in range(options.rounds)]
            first_rates, first_costs = zip(*(it[0] for it in rounds), strict=False)
            for target, results in zip(targets, zip(*rounds, strict=False), strict=False):
                rates, costs = zip(*results, strict=False)
                rate = median(rates), median_ratio(rates, first_rates)
                table.row(name, target.name, *rate, median(costs), median_ratio(costs, first_costs))


def start(launcher: Launcher, programs: list[str]) -> list[Target]:
    redis = launcher.redis_with_replica()
    targets = [Target("Redis with `WAIT 1`", *redis, waits=True), Target("Redis", *redis)]
    for program in programs:
        jumpgate = launcher.jumpgate(program)
        ports = [("cluster", "/v1", jumpgate.cluster.redis_port)]
        # Older releases have no databases.
        if "redis_standalone" in (jumpgate.cluster.work / "cluster.toml").read_text():
            ports.append(("standalone", DATABASE, jumpgate.cluster.standalone_port))
        for kind, space, port in ports:
            name, node = f"{os.path.basename(program)}, {kind} port", jumpgate.primary(space, LIMITER_KEY.decode())
            targets.append(Target(f"{name}, at the primary", jumpgate.servers, port(node)))
            targets.append(Target(f"{name}, at another node", jumpgate.servers, port(node % 3 + 1)))
    return targets


def measure(load: Callable[[Target, float], tuple[int, float]], target: Target, seconds: float) -> tuple[float, float]:
    """The rate and the cost. A load returns the number of all its calls, and the rate of those that it is about."""
    with Meter(target.servers) as meter:
        ask(target.port, "DEL", LIMITER_KEY)
        calls, rate = load(target, seconds)
    return rate, meter.cost(calls)


def limiter(target: Target, seconds: float) -> tuple[int, float]:
    ask(target.port, "SCRIPT", "LOAD", LIMITER_SCRIPT)
    call = target.call(command(*LIMITER_CALL), 1)
    replies, took = repeat(target, [call] * 100, seconds)
    counts = [line for lines in replies for line in lines[:: call[1]]]
    check_counts(target, counts)
    return len(counts), len(counts) / took


def multi(target: Target, seconds: float) -> tuple[int, float]:
    add = command(b"INCR", LIMITER_KEY)
    both, single = target.call(command(b"MULTI") + add + add + command(b"EXEC"), 6), target.call(add, 1)
    (own, *others), took = repeat(target, [both] + [single] * 8, seconds)
    earlier, later = own[4 :: both[1]], own[5 :: both[1]]
    if any(int(first[1:]) + 1 != int(second[1:]) for first, second in zip(earlier, later, strict=False)):
        raise Failure(f"{target.name}: an INCR came between those of a MULTI")
    singles = [line for lines in others for line in lines[:: single[1]]]
    check_counts(target, earlier + later + singles)
    return len(earlier) + len(singles), len(earlier) / took


def check_counts(target: Target, lines: list[bytes]) -> None:
    counts = sorted(int(line[1:]) for line in lines)
    if counts != list(range(1, len(counts) + 1)) or int(ask(target.port, "GET", LIMITER_KEY)) != len(counts):
        raise Failure(f"{target.name}: the {len(counts)} counts are not exact")


def repeat(target: Target, calls: list[Call], seconds: float) -> tuple[list[list[bytes]], float]:
    """A client repeats each call. The lines that each has got, and the time. Only lines are counted, which is quick."""
    with contextlib.ExitStack() as stack:
        poll, clients = stack.enter_context(select.epoll()), dict[int, tuple[socket.socket, bytes, int, list[bytes]]]()
        for request, lines in calls:
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", target.port)))
            poll.register(connection, select.EPOLLIN)
            clients[connection.fileno()] = connection, request, lines, []
        began, missing_lines = time.monotonic(), {number: it[2] for number, it in clients.items()}
        for connection, request, _, _ in clients.values():
            connection.sendall(request)
        while missing_lines:
            ready, goes_on = poll.poll(10), time.monotonic() < began + seconds
            if not ready:
                raise Failure(f"{target.name}: no reply for ten seconds")
            for number, _ in ready:
                connection, request, lines, received = clients[number]
                received.append(more := connection.recv(4096))
                if not more or b"-" in more:
                    raise Failure(f"{target.name}: a client has got {more!r}")
                if missing := missing_lines.pop(number) - more.count(b"\n"):
                    missing_lines[number] = missing
                elif goes_on:
                    missing_lines[number] = lines
                    connection.sendall(request)
        return [b"".join(it[3]).split() for it in clients.values()], time.monotonic() - began
