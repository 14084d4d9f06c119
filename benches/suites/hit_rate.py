"""The hit rate of a full cache, beside Redis with the policy allkeys-lru.

A client reads keys by Zipf's law (exponent 1) and writes those that it doesn't find, with values of 128 bytes. First
jumpgate is filled until it evicts. Redis is then given the memory that it needs for as many keys. From there on both
get the same reads of ten times as many keys, and the second half of them counts. Needs redis-server.
"""

import bisect
import itertools
import random
import re
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, TypeVar

from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from tests.harness.checks import Failure
from tests.harness.command_line import add_number
from tests.harness.resp import Connection
from tests.harness.table import Table

VALUE = b"v" * 128
IN_FLIGHT = 500
TIMES_TOO_MANY = 10
T = TypeVar("T")


def add_options(parser: ArgumentParser) -> None:
    add_common(parser)
    parser.add_argument("--memory", default="16MiB", help="[limits] memory of each node (default: 16MiB)")
    add_number(parser, "--rounds", 12, "reads for each key that there is")


def send(cache: Connection, commands: Iterable[Sequence[object]]) -> list[Any]:
    replies = cache.pipeline(list(commands))
    if error := next((it.error for it in replies if it.error), None):
        raise Failure(f"refused: {error}")
    return [it.value for it in replies]


def info(cache: Connection, name: str) -> int:
    return int(re.findall(rf"^{name}:(\d+)", cache.ask("INFO").value.decode(), re.MULTILINE)[0])


def filling() -> Iterator[tuple[bytes, ...]]:
    return ((b"SET", b"fill-%012d" % number, VALUE) for number in itertools.count())


def batches(items: Iterable[T]) -> Iterator[list[T]]:
    rest = iter(items)
    while batch := list(itertools.islice(rest, IN_FLIGHT)):
        yield batch


def zipf(count: int) -> Iterator[bytes]:
    """Endless keys, always the same: the nth of them comes 1/n times as often as the first."""
    sums, generator = list(itertools.accumulate(1 / nth for nth in range(1, count + 1))), random.Random(1)
    while True:
        yield b"key-%013d" % bisect.bisect(sums, generator.random() * sums[-1])


def run(options: Namespace) -> None:
    with Launcher() as launcher:
        redis = Connection(launcher.redis("--maxmemory-policy", "allkeys-lru").port)
        nodes = launcher.jumpgate(options.jumpgate, limits_memory=options.memory, limits_when_full="evict")
        jumpgate, writes = Connection(nodes.cluster.redis_port(1)), batches(filling())
        while info(jumpgate, "evicted_keys") == 0:
            send(jumpgate, next(writes))
        fitting = int(jumpgate.ask("DBSIZE").value)
        for some in batches(itertools.islice(filling(), fitting)):
            send(redis, some)
        send(redis, [("CONFIG", "SET", "maxmemory", info(redis, "used_memory"))])
        keys, reads = fitting * TIMES_TOO_MANY, fitting * TIMES_TOO_MANY * options.rounds
        caption = f"{fitting} values fit, {keys} keys are read {reads} times."
        table = Table("store", ("found", ".2%"), ("keys held in the end", "d"), ("seconds", ".0f"), caption=caption)
        for name, cache in (("jumpgate", jumpgate), ("redis", redis)):
            hits, began = 0, time.monotonic()
            for nth, batch in enumerate(batches(itertools.islice(zipf(keys), reads))):
                missing = [
                    key
                    for key, value in zip(batch, send(cache, ((b"GET", it) for it in batch)), strict=False)
                    if value is None
                ]
                send(cache, ((b"SET", key, VALUE) for key in set(missing)))
                hits += len(batch) - len(missing) if nth * IN_FLIGHT >= reads // 2 else 0
            table.row(name, hits / (reads - reads // 2), int(cache.ask("DBSIZE").value), time.monotonic() - began)
