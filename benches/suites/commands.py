"""The cost of commands, as a ratio to Redis' and Valkey's.

`jumpgate bench` makes the load for all stores: random keys, values of 128 bytes, and 32 connections with 1 or 64
commands in flight on each. Each master has a replica, and `WAIT 1` follows its writes; only `jumpgate single` is
compared with a lone server. A ratio is the median of those of the rounds. Needs redis-server and redis-cli.
Valkey is measured if valkey-server is found.
"""

import contextlib
import shutil
from argparse import ArgumentParser, Namespace
from statistics import median
from typing import NamedTuple

from benches.measuring.launcher import Launcher
from benches.measuring.limiter import LIMITER_CALL, LIMITER_SCRIPT
from benches.measuring.options import add_common
from benches.measuring.polling import wait_for
from benches.measuring.rounds import median_ratio
from benches.measuring.usage import Meter, Processes
from tests.harness.checks import Failure
from tests.harness.processes import execute, require, running
from tests.harness.resp import ask
from tests.harness.table import Table

DEPTHS = (1, 64)
# A pipelined command is so much cheaper that its load needs this many times the calls to run as long.
PIPELINED_CALLS = 8
SUBSCRIBERS = 10
JOBS, PUBLISH = "LPUSH with BRPOP", f"PUBLISH to {SUBSCRIBERS}"
SPREAD, PRIMARY, ELSEWHERE = "cluster client", "at the database's primary", "at another node"
READ_SHARES = {"GET": 1, "SET": 0}
# These are sent to the primary alone.
COMMANDS = {
    JOBS: "LPUSH queue __value__",
    "HSET": "HSET hash __key__ __value__",
    "ZADD": "ZADD ranking INCR __number__ __key__",
    "limiter": b" ".join(LIMITER_CALL).decode(),
    PUBLISH: "PUBLISH news __value__",
}


class Target(NamedTuple):
    servers: Processes
    port: int  # of Redis' protocol
    options: list[str]  # those of `jumpgate bench` that name it


def at(servers: Processes, port: int, *options: str) -> Target:
    return Target(servers, port, ["--redis", f"redis://127.0.0.1:{port}", *options])


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, rounds=3, calls=20_000, keys=100_000)
    parser.add_argument("--only", default="", metavar="TEXT", help="only the loads with this in their names")
    parser.add_argument(
        "--client", metavar="PROGRAM", help="the jumpgate that makes the load, if the measured one is older"
    )


def bench(options: Namespace, target: Target, depth: int, count: int) -> list[object]:
    shape = ["--keys", options.keys, "--batch", depth, "--count", count, "--duration", "10m"]
    return [options.client or options.jumpgate, "bench", *shape, *target.options]


def cost(options: Namespace, load: str, target: Target, depth: int) -> float:
    def has_subscribers() -> bool:
        return int(ask(target.port, "PUBSUB", "NUMSUB", "news")[-1].value) == SUBSCRIBERS

    count = max(1, options.calls * (1 if depth == 1 else PIPELINED_CALLS) // depth) * depth
    words = ["--command", COMMANDS[load]] if load in COMMANDS else ["--unprepared", "--read", str(READ_SHARES[load])]
    with Meter(target.servers) as meter, contextlib.ExitStack() as beside:
        if load == "limiter":
            ask(target.port, "SCRIPT", "LOAD", LIMITER_SCRIPT)
        elif load == JOBS:
            # Workers take one job at a time, and wait for no replica. A call is a push with its pop.
            pops = bench(options, at(target.servers, target.port), 1, count)
            workers = beside.enter_context(running(*pops, "--command", "BRPOP queue 0"))
        elif load == PUBLISH:
            for _ in range(SUBSCRIBERS):
                beside.enter_context(running("redis-cli", "-p", target.port, "SUBSCRIBE", "news"))
            wait_for("the subscribers", has_subscribers)
        execute(*bench(options, target, depth, count), *words)
        if load == JOBS and workers.wait() != 0 or load == PUBLISH and not has_subscribers():
            raise Failure(f"a worker has failed, or a subscriber was cut off: {target.options}")
    return meter.cost(count)


def start(launcher: Launcher, options: Namespace, peers: list[str]) -> list[tuple[str, list[Target]]]:
    """Starts all stores, and writes their keys.

    For each kind of client, the targets: jumpgate's, and then its peers'.
    """
    masters = [at(*launcher.redis_with_replica(it), "--wait") for it in peers]
    clusters = [at(*launcher.redis_cluster(it), "--cluster", "--wait") for it in peers]
    jumpgate = launcher.jumpgate(options.jumpgate)
    nodes, ports, primary, leader = jumpgate.servers, jumpgate.cluster, jumpgate.primary(), jumpgate.leader
    at_primary, spread = at(nodes, ports.standalone_port(primary)), at(nodes, ports.redis_port(1), "--cluster")
    lone = [at(*launcher.single(options.jumpgate)), *(at(*launcher.redis(program=it)) for it in peers)]
    for target in (at_primary, spread, *masters, *clusters, *lone):
        execute(*bench(options, target, 1, 1))
    return [
        (SPREAD, [spread, *clusters]),
        (PRIMARY, [at_primary, *masters]),
        (ELSEWHERE, [at(nodes, ports.standalone_port(jumpgate.bystander())), *masters]),
        ("plain client at a follower's cluster port", [at(nodes, ports.redis_port(leader % 3 + 1)), *masters]),
        ("`single`", lone),
        ("HTTP", [Target(nodes, 0, ["--url", jumpgate.url()]), *clusters]),
    ]


def run(options: Namespace) -> Table:
    require("redis-cli")
    peers = ["redis-server", *filter(shutil.which, ["valkey-server"])]
    with Launcher() as launcher:
        clients = start(launcher, options, peers)
        # HTTP has no pipelines.
        plan = [(load, depth, clients if depth == 1 else clients[:-1]) for depth in DEPTHS for load in READ_SHARES]
        plan += [(load, depth, clients[1:2]) for load in COMMANDS for depth in DEPTHS]
        of_peers = [(title, ".1f") for it in peers for title in (f"µs of {it}", "ratio")]
        table = Table("load", ("in flight", "d"), "client", ("µs", ".1f"), *of_peers)
        for load, depth, rows in (it for it in plan if options.only in it[0]):
            # A peer is measured once in a round, however many rows have it.
            distinct = {id(it): it for _, targets in rows for it in targets}
            rounds = [
                {key: cost(options, load, it, depth) for key, it in distinct.items()} for _ in range(options.rounds)
            ]
            for client, targets in rows:
                ours, *theirs = ([costs[id(it)] for costs in rounds] for it in targets)
                table.row(
                    load,
                    depth,
                    client,
                    median(ours),
                    *(x for it in theirs for x in (median(it), median_ratio(ours, it))),
                )
    return table
