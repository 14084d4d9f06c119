"""How many round trips between servers a pipeline waits for, beside Redis with a replica and `WAIT 1`.

One client sends each pipeline whole, with and without a delay on the links between the servers. The table has the
difference of the median times, divided by the delay of one round trip. Redis gets one `WAIT` at the end of a pipeline
that writes. Needs redis-server.
"""

import contextlib
import os
import time
from argparse import ArgumentParser, Namespace
from statistics import median
from typing import NamedTuple, cast

from benches.measuring.launcher import Launcher
from benches.measuring.limiter import LIMITER_CALL, LIMITER_SCRIPT
from benches.measuring.options import add_common
from tests.harness.checks import Failure
from tests.harness.command_line import add_number
from tests.harness.links import Link, LinkedCluster
from tests.harness.resp import Connection, ask, encode
from tests.harness.table import Table

Commands = list[list[object]]


def repeated(count: int, *commands: str) -> Commands:
    """Each repetition has its number in place of `#`."""
    return [[*command.replace("#", str(nth)).split()] for nth in range(count) for command in commands]


PIPELINES: dict[str, Commands] = {
    "`GET`": repeated(1, "GET key#"),
    "`SET`": repeated(1, "SET key# value"),
    "1,000 `GET`s": repeated(1000, "GET missing#"),
    "1,000 `SET`s": repeated(1000, "SET key# value"),
    "1,000 `SET`s of 1 KB": repeated(1000, "SET key# " + "v" * 1000),
    "100 pairs of `SET` and `PING`": repeated(100, "SET key# value", "PING"),
    "100 transactions": repeated(100, "MULTI", "INCR count#", "EXPIRE count# 600", "EXEC"),
    "100 transactions on one queue": repeated(100, "MULTI", "SADD queues mail", "LPUSH mail job#", "EXEC"),
    "100 scripts": [[*LIMITER_CALL]] * 100,
}


class Target(NamedTuple):
    name: str
    port: int
    links: list[Link]
    needs_wait: bool = False


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, several_programs=True, rounds=5)
    add_number(parser, "--delay", 20.0, "milliseconds of a round trip; far more than a pipeline's own time")


def run(options: Namespace) -> None:
    with Launcher() as launcher:
        targets = start(launcher, options.jumpgate)
        table = Table("pipeline", *((target.name, ".1f") for target in targets))
        for name, commands in PIPELINES.items():
            table.row(name, *(trips(target, commands, options.delay / 1000, options.rounds) for target in targets))


def start(launcher: Launcher, programs: list[str]) -> list[Target]:
    redis, link = launcher.redis_with_linked_replica()
    targets = [Target("Redis with `WAIT 1`", redis.port, [link], needs_wait=True)]
    for program in programs:
        jumpgate = launcher.jumpgate(program, kind=LinkedCluster)
        links = list(cast("LinkedCluster", jumpgate.cluster).links.values())
        for place, node in [("at the primary", jumpgate.primary()), ("at another node", jumpgate.bystander())]:
            name = f"{os.path.basename(program)} {place}"
            targets.append(Target(name, jumpgate.cluster.standalone_port(node), links))
    for target in targets:
        ask(target.port, "SCRIPT", "LOAD", LIMITER_SCRIPT)
    return targets


def trips(target: Target, commands: Commands, delay: float, rounds: int) -> float:
    if target.needs_wait and commands[0][0] != "GET":
        commands = [*commands, ["WAIT", 1, 0]]
    times = []
    with contextlib.closing(Connection(target.port)) as connection:
        for round_trip in (0, delay):
            for link in target.links:
                link.delay = round_trip / 2
            times.append(median(seconds(connection, commands) for _ in range(rounds)))
    return max(0, times[1] - times[0]) / delay


def seconds(connection: Connection, commands: Commands) -> float:
    request = encode(commands)
    began = time.monotonic()
    connection.socket.sendall(request)
    for words in commands:
        if error := connection.read().error:
            raise Failure(f"{words[0]} was refused: {error}")
    return time.monotonic() - began
