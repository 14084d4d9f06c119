"""Fills the databases and increments a counter in each. Then it finds the keys and increments that are gone."""

import contextlib
import functools
import math
import random
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from tests.harness.checks import Failure, ensure
from tests.harness.journals import DATABASES, JournaledCluster
from tests.harness.resp import Connection
from tests.harness.waiting import eventually

VALUE_BYTES = 10_000
BATCH_KEYS = 50
# Keys in each database. With 160 MB in all, a node is filled for long enough that faults overlap.
LARGE = 1000
SMALL = BATCH_KEYS
NOISE = random.Random(0).randbytes(VALUE_BYTES)


def value_of(db: int, key: int) -> bytes:
    """What is written to a key."""
    return (f"{db}/{key}/".encode() + NOISE)[:VALUE_BYTES]


class Increment(NamedTuple):
    """The reply to an `INCR`, and its Unix time."""

    result: int
    acknowledged_at: float


class Ledger:
    """Each database has numbered keys that never change, and a counter."""

    def __init__(self, cluster: JournaledCluster, keys: int) -> None:
        self.cluster = cluster
        self.keys = keys
        self.increments: dict[int, list[Increment]] = {db: [] for db in DATABASES}

    def ask(self, node: int, db: int, *commands: Sequence[object]) -> list[Any]:
        """The values of the replies. Any error is a `Failure`."""
        with contextlib.closing(Connection(self.cluster.standalone_port(node))) as connection:
            replies = [connection.ask("SELECT", db)]
            if not replies[0].error:
                replies += connection.pipeline(commands)
        for reply in replies:
            ensure(not reply.error, f"database {db} answers at n{node}: {reply.error}")
        return [reply.value for reply in replies[1:]]

    def insist(self, node: int, db: int, *commands: Sequence[object]) -> list[Any]:
        """Like `ask`, and again after an error."""
        return eventually(lambda: self.ask(node, db, *commands))

    def fill(self) -> None:
        """Afterwards all keys are on the disks of all their holders."""

        def fill_database(db: int) -> None:
            self.insist(1, db, ["SET", "counter", 0])
            for first in range(0, self.keys, BATCH_KEYS):
                self.insist(1, db, *(["SET", key, value_of(db, key)] for key in range(first, first + BATCH_KEYS)))

        with ThreadPoolExecutor(2) as pool:
            list(pool.map(fill_database, DATABASES))
        self.settle()

    def settle(self) -> None:
        """Waits until each write is on the disks of all its holders."""
        self.cluster.wait_until_whole()
        self.confirm(1, more_disks=self.cluster.status(1)["replicas"] - 1)
        self.cluster.wait_until_whole()

    def confirm(self, node: int, more_disks: int = 1) -> None:
        """Waits until `WAITAOF` confirms all earlier writes."""

        def check() -> None:
            [reply] = self.ask(node, 0, ["WAITAOF", 1, more_disks, 10_000])
            ensure(int(reply[0].value) >= 1 and int(reply[1].value) >= more_disks, f"WAITAOF answers {reply}")

        eventually(check)

    def increment(self, node: int, db: int) -> None:
        """Increments a counter, and remembers that if it is acknowledged."""
        [result] = self.ask(node, db, ["INCR", "counter"])
        self.increments[db].append(Increment(int(result), time.time()))

    def increment_each(self, node: int, databases: Iterable[int] = DATABASES) -> None:
        """Has one increment acknowledged in each of these databases."""
        for db in databases:
            eventually(functools.partial(self.increment, node, db))

    @contextlib.contextmanager
    def traffic(self, node: int) -> Iterator[None]:
        """Increments all counters while the block runs."""
        stopping = threading.Event()

        def repeat(db: int) -> None:
            while not stopping.wait(0.05):
                with contextlib.suppress(Failure, OSError):
                    self.increment(node, db)

        with ThreadPoolExecutor(len(DATABASES)) as pool:
            writers = pool.map(repeat, DATABASES)
            try:
                yield
            finally:
                stopping.set()
            list(writers)

    def serving(self, node: int, databases: Sequence[int]) -> list[int]:
        """Those that answer a read or take a write. All are asked at once, as a refusal takes seconds."""

        def answers(db: int, command: Sequence[object]) -> bool:
            with contextlib.suppress(Failure):
                self.ask(node, db, command)
                return True
            return False

        with ThreadPoolExecutor(2 * len(DATABASES)) as pool:
            reads = pool.map(lambda db: answers(db, ["GET", "counter"]), databases)
            writes = pool.map(lambda db: answers(db, ["INCRBY", "counter", 0]), databases)
            return [db for db, read, written in zip(databases, reads, writes, strict=True) if read or written]

    def check_keys(self, node: int, databases: Iterable[int] = DATABASES) -> None:
        """These databases take writes, and have all keys. A sample of the values is compared."""
        sample = range(0, self.keys, self.keys // 10)
        for db in databases:
            self.insist(node, db, ["INCRBY", "counter", 0])
            count, *values = self.insist(node, db, ["EXISTS", *range(self.keys)], *(["GET", key] for key in sample))
            ensure(int(count) == self.keys, f"database {db} has {int(count)} of {self.keys} confirmed keys")
            ensure(values == [value_of(db, key) for key in sample], f"database {db} has wrong values")

    def count_missing(self, node: int, db: int, until: float) -> int:
        """An increment is gone if the counter was lower at any later time."""
        lowest = int(self.insist(node, db, ["GET", "counter"])[0] or 0)
        missing = 0
        for result, acknowledged_at in reversed(self.increments[db]):
            if result > lowest and acknowledged_at < until:
                missing += 1
            lowest = min(lowest, result - 1)
        return missing

    def check(self, node: int, databases: Sequence[int] = DATABASES, until: float = math.inf) -> None:
        """These databases serve, with all that was acknowledged before the Unix time `until`."""
        self.check_keys(node, databases)
        missing = {db: count for db in databases if (count := self.count_missing(node, db, until))}
        total = sum(len(self.increments[db]) for db in databases)
        complaint = f"{sum(missing.values())} of {total} acknowledged INCRs are gone, in the databases {list(missing)}"
        ensure(not missing, complaint)
