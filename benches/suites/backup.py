"""How long a backup and a restore take beside Redis, and what a backup does to clients.

Both stores get the same keys in database 0, with random values. Redis compresses nothing of them.

backup    `jumpgate backup`, which syncs and checks its file, beside Redis' `SAVE`.
restore   `jumpgate import` of that file into an empty cluster of three nodes, beside `redis-cli --pipe` of SETs into a
          Redis with a replica, until `WAIT 1` has returned.
clients   GETs and SETs at a fixed rate on the same database, without and during backups that follow each other.

The files lie in TMPDIR, which should be on a disk. Needs redis-server and redis-cli.
"""

import json
import pathlib
import random
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from benches.measuring.jumpgate import Jumpgate
from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from benches.measuring.rounds import medians
from tests.harness.checks import Failure
from tests.harness.command_line import add_number
from tests.harness.processes import execute
from tests.harness.resp import ask, command
from tests.harness.table import Table

MIB = 1 << 20


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, rounds=3, seconds=10)
    add_number(parser, "--keys", 10_000_000, "in the backup")
    add_number(parser, "--size", 32, "bytes of a value")
    add_number(parser, "--rate", 5000, "requests a second of the clients")


def timed(act: Callable[[], object]) -> float:
    began = time.monotonic()
    act()
    return time.monotonic() - began


def pipe(port: int, commands: pathlib.Path) -> None:
    with commands.open() as file:
        execute("redis-cli", "-p", port, "--pipe", stdin=file)


def write_commands(options: Namespace, path: pathlib.Path) -> None:
    with path.open("wb") as file:
        file.writelines(
            command(b"SET", b"key:%08d" % nth, random.randbytes(options.size)) for nth in range(options.keys)
        )


def check(options: Namespace, port: int) -> None:
    if (keys := int(ask(port, "DBSIZE"))) != options.keys:
        raise Failure(f"a store has {keys} keys, not {options.keys}")


def redis_round(options: Namespace, commands: pathlib.Path) -> tuple[float, float, float]:
    """The seconds of a backup and of a restore, and the MiB of the file."""
    with Launcher() as launcher:
        # The replica of a busy machine must not be dropped for being behind.
        port = launcher.redis_with_replica("redis-server", "--client-output-buffer-limit", "replica", 0, 0, 0).port

        def load() -> None:
            pipe(port, commands)
            wait_for_replica(port)

        restore = timed(load)
        check(options, port)
        save = timed(lambda: execute("redis-cli", "-p", port, "SAVE"))
        return save, restore, max(it.stat().st_size for it in launcher.root.glob("*/dump.rdb")) / MIB


def wait_for_replica(port: int) -> None:
    """`WAIT` counts only the writes of its own connection."""
    execute("redis-cli", "-p", port, stdin=None, input="SET last 1\nDEL last\nWAIT 1 0\n")


def back_up(jumpgate: Jumpgate, folder: pathlib.Path) -> str:
    return execute(jumpgate.program, "backup", folder, "--retain", 1, "--url", jumpgate.url()).stdout.strip()


def jumpgate_round(options: Namespace, file: str) -> tuple[float, float, float]:
    with Launcher() as launcher:
        jumpgate = launcher.jumpgate(options.jumpgate)
        restore = timed(lambda: execute(options.jumpgate, "import", file, "--url", jumpgate.url()))
        check(options, jumpgate.cluster.standalone_port(1))
        return timed(lambda: back_up(jumpgate, launcher.folder())), restore, pathlib.Path(file).stat().st_size / MIB


def measure_clients(options: Namespace, jumpgate: Jumpgate, folder: pathlib.Path) -> None:
    address = f"redis://127.0.0.1:{jumpgate.cluster.standalone_port(jumpgate.primary())}"
    load = ["--redis", address, "--json", "--rate", options.rate, "--read", 0.5, "--duration", f"{options.seconds}s"]
    table = Table("clients", ("median, ms", ".2f"), ("p99, ms", ".2f"), ("longest, ms", ".1f"))
    figures: dict[bool, list[list[float]]] = {False: [], True: []}
    for has_backups in [False, True] * options.rounds:
        with ThreadPoolExecutor() as pool:
            running = pool.submit(execute, options.jumpgate, "bench", *load)
            while has_backups and not running.done():
                back_up(jumpgate, folder)
            report = json.loads(running.result().stdout)["all"]
        figures[has_backups].append([report[it] / 1000 for it in ("p50_us", "p99_us", "longest_us")])
    table.row("alone", *medians(figures[False]))
    table.row("during backups", *medians(figures[True]))


def run(options: Namespace) -> None:
    with Launcher() as launcher:
        commands = launcher.folder() / "commands"
        write_commands(options, commands)
        with Launcher() as first:
            jumpgate = first.jumpgate(options.jumpgate)
            pipe(jumpgate.cluster.standalone_port(jumpgate.primary()), commands)
            check(options, jumpgate.cluster.standalone_port(1))
            file = back_up(jumpgate, launcher.folder())
            measure_clients(options, jumpgate, first.folder())
        rounds = [(redis_round(options, commands), jumpgate_round(options, file)) for _ in range(options.rounds)]
    table = Table("store", ("backup, s", ".1f"), ("restore, s", ".1f"), ("MiB of the file", ",.0f"))
    table.row("Redis", *medians(theirs for theirs, _ in rounds))
    table.row("jumpgate", *medians(ours for _, ours in rounds))
    table.row(
        "ratio",
        *medians([[own / other for own, other in zip(ours, theirs, strict=False)][:2] for theirs, ours in rounds]),
        None,
    )
