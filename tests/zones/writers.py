"""Writes over HTTP to the main key space and over Redis' protocol to databases, and reads all of that back."""

import base64
import contextlib
import functools
import http.client
import itertools
import json
import random
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from harness.tools import Failure
from loads import MAIN, Client, Refused
from sites import NODES, Sites

from machines import DATABASES
from waiting import eventually, expect

# The main key space, or the number of a database.
Space = str | int
# The most that one HTTP request takes. So many keys reach nearly all partitions.
BATCH_KEYS = 1000
PAUSE_S = 0.05
# One writer of the main key space and one of a database at each node.
WRITERS: list[tuple[int, Space]] = [(node, space) for node in NODES for space in (MAIN, node - 1)]


def value_of(space: Space, key: str) -> str:
    return f"the value of {key} in {space}"


class Writes:
    """The acknowledged writes. Each has a key of its own, so no later one hides its loss."""

    def __init__(self, sites: Sites) -> None:
        self.sites = sites
        self.numbers = itertools.count()
        self.keys: dict[Space, list[str]] = {space: [] for space in (MAIN, *DATABASES)}

    def new_key(self) -> str:
        return f"key{next(self.numbers)}"

    def ask(self, db: Space, *words: object) -> Any:
        """Sends a command, and again after a refusal."""

        def attempt() -> Any:
            with contextlib.closing(Client(self.sites, db)) as client:
                try:
                    return client.ask(*words)
                except Refused as error:
                    raise Failure(f"database {db} refuses {words[0]}: {error}") from error

        return eventually(attempt)

    def batch(self, operations: Sequence[object]) -> Any:
        """The results of a batch. It is sent again until the cluster has answered each operation."""

        def attempt() -> Any:
            body = json.dumps({"ops": operations}).encode()
            response = self.sites.request(self.sites.any_node(), "POST", "/v1/batch", body)
            expect(response.status == 200, f"a batch gets {response.status}: {response.body!r}")
            results = json.loads(response.body)["results"]
            failed = [result for result in results if result["status"] not in (200, 201, 204, 404)]
            expect(not failed, f"{len(failed)} of {len(results)} keys aren't served: {failed[:1]}")
            return results

        return eventually(attempt)

    def write_everywhere(self) -> None:
        keys = [self.new_key() for _ in range(BATCH_KEYS)]
        values = [base64.b64encode(value_of(MAIN, key).encode()).decode() for key in keys]
        self.batch([{"op": "put", "key": key, "value": value} for key, value in zip(keys, values, strict=True)])
        self.keys[MAIN] += keys
        for db in DATABASES:
            key = self.new_key()
            self.ask(db, "SET", key, value_of(db, key))
            self.keys[db].append(key)

    def read(self, space: Space, keys: Sequence[str]) -> list[str | None]:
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
            expect(not gone, f"{len(gone)} of {len(keys)} acknowledged writes are gone in {space}: {gone[:5]}")

    def count(self) -> int:
        return sum(map(len, self.keys.values()))

    @contextlib.contextmanager
    def traffic(self, may_fail: bool = False) -> Iterator["Traffic"]:
        """All writers write before the block, during it and after it. Unless they `may_fail`, none gets an error."""
        traffic = Traffic(self, may_fail)
        with ThreadPoolExecutor(len(WRITERS)) as pool:
            try:
                traffic.writers = [pool.submit(traffic.repeat, node, space) for node, space in WRITERS]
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
        self.counts = dict.fromkeys(WRITERS, 0)
        self.writers: list[Future[None]] = []

    def repeat(self, home: int, space: Space) -> None:
        """A writer begins at its `home`, and goes to any running node after an error."""
        with contextlib.closing(Client(self.writes.sites, space)) as client:
            client.node = home
            while not self.stopping.wait(PAUSE_S):
                try:
                    self.write_and_read(client, space)
                    self.counts[home, space] += 1
                except (Refused, OSError, http.client.HTTPException) as error:
                    expect(self.may_fail, f"a client of key space {space} at n{client.node} has got {error!r}")
                    client.close()
                    client.node = random.choice(list(self.writes.sites.nodes))

    def write_and_read(self, client: Client, space: Space) -> None:
        key = self.writes.new_key()
        if space == MAIN:
            send, read = functools.partial(client.request, "PUT"), lambda: client.request("GET", key)[1]
        else:
            send, read = functools.partial(client.ask, "SET"), lambda: client.ask("GET", key)
        send(key, value_of(space, key))
        self.writes.keys[space].append(key)
        value = read()
        expect(value == value_of(space, key), f"{key} in key space {space} is {value!r} just after its write")

    def raise_failures(self) -> None:
        for writer in self.writers:
            if writer.done():
                writer.result()

    def wait_for_progress(self) -> None:
        """Until each writer has made some more writes."""
        before = dict(self.counts)

        def check() -> None:
            stuck = [writer for writer in WRITERS if self.counts[writer] < before[writer] + 5]
            has_ended = any(writer.done() for writer in self.writers)
            expect(has_ended or not stuck, f"these writers (node, key space) get nothing done: {stuck}")

        eventually(check)
        self.raise_failures()
