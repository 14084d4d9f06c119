"""Lists, hashes, sets and sorted sets, beside Redis with a replica.

costs    One command among a thousand members and among N (ten million, which needs about 10 GiB), from 32 connections
         at the primary. Bytes are those between a store's servers. Costs and bytes are medians of the rounds, less what
         the store uses at rest in the same time. Then RENAME and DEL of the large collection.
fill     Members a second in the first and the last tenth of a sorted set of N (ten million), with random scores. One
         ZADD of a thousand is in flight.
memory   Resident memory for each copy of N (a million) small hashes, or members of one collection, on new servers.
suite    The default tests of redis-benchmark, at the primary.
waiters  The time from a push to the reply to a client in BRPOP, and the cost at rest, with one waiter and with N
         (10,000).
latency  SETs of 100,000 random keys at half of the highest rate: alone, while a hash of N (a million) members is
         deleted, and while a new copy of such a hash is filled, after the backup was declared down.
largest  The time of an RPUSH of 64 MiB, and of LRANGE 0 -1 with N (a million) jobs of 200 bytes.
"""

import random
from argparse import ArgumentParser, Namespace

from benches.measuring.options import add_common
from benches.suites.collections.costs import costs, fill, memory, suite
from benches.suites.collections.times import largest, latency, waiters
from tests.harness.command_line import add_number

LOADS = {it.__name__: it for it in (costs, fill, memory, suite, waiters, latency, largest)}


def add_options(parser: ArgumentParser) -> None:
    parser.add_argument("load", choices=LOADS)
    add_common(parser, rounds=5, calls=20_000)
    add_number(parser, "--members", None, "the N above")
    add_number(parser, "--settle", 15.0, "seconds for stored replies to go, and for allocators to give memory back")


def run(options: Namespace) -> None:
    random.seed(1)
    LOADS[options.load](options)
