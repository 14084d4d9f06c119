"""The instructions of whole servers for each command, beside Redis'.

callgrind counts the user instructions of all three nodes, with one worker thread each, and those of a Redis with its
replica, whose writes are followed by `WAIT 1`. `jumpgate bench` makes the load: 10,000 random keys, and values of 128
bytes. The servers run about fifty times as slowly as usual, so what they spend at rest in the same time is subtracted,
and the nodes' regular check for damage is put off.

The loads with a worker that waits send the commands of one job after the other, with pauses. So no two jobs share
anything.

With --stages each count is split by the stages of a command's way. A helper, such as the allocator, counts for its
callers.

With --check the run fails if a load takes over 8 % more than benches/counts.txt says. That file is for one version of
rustc. With another version nothing is compared, and the exit code is 3. Needs valgrind, and redis-server unless
--check, --stages or --update is given. Run it while nothing else works: beside builds, counts rise by up to a quarter.
"""

import collections
import contextlib
import pathlib
import re
import shutil
import time
from argparse import ArgumentParser, Namespace
from typing import Any, NamedTuple

from benches.measuring import baseline
from benches.measuring.callgrind import Counter, under_callgrind
from benches.measuring.http_load import send_requests
from benches.measuring.launcher import Launcher
from benches.measuring.limiter import LIMITER_SCRIPT
from benches.measuring.options import add_common
from benches.measuring.stages import STAGES, by_stage
from benches.suites.commands import COMMANDS, ELSEWHERE, JOBS, PRIMARY, READ_SHARES, SPREAD, Target, at
from tests.harness.checks import Failure
from tests.harness.command_line import add_number
from tests.harness.processes import ROOT, execute, running
from tests.harness.resp import Connection, ask
from tests.harness.table import Table

BASELINE = ROOT / "benches/counts.txt"
TOLERATED_PERCENT = 8
ATTEMPTS = 3
KEYS = 10_000
NEW_FIELDS = 10_000_000
REST_SECONDS = 3
HTTP = "HTTP"
# These two get the same load, from `send_requests`.
PLAIN_HTTP, HTTP_COMMAND = "plain request over HTTP", "command over HTTP"
# Connections, and the commands in flight on each.
SHAPES = {"1 connection": (1, 1), "32 connections": (32, 1), "pipelines of 64": (32, 64)}
WAITING, SIDEKIQ, CELERY = "a worker that waits", "Sidekiq's commands", "Celery's commands"
JOB, LONG_JOB = b"j" * 128, b"j" * 1000
# What the producer sends, the worker's pop, and the pipelines that the worker sends on a second connection.
WAITING_JOBS: dict[str, tuple[Any, ...]] = {
    JOBS: ([["LPUSH", "queue", JOB]], ["BRPOP", "queue", 0], []),
    SIDEKIQ: ([["SADD", "queues", "default"], ["LPUSH", "queue", JOB]], ["BRPOP", "queue", 2], []),
    CELERY: (
        [["LPUSH", "queue", LONG_JOB]],
        ["BRPOP", "queue", "queue3", "queue6", "queue9", 1],
        [
            [["MULTI"], ["ZADD", "index", 1, "tag"], ["HSET", "unacked", "tag", LONG_JOB], ["EXEC"]],
            [["MULTI"], ["ZREM", "index", "tag"], ["HDEL", "unacked", "tag"], ["EXEC"]],
        ],
    ),
}
WORKER_WAITS_SECONDS = 0.01
SET_EX = "SET EX"
COUNTED_COMMANDS = COMMANDS | {SET_EX: "SET __key__ __value__ EX 600"}


class Load(NamedTuple):
    command: str
    client: str
    shape: str

    def __str__(self) -> str:
        return ", ".join(self)


LOADS = [
    Load(command, PRIMARY, shape) for command in (*READ_SHARES, "HSET", "ZADD", "limiter", JOBS) for shape in SHAPES
]
LOADS += [Load(command, client, "32 connections") for client in (SPREAD, ELSEWHERE, HTTP) for command in READ_SHARES]
LOADS += [Load(command, client, WAITING) for client in (PRIMARY, ELSEWHERE) for command in WAITING_JOBS]
LOADS += [Load(command, client, "32 connections") for command in READ_SHARES for client in (PLAIN_HTTP, HTTP_COMMAND)]
# These come last, because the keys keep their expiries.
LOADS += [Load(SET_EX, PRIMARY, shape) for shape in SHAPES]


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, calls=1000)
    parser.add_argument(
        "--only", default="", metavar="PATTERN", help="only the loads whose rows match this regular expression"
    )
    add_number(parser, "--functions", None, "also list so many functions of each load, the dearest first")
    parser.add_argument(
        "--output", type=pathlib.Path, metavar="FOLDER", help="keep the counts, for `callgrind_annotate`"
    )
    parser.add_argument("--stages", action="store_true", help="show the stages of each load instead of Redis")
    parser.add_argument("--check", action="store_true", help="compare with benches/counts.txt instead of Redis")
    parser.add_argument("--update", action="store_true", help="write that file anew, for a commit that says why")


class Store:
    """Servers that are being counted, and how each kind of client reaches them."""

    def __init__(self, name: str, options: Namespace, folder: pathlib.Path, targets: dict[str, Target]) -> None:
        self.name, self.options, self.targets = name, options, targets
        for target in targets.values():
            execute(*self.bench(target, 32, 64, 1))
        ask(targets[PRIMARY].port, "SCRIPT", "LOAD", LIMITER_SCRIPT)
        # Otherwise every slowed command would enter the slow log.
        for port in {it.port for it in targets.values()} - {0}:
            ask(port, "CONFIG", "SET", "slowlog-log-slower-than", 10_000_000)
        for command in ("HSET", "ZADD"):
            execute(*self.bench(targets[PRIMARY], 4, 64, 3 * KEYS), "--command", COMMANDS[command])
        self.counter = Counter(targets[PRIMARY].servers, folder, options.stages)
        time.sleep(REST_SECONDS)
        self.rest = self.counter.take()

    def bench(self, target: Target, connections: int, depth: int, count: int, keys: int = KEYS) -> list[object]:
        shape = ["--keys", keys, "--connections", connections, "--batch", depth, "--count", count, "--duration", "10m"]
        return [self.options.jumpgate, "bench", *shape, *target.options]

    def count(self, load: Load) -> collections.Counter[str]:
        """The instructions of one command or job, by function."""
        count = self.send_jobs(load) if load.shape == WAITING else self.send_commands(load)
        loaded = self.counter.take()
        for nth, dump in enumerate(self.counter.last_dumps() if self.options.output else [], 1):
            self.options.output.mkdir(parents=True, exist_ok=True)
            shutil.copy(dump, self.options.output / re.sub(r"\W+", "-", f"{load} {self.name} {nth}"))
        rests = loaded.seconds / self.rest.seconds
        functions = loaded.by_function.keys() | self.rest.by_function.keys()
        return collections.Counter(
            {it: (loaded.by_function[it] - rests * self.rest.by_function[it]) / count for it in functions}
        )

    def send_jobs(self, load: Load) -> int:
        pushes, pop, records = WAITING_JOBS[load.command]
        count: int = self.options.calls // 4
        with contextlib.ExitStack() as stack:
            producer, worker, recorder = (
                stack.enter_context(contextlib.closing(Connection(self.targets[load.client].port))) for _ in range(3)
            )
            waits = [["WAIT", 1, 0]] if self.name == "Redis" else []
            self.counter.begin()
            for _ in range(count):
                worker.send([pop])
                time.sleep(WORKER_WAITS_SECONDS)
                replies = [*producer.pipeline(pushes + waits), worker.read()]
                if replies[-1].value is None or any(
                    reply.error for it in records for reply in recorder.pipeline(it + waits)
                ):
                    raise Failure(f"a job of {self.name} has failed")
        return count

    def send_commands(self, load: Load) -> int:
        target, (connections, depth) = self.targets[load.client], SHAPES[load.shape]
        # Connecting costs about as much as a few commands, so each connection sends many.
        count: int = -(-self.options.calls * (1 if connections == 1 else 4 if depth == 1 else 8) // depth) * depth
        if load.client in (PLAIN_HTTP, HTTP_COMMAND):
            self.counter.begin()
            url, as_command = target.options[-1], load.client == HTTP_COMMAND
            return send_requests(url, load.command, as_command, KEYS, connections, count)
        command = COUNTED_COMMANDS.get(load.command)
        words = ["--command", command] if command else ["--read", READ_SHARES[load.command]]
        # An `HSET` that repeats a field's value replicates less, so each one gets a new field.
        keys = NEW_FIELDS if load.command == "HSET" else KEYS
        words += ["--seed", LOADS.index(load) + 2]
        self.counter.begin()
        with contextlib.ExitStack() as beside:
            if load.command == JOBS:
                pops = self.bench(at(target.servers, target.port), connections, 1, count)
                workers = beside.enter_context(running(*pops, "--command", "BRPOP queue 0"))
            execute(*self.bench(target, connections, depth, count, keys), "--unprepared", *words)
            if load.command == JOBS and workers.wait() != 0:
                raise Failure(f"a worker of {self.name} has failed")
        return count


def start_jumpgate(launcher: Launcher, options: Namespace, clients: set[str]) -> Store:
    folder = launcher.folder()
    jumpgate = launcher.jumpgate(
        options.jumpgate, wrapper=under_callgrind(folder), limits_threads=1, cluster_sync_interval="1h", redis_http="on"
    )
    nodes, ports = jumpgate.servers, jumpgate.cluster
    targets = {
        PRIMARY: at(nodes, ports.standalone_port(jumpgate.primary())),
        ELSEWHERE: at(nodes, ports.standalone_port(jumpgate.bystander())),
        SPREAD: at(nodes, ports.redis_port(1), "--cluster"),
        **dict.fromkeys((HTTP, PLAIN_HTTP, HTTP_COMMAND), Target(nodes, 0, ["--url", jumpgate.url()])),
    }
    return Store("jumpgate", options, folder, {client: targets[client] for client in clients | {PRIMARY}})


def start_redis(launcher: Launcher, options: Namespace) -> Store:
    folder = launcher.folder()
    servers = launcher.redis_with_replica(wrapper=under_callgrind(folder))
    return Store("Redis", options, folder, {PRIMARY: at(*servers, "--wait")})


def run(options: Namespace) -> None:
    loads = [load for load in LOADS if re.search(options.only, str(load))]
    if not loads or options.update and options.only:
        raise Failure("--only matches no load, or is given with --update", exit_code=2)
    known = baseline.read(BASELINE) if options.check else {}
    with Launcher() as launcher:
        jumpgate = start_jumpgate(launcher, options, {load.client for load in loads})
        if options.update:
            baseline.write(BASELINE, "counts", ((str(load), round(jumpgate.count(load).total())) for load in loads))
        elif options.check:
            totals = ((str(load), least_count(jumpgate, load, known.get(str(load), 0))) for load in loads)
            baseline.compare("counts", totals, known, TOLERATED_PERCENT)
        elif options.stages:
            show_stages(loads, jumpgate, options.functions)
        else:
            show(loads, jumpgate, start_redis(launcher, options), options.functions)


def least_count(store: Store, load: Load, known: int) -> int:
    """Other work on the machine makes batches smaller, and counts higher.

    So a count that is too high is taken again.
    """
    counts = [store.count(load).total()]
    while len(counts) < ATTEMPTS and min(counts) > known * (1 + TOLERATED_PERCENT / 100):
        counts.append(store.count(load).total())
    return round(min(counts))


def show(loads: list[Load], jumpgate: Store, redis: Store, functions: int | None) -> None:
    table, rows = (
        Table("command", "client", "load", ("instructions", ",.0f"), ("of Redis", ",.0f"), ("ratio", ".1f")),
        [],
    )
    for load in loads:
        ours, theirs = jumpgate.count(load), redis.count(load) if load.client == PRIMARY else None
        table.row(*load, ours.total(), theirs and theirs.total(), theirs and ours.total() / theirs.total())
        rows += [(f"{load}: {store.name}", counts) for store, counts in ((jumpgate, ours), (redis, theirs)) if counts]
    show_functions(rows, functions)


def show_stages(loads: list[Load], jumpgate: Store, functions: int | None) -> None:
    table, rows = Table("load", *((name, ",.0f") for name in (*STAGES, "all"))), []
    for load in loads:
        counts = jumpgate.count(load)
        table.row(str(load), *by_stage(counts), counts.total())
        rows.append((str(load), counts))
    show_functions(rows, functions)


def show_functions(rows: list[tuple[str, collections.Counter[str]]], functions: int | None) -> None:
    for caption, counts in rows if functions else []:
        table = Table(("instructions", ",.0f"), "function", caption=caption)
        for function, count in counts.most_common(functions):
            table.row(count, f"`{function}`")
