"""Processor time, memory and throughput."""

import functools
import time
from argparse import Namespace
from collections.abc import Callable
from random import getrandbits, randrange
from statistics import mean, median

from benches.measuring.rounds import medians
from benches.measuring.usage import resident_bytes
from benches.suites.collections.stores import MEMBERS_PER_COMMAND, Store, both_stores, filling, job, member, score
from tests.harness.processes import execute, require
from tests.harness.resp import command
from tests.harness.table import Table

SMALL = 1000
CONNECTIONS = 32
COPIES = 2  # in both stores

# Sends commands, and returns microseconds and bytes for one.
Measure = Callable[[list[bytes]], list[float]]
Round = dict[str, list[float]]


def net_of_rest(store: Store, settle: float) -> Measure:
    at_rest = store.rates_at_rest(settle)

    def measure(commands: list[bytes]) -> list[float]:
        seconds, *used = store.usage(lambda: store.send(commands, CONNECTIONS))
        processor, sent = ((it - rate * seconds) / len(commands) for it, rate in zip(used, at_rest, strict=False))
        return [processor * 1e6, max(sent, 0)]

    return measure


def list_round(measure: Measure, key: bytes, _members: int, calls: int) -> Round:
    """Pushes and pops take turns, so that the list keeps its size."""
    pushes, pops = [command(b"RPUSH", key, job(nth)) for nth in range(SMALL)], [command(b"LPOP", key)] * SMALL
    turns = [measure(pushes) + measure(pops) for _ in range(max(1, calls // SMALL))]
    means = [mean(column) for column in zip(*turns, strict=False)]
    return {"RPUSH of 200 bytes": means[:2], "LPOP": means[2:]}


def hash_round(measure: Measure, key: bytes, members: int, calls: int) -> Round:
    sets = [command(b"HSET", key, member(randrange(members)), score(getrandbits(30))) for _ in range(calls)]
    return {"HSET": measure(sets)}


def sorted_set_round(measure: Measure, key: bytes, members: int, calls: int) -> Round:
    names = [member(randrange(members)) for _ in range(calls)]
    adds = [command(b"ZADD", key, score(getrandbits(30)), name) for name in names]
    ranks = [command(b"ZRANK", key, member(randrange(members))) for _ in names]
    return {"ZADD": measure(adds), "ZRANK": measure(ranks)}


KINDS = [
    ("list", b"RPUSH", [member], list_round),
    ("hash", b"HSET", [member, score], hash_round),
    ("sorted set", b"ZADD", [score, member], sorted_set_round),
]


def costs(options: Namespace) -> None:
    large, whole = options.members or 10_000_000, []
    sizes = [(b"small", SMALL), (b"large", large)]
    time_columns = [(f"µs among {SMALL:,}", ".1f"), (f"among {large:,}", ".1f"), ("ratio", ".2f")]
    table = Table("command", "store", *time_columns, (f"bytes among {SMALL:,}", ".0f"), (f"among {large:,}", ".0f"))
    for kind, add, words, one_round in KINDS:
        with both_stores(options) as stores:
            for store in stores:
                for key, members in sizes:
                    store.send(filling(add, key, members, *words), depth=4)
                measure = net_of_rest(store, options.settle)
                rounds = [[one_round(measure, *size, options.calls) for size in sizes] for _ in range(options.rounds)]
                for name in rounds[0][0]:
                    few, many = (medians(it[name] for it in of_size) for of_size in zip(*rounds, strict=False))
                    table.row(name, store.name, few[0], many[0], many[0] / few[0], few[1], many[1])
                renamed = store.milliseconds(b"RENAME", b"large", b"other")
                whole.append((kind, store.name, renamed, store.milliseconds(b"DEL", b"other")))
    table = Table(f"{large:,} members", "store", ("RENAME in ms", ".1f"), ("DEL in ms", ".1f"))
    for row in whole:
        table.row(*row)


def fill(options: Namespace) -> None:
    count = options.members or 10_000_000
    commands = list(filling(b"ZADD", b"zset", count, lambda _: b"%d" % getrandbits(40), member))
    tenth = max(1, len(commands) // 10)
    columns = [("members a second at first", ",.0f"), ("at the end", ",.0f"), ("µs for one at the end", ".1f")]
    table = Table("store", *columns)
    with both_stores(options) as stores:
        for store in stores:
            first, _, last = (
                store.usage(functools.partial(store.send, part))
                for part in (commands[:tenth], commands[tenth:-tenth], commands[tenth:][-tenth:])
            )
            members = tenth * MEMBERS_PER_COMMAND
            table.row(store.name, members / first[0], members / last[0], last[1] / members * 1e6)


def small_hash(nth: int) -> bytes:
    fields = [b"name", member(nth), b"mail", b"%d@example.org" % nth, b"role", b"user", b"seen", score(nth)]
    return command(b"HSET", b"user:%d" % nth, *fields, b"visits", b"7")


def memory(options: Namespace) -> None:
    count = options.members or 1_000_000
    loads = [
        ("hashes of five fields", lambda: map(small_hash, range(count)), 500),
        ("jobs of 200 bytes in a list", lambda: filling(b"RPUSH", b"list", count, job), 1),
        ("members of 16 bytes in a set", lambda: filling(b"SADD", b"set", count, member), 1),
        ("the same in a sorted set", lambda: filling(b"ZADD", b"zset", count, score, member), 1),
    ]
    table = Table(f"{count:,}", ("jumpgate, MiB for each copy", ".1f"), ("Redis", ".1f"), ("ratio", ".2f"))
    for name, commands, depth in loads:
        with both_stores(options) as stores:
            time.sleep(options.settle)
            before = [resident_bytes(it.servers) for it in stores]
            for store in stores:
                store.send(commands(), depth=depth)
            time.sleep(options.settle)
            ours, theirs = (
                (resident_bytes(it.servers) - was) / COPIES / (1 << 20) for it, was in zip(stores, before, strict=False)
            )
            table.row(name, ours, theirs, ours / theirs if theirs else None)


def suite(options: Namespace) -> None:
    def rates(store: Store) -> dict[str, float]:
        lines = execute("redis-benchmark", "-p", store.port, "-n", options.calls, "--csv").stdout.splitlines()
        return {row[0]: float(row[1]) for row in (line.strip('"').split('","') for line in lines[1:])}

    require("redis-benchmark")
    with both_stores(options) as stores:
        rounds = [list(map(rates, stores)) for _ in range(options.rounds)]
    table = Table("test", ("jumpgate, calls a second", ",.0f"), ("Redis", ",.0f"), ("ratio", ".2f"))
    for test in rounds[0][1]:
        ours, theirs = (median(it[test] for it in of_store) for of_store in zip(*rounds, strict=False))
        table.row(test, ours, theirs, ours / theirs)
