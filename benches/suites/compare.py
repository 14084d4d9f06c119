"""The cost of an operation over HTTP, beside etcd, NATS and memcached.

It measures the stores that are installed, and names the others; the suite `commands` has Redis and Valkey. jumpgate,
etcd and NATS run three processes. memcached runs one without copies, as a lower bound. The table has medians of the
rounds, and of their ratios to the same operation of jumpgate. Above 1, jumpgate uses less processor time.
"""

import functools
import itertools
import os
import random
import shutil
import socket
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from statistics import median

from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from benches.measuring.polling import wait_for
from benches.measuring.rounds import median_ratio
from benches.measuring.usage import Meter, Processes
from benches.measuring.wrk import wrk
from tests.harness.checks import Failure
from tests.harness.cluster import free_port
from tests.harness.processes import execute
from tests.harness.table import Table

LINEARIZABLE = "linearizable; the primary answers, or the leader from its copy; a third of the keys take a hop"
say = functools.partial(print, file=sys.stderr)

# An operation, what it guarantees, and what sends it and returns the count.
Load = tuple[str, str, Callable[[], float]]
Store = tuple[Processes, list[Load]]


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, rounds=5, operations=100_000, keys=100_000, connections=32)


def is_installed(what: str, tools: str) -> bool:
    if missing := [it for it in tools.split() if not shutil.which(it)]:
        say(f"left out: {what}, for lack of {' and '.join(missing)}")
    return not missing


def start_jumpgate(launcher: Launcher, options: Namespace) -> Store:
    jumpgate = launcher.jumpgate(options.jumpgate)
    shape = ["--keys", options.keys, "--connections", options.connections]
    jumpgate.bench(*shape, "--count", 1)
    jumpgate.bench(*shape, "--count", 1, "--prefix", "key-")  # for wrk

    def bench(reads: int, batch: int) -> float:
        jumpgate.bench(*shape, "--unprepared", "--read", reads, "--batch", batch, "--count", options.operations)
        return int(options.operations)

    def plain(operation: str, depth: int) -> float:
        return wrk(jumpgate.url(), options.connections, 3, "jumpgate", operation, options.keys, depth)["requests"]

    loads: list[Load] = [
        ("get", LINEARIZABLE, lambda: bench(1, 1)),
        ("put", "both copies have it; executed once, however often it is sent", lambda: bench(0, 1)),
        ("batch64-get", "each as a get, 64 in a request", lambda: bench(1, 64)),
        ("batch64-put", "each as a put, 64 in a request", lambda: bench(0, 64)),
    ]
    # The same without what our client adds, keys for idempotency above all.
    if is_installed("plain requests", "wrk"):
        loads += [
            ("plain-get", LINEARIZABLE, lambda: plain("get", 1)),
            ("pipeline64-get", "each as a get, 64 in flight on each connection", lambda: plain("get", 64)),
            ("plain-put", "both copies have it", lambda: plain("put", 1)),
            ("pipeline64-put", "each as a plain put, 64 in flight on each connection", lambda: plain("put", 64)),
        ]
    return jumpgate.servers, loads


def start_etcd(launcher: Launcher, options: Namespace) -> Store:
    first, servers = free_port(), []
    urls = {f"e{nth}": [f"http://127.0.0.1:{first + base + nth}" for base in (0, 40)] for nth in (1, 2, 3)}
    members = ",".join(f"{name}={peers}" for name, (_, peers) in urls.items())
    for name, (clients, peers) in urls.items():
        words = ["--name", name, "--data-dir", launcher.folder(), "--initial-cluster", members]
        words += ["--initial-advertise-peer-urls", peers, "--listen-peer-urls", peers]
        servers.append(
            launcher.server("etcd", *words, "--advertise-client-urls", clients, "--listen-client-urls", clients)
        )
    url, environment = urls["e1"][0], os.environ | {"ETCDCTL_API": "3"}
    wait_for("etcd", lambda: execute("etcdctl", "--endpoints", url, "endpoint", "health", env=environment))

    def send(operation: str) -> float:
        return wrk(url, options.connections, 5, "etcd", operation, options.keys)["requests"]

    return servers, [
        ("put", "a majority has it on disk; over the JSON gateway", lambda: send("put")),
        ("get", "linearizable; over the JSON gateway", lambda: send("get")),
    ]


def start_memcached(launcher: Launcher, options: Namespace) -> Store:
    address, each = ("127.0.0.1", free_port() + 1), max(1, options.operations // options.connections)
    # Before the server, so that the threads are awaited after its end.
    pool = launcher.enter_context(ThreadPoolExecutor(options.connections))
    server = launcher.server("memcached", "-u", "nobody", "-l", address[0], "-p", address[1], "-m", 256, "-t", 1)
    wait_for("memcached", lambda: socket.create_connection(address))

    def client(request: bytes, last_line: bytes) -> int:
        with socket.create_connection(address, timeout=10) as connection, connection.makefile("rb") as replies:
            for _ in range(each):
                connection.sendall(request % (random.randrange(1 << 15) * 4 % options.keys))
                # This reads up to that line.
                if last_line not in replies:
                    raise Failure("memcached has closed a connection")
        return each

    write, read, clients = b"set key-%07d 0 0 128\r\n" + b"v" * 128 + b"\r\n", b"get key-%07d\r\n", options.connections
    return [server], [
        (
            "set",
            "one process has it; no copies",
            lambda: sum(pool.map(client, [write] * clients, [b"STORED\r\n"] * clients)),
        ),
        ("get", "one process; no copies", lambda: sum(pool.map(client, [read] * clients, [b"END\r\n"] * clients))),
    ]


def start_nats(launcher: Launcher, options: Namespace) -> Store:
    first, servers = free_port(), []
    routes = [f"nats://127.0.0.1:{first + 40 + nth}" for nth in (1, 2, 3)]
    for nth, route in enumerate(routes, 1):
        node = ["-a", "127.0.0.1", "-p", first + nth, "-n", f"s{nth}", "-js", "-sd", launcher.folder()]
        cluster = ["--cluster_name", "bench", "--cluster", route, "--routes", ",".join(routes)]
        servers.append(launcher.server("nats-server", *node, *cluster))
    nats = functools.partial(execute, "nats", "--server", f"nats://127.0.0.1:{first + 1}")
    wait_for("NATS", lambda: nats("kv", "add", "bench", "--replicas", 3, "--storage", "memory"))

    def send(*words: object) -> float:
        shape = ["--bucket", "bench", "--msgs", options.operations, "--clients", options.connections]
        nats("bench", *words, *shape, "--no-progress")
        return int(options.operations)

    return servers, [
        ("put", "a majority of three has it in memory", lambda: send("kvput", "--size", 128)),
        ("get", "whichever copy answers", lambda: send("kvget")),
    ]


def run(options: Namespace) -> None:
    peers = [("etcd", start_etcd, "etcd etcdctl wrk"), ("memcached", start_memcached, "memcached")]
    peers += [("nats", start_nats, "nats-server nats")]
    costs: dict[tuple[str, str], list[float]] = {}
    with Launcher() as launcher:
        stores = [("jumpgate", *start_jumpgate(launcher, options))]
        stores += [(name, *start(launcher, options)) for name, start, tools in peers if is_installed(name, tools)]
        loads = [(store, servers, *load) for store, servers, loads in stores for load in loads]
        for number, (store, servers, operation, _, send) in itertools.product(range(1, options.rounds + 1), loads):
            try:
                with Meter(servers) as meter:
                    count = send()
                costs.setdefault((store, operation), []).append(meter.cost(count))
                say(f"round {number}: {store} {operation} {meter.cost(count):.2f}")
            except (Failure, OSError) as error:
                say(f"round {number}: {store} {operation} failed: {error}")
    table = Table(
        "store", "operation", ("server µs an operation", ".1f"), ("of it to jumpgate", ".2f"), "what it guarantees"
    )
    for store, _, operation, guarantee, _ in loads:
        like = operation.replace("set", "put").replace("pipeline", "batch").removeprefix("plain-")
        ours = costs.get(("jumpgate", f"plain-{like}")) or costs.get(("jumpgate", like), [])
        if these := costs.get((store, operation)):
            # Rounds can't be paired after a load has failed.
            ratio = (
                median_ratio(these, ours) if len(these) == len(ours) else median(these) / median(ours) if ours else None
            )
            table.row(store, operation, median(these), ratio, guarantee)
