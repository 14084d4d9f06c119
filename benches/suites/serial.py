"""The shares of a command that more cores can't divide.

callgrind counts the user instructions of the busiest node's tasks, under loads of `counts`. Clients' tasks can move to
any worker thread. The links and the shards' loop stay on the first one. Only one thread at a time holds a shard's lock,
and a database lies in one shard. The kernel's work and the waits for locks aren't counted. Needs valgrind.
"""

import collections
import re
from argparse import ArgumentParser, Namespace

from benches.measuring.callgrind import read_calls
from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from benches.suites.commands import JOBS, PRIMARY, SPREAD
from benches.suites.counts import Load, start_jumpgate
from tests.harness.checks import Failure
from tests.harness.table import Table

CLIENTS, FIRST_THREAD = r"ClientTask<F> as .*::poll$", r"TrackedFuture<F> as .*::poll$"
LOCKED = r"^<?jumpgate_core::(node::shard|replica|store)|Engine>::carry$"
LOCKING = rf"^<?jumpgate::(?!.*::carry$)|{FIRST_THREAD}"
SHAPES = ("32 connections", "pipelines of 64")
LOADS = [Load(command, PRIMARY, shape) for command in ("GET", "SET", "HSET", JOBS) for shape in SHAPES]
LOADS += [Load(command, SPREAD, SHAPES[0]) for command in ("GET", "SET")]
Calls = dict[str, collections.Counter[str]]


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, calls=1000)
    parser.set_defaults(stages=False, output=None)


def cost(calls: Calls, called: str, caller: str = "") -> int:
    """The instructions of the calls between functions that match these patterns."""
    matching = (callers for function, callers in calls.items() if re.search(called, function))
    return sum(count for callers in matching for function, count in callers.items() if re.search(caller, function))


def run(options: Namespace) -> None:
    table = Table("command", "client", "load", ("% on the first thread", ".0f"), ("% under a lock", ".0f"))
    with Launcher() as launcher:
        store = start_jumpgate(launcher, options, {SPREAD})
        for load in LOADS:
            store.count(load)
            of_nodes = (read_calls(dump)[1] for dump in store.counter.last_dumps())
            calls = max(of_nodes, key=lambda of_node: cost(of_node, CLIENTS))
            first, clients = cost(calls, FIRST_THREAD), cost(calls, CLIENTS)
            locked = cost(calls, LOCKED, LOCKING)
            if not (first and clients and locked):
                raise Failure("the program lacks a function that this suite looks for")
            table.row(*load, 100 * first / (first + clients), 100 * locked / (first + clients))
