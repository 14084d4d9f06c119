"""Writes over HTTP to the main key space and over Redis' protocol to databases, and reads all of that back."""

import base64
import contextlib
import http.client
import itertools
import json
import random
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from tests.harness.checks import Failure, ensure
from tests.harness.client import MAIN, Client, Refused, Space
from tests.harness.journals import DATABASES, JournaledCluster
from tests.harness.waiting import eventually

# The most that one HTTP request takes. So many keys reach nearly all partitions.
BATCH_KEYS = 1000
PAUSE_S = 0.05


def value_of(space: Space, key: str) -> str:
    """What is written to a key."""
    return f"the value of {key} in {space}"


class Writes:
    """The acknowledged writes. Each has a key of its own, so no later one hides its loss."""

    def __init__(self, cluster: JournaledCluster) -> None:
        self.cluster = cluster
        self.numbers = itertools.count()
        self.keys: dict[Space, list[str]] = {space: [] for space in (MAIN, *DATABASES)}

    def new_key(self) -> str:
        """A key that no write has used."""
        return f"key{next(self.numbers)}"

    def ask(self, db: Space, *words: object) -> Any:
        """Sends a command, and again after a refusal."""

        def attempt() -> Any:
            with contextlib.closing(Client(self.cluster, db)) as client:
                try:
                    return client.ask(*words)
                except Refused as error:
                    raise Failure(f"database {db} refuses {words[0]}: {error}") from error

        return eventually(attempt)

    def batch(self, operations: Sequence[object]) -> Any:
        """The results of a batch. It is sent again until the cluster has answered each operation."""

        def attempt() -> Any:
            body = json.dumps({"ops": operations}).encode()
            response = self.cluster.request(self.cluster.any_node(), "POST", "/v1/batch", body)
            ensure(response.status == 200, f"a batch gets {response.status}: {response.body!r}")
            results = json.loads(response.body)["results"]
            failed = [result for result in results if result["status"] not in (200, 201, 204, 404)]
            ensure(not failed, f"{len(failed)} of {len(results)} keys aren't served: {failed[:1]}")
            return results

        return eventually(attempt)

    def write_everywhere(self) -> None:
        """Writes to nearly all partitions of the main key space, and to each database."""
        keys = [self.new_key() for _ in range(BATCH_KEYS)]
        values = [base64.b64encode(value_of(MAIN, key).encode()).decode() for key in keys]
        self.batch([{"op": "put", "key": key, "value": value} for key, value in zip(keys, values, strict=True)])
        self.keys[MAIN] += keys
        for db in DATABASES:
            key = self.new_key()
            self.ask(db, "SET", key, value_of(db, key))
            self.keys[db].append(key)

    def read(self, space: Space, keys: Sequence[str]) -> list[str | None]:
        """The values, with `None` for a missing key."""
        if space != MAIN:
            return list(self.ask(space, "MGET", *keys))
        results = self.batch([{"op": "get", "key": key} for key in keys])
        return [base64.b64decode(result["value"]).decode() if "value" in result else None for result in results]

    def check(self) -> None:
        """All that was acknowledged until now is there."""
        for space, keys in {space: list(keys) for space, keys in self.keys.items()}.items():
            parts = (keys[first : first + BATCH_KEYS] for first in range(0, len(keys), BATCH_KEYS))
            values = [value for part in parts for value in self.read(space, part)]
            gone = [key for key, value in zip(keys, values, strict=True) if value != value_of(space, key)]
            ensure(not gone, f"{len(gone)} of {len(keys)} acknowledged writes are gone in {space}: {gone[:5]}")

    def count(self) -> int:
        """How many writes were acknowledged."""
        return sum(map(len, self.keys.values()))

    @contextlib.contextmanager
    def traffic(self, may_fail: bool = False) -> Iterator["Traffic"]:
        """All writers write before the block, during it and after it. Unless they `may_fail`, none gets an error."""
        traffic = Traffic(self, may_fail)
        with ThreadPoolExecutor(len(traffic.counts)) as pool:
            try:
                traffic.writers = [pool.submit(traffic.repeat, node, space) for node, space in traffic.counts]
                traffic.wait_for_progress()
                yield traffic
                traffic.wait_for_progress()
            finally:
                traffic.stopping.set()
        traffic.raise_failures()


class Traffic:
    """The running writers."""

    def __init__(self, writes: Writes, may_fail: bool) -> None:
        self.writes = writes
        self.may_fail = may_fail
        self.stopping = threading.Event()
        # The writes of each writer. Each node has one writer of the main key space, and one of a database.
        self.counts: dict[tuple[int, Space], int] = {
            (node, space): 0 for node in range(1, writes.cluster.size + 1) for space in (MAIN, node - 1)
        }
        self.writers: list[Future[None]] = []

    def repeat(self, home: int, space: Space) -> None:
        """A writer begins at its `home`, and goes to any running node after an error."""
        with contextlib.closing(Client(self.writes.cluster, space)) as client:
            client.node = home
            while not self.stopping.wait(PAUSE_S):
                try:
                    self.write_and_read(client, space)
                    self.counts[home, space] += 1
                except (Refused, OSError, http.client.HTTPException) as error:
                    ensure(self.may_fail, f"a client of key space {space} at n{client.node} has got {error!r}")
                    client.close()
                    client.node = random.choice(list(self.writes.cluster.nodes))

    def write_and_read(self, client: Client, space: Space) -> None:
        """A write must be readable as soon as it is acknowledged."""
        key = self.writes.new_key()
        if space == MAIN:
            client.request("PUT", key, value_of(space, key))
        else:
            client.ask("SET", key, value_of(space, key))
        self.writes.keys[space].append(key)
        value = client.request("GET", key)[1] if space == MAIN else client.ask("GET", key)
        ensure(value == value_of(space, key), f"{key} in key space {space} is {value!r} just after its write")

    def raise_failures(self) -> None:
        """Raises the error of a writer that has ended with one."""
        for writer in self.writers:
            if writer.done():
                writer.result()

    def wait_for_progress(self) -> None:
        """Until each writer has made some more writes."""
        before = dict(self.counts)

        def check() -> None:
            stuck = [writer for writer in self.counts if self.counts[writer] < before[writer] + 5]
            has_ended = any(writer.done() for writer in self.writers)
            ensure(has_ended or not stuck, f"these writers (node, key space) get nothing done: {stuck}")

        eventually(check)
        self.raise_failures()
