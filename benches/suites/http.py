"""The cost of a request over HTTP, or of an operation in a batch.

wrk sends single requests to the leader. The rows `idle` have other units: percent of a core for each node, and how
often a node's threads go to sleep in a second. With --batch, `jumpgate bench` of the first program makes the load.
Each round has new nodes. Needs wrk, except with --batch.
"""

import json
import os
import pathlib
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator

from benches.measuring.jumpgate import Jumpgate
from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from benches.measuring.rounds import medians
from benches.measuring.usage import Meter, sleeps
from benches.measuring.wrk import wrk
from tests.harness.processes import require
from tests.harness.table import Table

REQUEST_COLUMNS = [("cpu_us_per_request", ".2f"), ("sleeps_per_request", ".2f")]
REQUEST_COLUMNS += [("requests_per_second", ".0f"), ("p50_us", ".0f"), ("p99_us", ".0f")]
BATCH_COLUMNS = [("cpu_us_per_operation", ".2f"), ("operations_per_second", ".0f")]

Rows = Iterator[tuple[str, list[float]]]


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, several_programs=True, rounds=5, seconds=5, operations=300_000, keys=100_000, connections=32)
    load = parser.add_mutually_exclusive_group()
    load.add_argument(
        "--places", action="store_true", help="also by the leader's copy of a key: primary, backup, or none (away)"
    )
    load.add_argument("--batch", type=int, metavar="N", help="send batches of N operations, such as 64")


def run(options: Namespace) -> None:
    load, columns = (requests, REQUEST_COLUMNS) if options.batch is None else (batches, BATCH_COLUMNS)
    if load is requests:
        require("wrk")
    table = Table("program", "operation", *columns)
    rounds: dict[tuple[str, str], list[list[float]]] = {}
    for _ in range(options.rounds):
        for number, program in enumerate(options.jumpgate, 1):
            name = f"{number}:{os.path.basename(program)}"
            with Launcher() as launcher:
                for operation, figures in load(launcher.jumpgate(program), options):
                    table.row(name, operation, *figures)
                    rounds.setdefault((name, operation), []).append(figures)
    table = Table("program", "operation", *columns, caption=f"Medians of {options.rounds} rounds:")
    for names, results in sorted(rounds.items()):
        table.row(*names, *medians(results))


def requests(jumpgate: Jumpgate, options: Namespace) -> Rows:
    servers = jumpgate.servers

    def measure(operation: str, *key_file: pathlib.Path) -> list[float]:
        slept, arguments = sleeps(servers), ["jumpgate", operation, options.keys, 1, *key_file]
        with Meter(servers) as meter:
            result = wrk(jumpgate.url(), options.connections, options.seconds, *arguments)
        count, slept = result["requests"], sleeps(servers) - slept
        return [meter.cost(count), slept / count, count / result["seconds"], result["p50_us"], result["p99_us"]]

    jumpgate.fill(options.keys)
    for operation in ("get", "put"):
        yield operation, measure(operation)
    for file in write_places(jumpgate, options.keys) if options.places else []:
        for operation in ("get", "put"):
            yield f"{operation}-{file.name}", measure(operation, file)
    time.sleep(1)
    slept = sleeps(servers)
    with Meter(servers) as idle:
        time.sleep(options.seconds)
    yield "idle", [idle.percent_of_core(), (sleeps(servers) - slept) / idle.seconds / len(servers), 0, 0, 0]


def write_places(jumpgate: Jumpgate, keys: int) -> list[pathlib.Path]:
    """Files with the numbers of the first 6000 keys, by the leader's copy of them."""
    leader, places = f"n{jumpgate.leader}", {"primary": "", "backup": "", "away": ""}
    locations = jumpgate.get_all(f"/v1/locate/key-{nth:08}" for nth in range(min(keys, 6000)))
    for nth, it in enumerate(map(json.loads, locations)):
        places["primary" if it["primary"] == leader else "backup" if leader in it["in_sync"] else "away"] += f"{nth}\n"
    for place, numbers in places.items():
        (jumpgate.cluster.work / place).write_text(numbers)
    # wrk would take an empty file for all keys.
    return [jumpgate.cluster.work / place for place, numbers in places.items() if numbers]


def batches(jumpgate: Jumpgate, options: Namespace) -> Rows:
    client, count = options.jumpgate[0], options.operations
    load = ["--keys", options.keys, "--connections", options.connections, "--batch", options.batch, "--count", count]
    jumpgate.bench("--keys", options.keys, "--count", 1, client=client)
    jumpgate.bench(*load, "--unprepared", "--read", 0, client=client)  # to warm the nodes up
    for operation, reads in (("put", 0), ("get", 1)):
        with Meter(jumpgate.servers) as meter:
            jumpgate.bench(*load, "--unprepared", "--read", reads, client=client)
        yield operation, [meter.cost(count), count / meter.seconds]
