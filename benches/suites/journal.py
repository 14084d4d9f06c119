"""What the journal costs, and how fast a start from it is, beside Redis' AOF.

writes   `jumpgate bench` sends SETs of 128 bytes to the database's primary, from 32 connections with 1 or 64 in flight
         on each. Redis has a replica, and `WAIT 1` follows its writes; with an AOF both have one, and the cost includes
         the processes that rewrite it. One cluster also holds --rewritten MiB, and is told to rewrite all the time. A
         time is that of a whole pipeline. The table has medians of the rounds; `rewrites` is their sum on all servers.
start    All servers are killed and started: as the writes have left their files, and again after a rewrite. The files
         are in the page cache. Three nodes read at once, and have two copies of each value; Redis is one server. The
         speed is that of one server, from the start of its process to its first answer.

The files lie in TMPDIR, which should be on a disk. Needs redis-server.
"""

import contextlib
import json
import pathlib
import re
import threading
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import Any, NamedTuple

from benches.measuring.jumpgate import NODES, Jumpgate
from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from benches.measuring.polling import wait_for
from benches.measuring.rounds import median_ratio, medians
from benches.measuring.usage import Meter, Processes, children_seconds
from tests.harness.checks import Failure
from tests.harness.command_line import add_number
from tests.harness.processes import execute
from tests.harness.resp import ask
from tests.harness.table import Table

MIB = 1 << 20
DEPTHS = (1, 64)
SMALL, LARGE = 100, 4096
AOF = ("--appendonly", "yes", "--appendfsync", "everysec")


class Store(NamedTuple):
    name: str
    servers: Processes
    ports: list[int]  # of each server; the load goes to the first
    options: tuple[str, ...] = ()  # of `jumpgate bench`
    folder: pathlib.Path | None = None  # of its journals
    always_rewrites: bool = False


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, rounds=3, seconds=3, keys=100_000)
    add_number(parser, "--rewritten", 300, "MiB of values in the cluster that rewrites all the time")
    add_number(parser, "--small", 1_000_000, f"values of {SMALL} bytes that a start reads")
    add_number(parser, "--large", 100_000, f"values of {LARGE} bytes that a start reads")
    parser.add_argument("--only", choices=("writes", "start"), help="only this table")


def run(options: Namespace) -> None:
    if options.only != "start":
        measure_writes(options)
    if options.only != "writes":
        measure_starts(options)


def bench(options: Namespace, port: int, *words: object) -> Any:
    return json.loads(
        execute(options.jumpgate, "bench", "--redis", f"redis://127.0.0.1:{port}", "--json", *words).stdout
    )


def fill(options: Namespace, port: int, keys: int, size: int, *words: str) -> None:
    bench(options, port, "--keys", keys, "--size", size, "--count", 1, "--read", 1, *words)


def persistence(port: int, field: str) -> int:
    """A number of `INFO persistence`; 0 if the server has none."""
    found = re.search(rf"(?m)^{field}:(\d+)", ask(port, "INFO", "persistence").decode())
    return int(found[1]) if found else 0


def wait_for_aof(port: int) -> None:
    wait_for("Redis to write its AOF", lambda: not persistence(port, "aof_buffer_length"))


def settle(store: Store) -> None:
    """Waits for the end of rewrites, which would disturb the next measurement."""

    def is_calm() -> bool:
        has_old_files = store.folder and len(journals(store.folder)) > len(NODES)
        return not has_old_files and not any(persistence(port, "aof_rewrite_in_progress") for port in store.ports)

    wait_for(f"the rewrites of {store.name}", is_calm)


def journals(folder: pathlib.Path) -> list[pathlib.Path]:
    return list(folder.glob("*.journal.[0-9]*"))


def rewrites(store: Store) -> int:
    """A number that rises with each rewrite of a server."""
    if store.folder:
        return sum(
            max(int(it.suffix[1:]) for it in journals(store.folder) if it.name.startswith(f"n{n}.")) for n in NODES
        )
    return sum(persistence(port, "aof_rewrites") for port in store.ports)


def start_jumpgate(
    launcher: Launcher, options: Namespace, name: str, has_journal: bool = True
) -> tuple[Jumpgate, Store]:
    folder = launcher.folder() if has_journal else None
    settings: dict[str, Any] = {"cluster_journal": folder} if folder else {}
    jumpgate = launcher.jumpgate(options.jumpgate, **settings)
    primary = jumpgate.primary()
    ports = [jumpgate.cluster.standalone_port(node) for node in sorted(NODES, key=lambda node: node != primary)]
    return jumpgate, Store(name, jumpgate.servers, ports, folder=folder)


def start_redis(launcher: Launcher, name: str, *settings: str) -> Store:
    redis = launcher.redis_with_replica("redis-server", *settings)
    replica = re.findall(rb"slave0:.*port=(\d+)", ask(redis.port, "INFO", "replication"))[0]
    return Store(name, redis.servers, [redis.port, int(replica)], ("--wait",))


@contextlib.contextmanager
def rewriting(store: Store) -> Iterator[None]:
    """A node that is asked during a rewrite begins the next one as soon as it can."""
    ended = threading.Event()

    def keep_asking() -> None:
        while not ended.is_set():
            for port in store.ports:
                ask(port, "BGREWRITEAOF")
            ended.wait(0.2)

    with ThreadPoolExecutor() as pool:
        asking = pool.submit(keep_asking)
        try:
            yield
        finally:
            ended.set()
        asking.result()


def write(options: Namespace, store: Store, depth: int) -> tuple[float, float, float, int]:
    """The cost of a SET, the p99 in milliseconds, SETs a second, and the rewrites that began."""
    load = ["--keys", options.keys, "--unprepared", "--read", 0, "--batch", depth, "--duration", f"{options.seconds}s"]
    rewrites_before, children_before = rewrites(store), children_seconds(store.servers)
    with rewriting(store) if store.always_rewrites else contextlib.nullcontext(), Meter(store.servers) as meter:
        report = bench(options, store.ports[0], *load, *store.options)
    # A journal that has fallen behind writes less, and would seem cheap.
    if any(b"aof_last_write_status:err" in ask(port, "INFO", "persistence") for port in store.ports):
        raise Failure(f"the disk doesn't keep up with {store.name}")
    begun = rewrites(store) - rewrites_before
    settle(store)
    meter.processor_seconds += children_seconds(store.servers) - children_before
    sets, requests = report["all"], report.get("batches", report["all"])
    return meter.cost(sets["done"]), requests["p99_us"] / 1000, sets["per_second"], begun


def measure_writes(options: Namespace) -> None:
    with Launcher() as launcher:
        plain = start_jumpgate(launcher, options, "jumpgate", has_journal=False)[1]
        journaled = start_jumpgate(launcher, options, "jumpgate, journal")[1]
        large, busy = start_jumpgate(launcher, options, f"jumpgate, journal, rewriting {options.rewritten} MiB")
        fill(options, large.cluster.redis_port(1), options.rewritten * MIB // LARGE, LARGE, "--cluster")
        ours = [plain, journaled, busy._replace(always_rewrites=True)]
        theirs = [start_redis(launcher, "Redis"), start_redis(launcher, "Redis, AOF", *AOF)]
        stores = ours + theirs
        for store in stores:
            fill(options, store.ports[0], options.keys, 128)
            settle(store)
        costs = ("µs a SET", ".1f"), ("ratio to no disk", ".2f")
        table = Table(
            ("in flight", "d"), "store", *costs, ("p99, ms", ".2f"), ("SETs a second", ",.0f"), ("rewrites", "d")
        )
        for depth in DEPTHS:
            rounds = [{it.name: write(options, it, depth) for it in stores} for _ in range(options.rounds)]
            for family in (ours, theirs):
                for store in family:
                    own, base = ([figures[it.name] for figures in rounds] for it in (store, family[0]))
                    cost, p99, speed, _ = medians(own)
                    ratio = median_ratio([it[0] for it in own], [it[0] for it in base])
                    table.row(depth, store.name, cost, ratio, p99, speed, sum(it[3] for it in own))


def seconds_until(began: float, port: int, *words: object) -> float:
    """Until a server answers this without an error."""
    wait_for(f"an answer to {words[0]}", lambda: ask(port, *words) or True, pause=0.01)
    return time.monotonic() - began


def restart_jumpgate(jumpgate: Jumpgate, store: Store) -> tuple[float, float, float]:
    """MiB of all files, MiB a second of one server, and the seconds until it serves."""
    assert store.folder, "the nodes have journals"
    cluster = jumpgate.cluster
    ask(store.ports[0], "WAITAOF", 1, 1, 30_000)
    settle(store)
    for process in cluster.nodes.values():
        process.kill()
    cluster.stop()
    sizes = [sum(it.stat().st_size for it in store.folder.glob(f"n{node}.*")) / MIB for node in NODES]
    began = time.monotonic()
    for node in NODES:
        cluster.start(node)
    with ThreadPoolExecutor(len(NODES)) as pool:
        read = list(pool.map(lambda node: seconds_until(began, cluster.standalone_port(node), "INFO", "server"), NODES))
    for node in NODES:
        cluster.wait(node, "/readyz")
    return (
        sum(sizes),
        median(size / seconds for size, seconds in zip(sizes, read, strict=False)),
        time.monotonic() - began,
    )


def start_jumpgate_twice(
    launcher: Launcher, options: Namespace, keys: int, size: int
) -> Iterator[tuple[float, float, float]]:
    jumpgate, store = start_jumpgate(launcher, options, "jumpgate")
    port = jumpgate.cluster.redis_port(1)
    fill(options, port, keys, size, "--cluster")
    # Each start rewrites the files.
    for _ in range(2):
        figures = restart_jumpgate(jumpgate, store)
        check_keys(options, port, keys, "--cluster")
        yield figures


def start_redis_twice(
    launcher: Launcher, options: Namespace, keys: int, size: int
) -> Iterator[tuple[float, float, float]]:
    folder = launcher.folder()
    # It would rewrite by itself before the first start, and compress these values to almost nothing.
    settings = (*AOF, "--dir", folder, "--auto-aof-rewrite-percentage", 0, "--rdbcompression", "no")
    redis = launcher.redis(*settings)
    fill(options, redis.port, keys, size)
    for is_rewritten in (False, True):
        if is_rewritten:
            ask(redis.port, "BGREWRITEAOF")
        settle(Store("Redis", redis.servers, [redis.port]))
        wait_for_aof(redis.port)
        redis.servers[0].kill()
        redis.servers[0].wait()
        mib = sum(it.stat().st_size for it in folder.rglob("appendonly.aof*")) / MIB
        began = time.monotonic()
        redis = launcher.redis(*settings)
        seconds = seconds_until(began, redis.port, "DBSIZE")
        check_keys(options, redis.port, keys)
        yield mib, mib / seconds, seconds


def check_keys(options: Namespace, port: int, keys: int, *words: str) -> None:
    if missing := bench(options, port, "--keys", keys, "--unprepared", "--read", 1, "--count", 2000, *words)["missing"]:
        raise Failure(f"{missing} of 2000 reads have found nothing after a start")


def measure_starts(options: Namespace) -> None:
    figures = ("MiB of files", ",.0f"), ("MiB a second", ",.0f"), ("serves after, s", ".2f")
    table = Table(("values", ","), ("bytes", ","), "store", "files", *figures)
    for keys, size in ((options.small, SMALL), (options.large, LARGE)):
        for name, starts in (("jumpgate", start_jumpgate_twice), ("Redis", start_redis_twice)):
            with Launcher() as launcher:
                for state, row in zip(("as written", "rewritten"), starts(launcher, options, keys, size), strict=False):
                    table.row(keys, size, name, state, *row)
