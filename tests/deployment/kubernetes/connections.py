"""New connections to a service in a tight loop, with a record of those that found no node."""

import contextlib
import socket
import threading
import time
from itertools import pairwise

from tests.harness.resp import Connection

PAUSE_S = 0.02
# A node that answers later counts as not found.
PATIENCE_S = 2


class Connections:
    """Each connection logs in, which the node answers by itself."""

    def __init__(self, host: str, password: str) -> None:
        self.address, self.password = socket.gethostbyname(host), password
        # When each began, and its error or "".
        self.tries: list[tuple[float, str]] = []
        self.ended = threading.Event()
        threading.Thread(target=self.loop, daemon=True).start()

    def loop(self) -> None:
        while not self.ended.wait(PAUSE_S):
            began = time.monotonic()
            try:
                with contextlib.closing(Connection(6380, self.address, timeout=PATIENCE_S)) as connection:
                    error = connection.ask("AUTH", self.password).error
            except OSError as failure:
                error = repr(failure)
            self.tries.append((began, error))

    def since(self, start: float) -> list[tuple[float, str]]:
        return [(at, error) for at, error in list(self.tries) if at >= start]

    def failures(self, start: float) -> list[str]:
        return [f"after {at - start:.2f} s: {error}" for at, error in self.since(start) if error]

    def has_worked_since(self, start: float) -> bool:
        return any(not error for _, error in self.since(start))

    def describe(self, start: float) -> str:
        tries = self.since(start)
        failed = [at for at, error in tries if error]
        text = f"{len(failed)} of {len(tries)} connections failed"
        if not failed:
            return text
        gap = max(later - earlier for earlier, later in pairwise([start, *(at for at, error in tries if not error)]))
        return f"{text}, within {failed[-1] - failed[0]:.1f} s; none worked for {gap:.1f} s"
