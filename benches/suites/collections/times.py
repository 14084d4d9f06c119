"""How long clients wait."""

import contextlib
import itertools
import json
import resource
import select
import signal
import socket
import time
from argparse import Namespace
from collections.abc import Callable
from subprocess import DEVNULL, PIPE
from typing import Any

from benches.measuring.jumpgate import DATABASE
from benches.measuring.polling import wait_for
from benches.measuring.rounds import medians
from benches.suites.collections.stores import Store, both_stores, filling, job, member, score
from tests.harness.checks import Failure
from tests.harness.processes import running
from tests.harness.resp import ask, command
from tests.harness.table import Table


def waiters(options: Namespace) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with both_stores(options) as stores:
        times = [("µs for a push to another list", ".0f"), ("from a push to the waiter's answer", ".0f")]
        table = Table("store", ("waiters", ","), ("% of a core at rest", ".1f"), *times)
        for store, count in itertools.product(stores, (1, options.members or 10_000)):
            table.row(store.name, count, *measure_waiters(store, count, options))


def measure_waiters(store: Store, count: int, options: Namespace) -> list[float]:
    pop, expected, rounds = command(b"BRPOP", b"queue", b"0"), command(b"queue", job(0)), []
    with contextlib.ExitStack() as stack:
        pusher, poll, clients = stack.enter_context(store.connect()), stack.enter_context(select.epoll()), {}
        for client in (stack.enter_context(store.connect()) for _ in range(count)):
            client.sendall(pop)
            poll.register(client, select.EPOLLIN)
            clients[client.fileno()] = client
        wait_for("the waiters", lambda: b"blocked_clients:%d" % count in ask(store.port, "INFO", "clients").split())
        at_rest = store.rates_at_rest(options.settle)[0]
        for _ in range(max(1, options.calls // 10)):
            began = time.monotonic()
            pusher.sendall(command(b"LPUSH", b"other", job(0)))
            pusher.recv(4096)
            pushed = time.monotonic()
            pusher.sendall(command(b"LPUSH", b"queue", job(0)))
            ready = poll.poll(10)
            # The reply's head may come apart.
            reply = clients[ready[0][0]].recv(len(expected), socket.MSG_WAITALL) if len(ready) == 1 else None
            rounds.append((pushed - began, time.monotonic() - pushed))
            if reply != expected or pusher.recv(4096)[:1] != b":":
                raise Failure(f"{store.name}: a waiter hasn't got its job")
            clients[ready[0][0]].sendall(pop)
            time.sleep(0.002)
    return [at_rest * 100, *(it * 1e6 for it in medians(rounds))]


def latency(options: Namespace) -> None:
    with both_stores(options) as stores:
        times = [("median µs", ".0f"), ("p99", ".0f"), ("p99 in medians", ".1f"), ("longest", ".0f")]
        table = Table("store", "beside", ("SETs a second", ","), *times)
        for store in stores:
            measure_latency(store, table, options)


def measure_latency(store: Store, table: Table, options: Namespace) -> None:
    sets = [options.jumpgate, "bench", "--redis", f"redis://127.0.0.1:{store.port}", *["--wait"] * (not store.jumpgate)]
    sets += ["--keys", 100_000, "--read", 0, "--unprepared", "--json"]

    def bench(*words: object, during: Callable[[], None] | None = None) -> Any:
        """The report counts even if a SET has failed."""
        with running(*sets, *words, stdout=PIPE, stderr=DEVNULL) as process:
            if during:
                time.sleep(0.5)
                during()
                process.send_signal(signal.SIGINT)
            if not (report := process.communicate()[0]):
                raise Failure(f"{store.name}: `jumpgate bench` has ended without a report")
            return json.loads(report)["all"]

    def show(
        beside: str, during: Callable[[], None], *before: Callable[[], None], rounds: int = options.rounds
    ) -> None:
        reports = []
        for _ in range(rounds):
            for step in before:
                step()
            reports.append(bench("--rate", half, "--duration", "10m", during=during))
        median, p99, longest = medians((it["p50_us"], it["p99_us"], it["longest_us"]) for it in reports)
        table.row(store.name, beside, half, median, p99, p99 / median, longest)

    def fill() -> None:
        store.send(filling(b"HSET", b"large", options.members or 1_000_000, member, score), depth=4)

    def unlink() -> None:
        store.send([command(b"UNLINK", b"large")])
        time.sleep(3)

    half = round(bench("--duration", "5s")["per_second"] / 2)
    show("nothing", lambda: time.sleep(3))
    show("`UNLINK`", unlink, fill)
    if jumpgate := store.jumpgate:
        primary = jumpgate.primary()

        def backups() -> set[int]:
            """The primary is asked, because the leader may be the one that dies."""
            return {int(it[1:]) for it in jumpgate.get_json(f"{DATABASE}/locate/any", primary)["in_sync"]} - {primary}

        def kill_backup() -> None:
            [backup] = backups()
            jumpgate.cluster.kill(backup)
            wait_for("the backup's death", lambda: backup not in backups())

        show("a new copy", lambda: wait_for("the new copy", backups), fill, kill_backup, rounds=1)


def largest(options: Namespace) -> None:
    count = options.members or 1_000_000
    with both_stores(options) as stores:
        table = Table(
            "store", ("RPUSH of 64 MiB in jobs of 200 bytes, ms", ".0f"), (f"LRANGE of {count:,} such jobs", ".0f")
        )
        for store in stores:
            pushed = store.milliseconds(b"RPUSH", b"pushed", *map(job, range((64 << 20) // 200)))
            store.send(filling(b"RPUSH", b"list", count, job))
            expected = command(*map(job, range(count)))
            with store.connect() as client, client.makefile("rb") as replies:
                client.settimeout(30)
                began = time.monotonic()
                client.sendall(command(b"LRANGE", b"list", b"0", b"-1"))
                first = replies.readline()
                if not first.startswith(b"*") or first + replies.read(len(expected) - len(first)) != expected:
                    raise Failure(f"{store.name}: LRANGE has got {first!r} and not the whole list")
                table.row(store.name, pushed, (time.monotonic() - began) * 1000)
