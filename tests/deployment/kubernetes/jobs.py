"""A queue with a producer and a worker that account for every job."""

import itertools
import threading
import time
from typing import Any

from tests.harness.resp import Connection, Reply

# The worker stays so far behind, so that there is always something to lose.
BACKLOG = 500
PAUSE_S = 0.02


class Client:
    """Connects again after any failure, as client libraries do."""

    def __init__(self, host: str, password: str | None) -> None:
        self.host, self.password, self.connection = host, password, None

    def ask(self, *words: object) -> Reply | None:
        """The reply, or None if the command has failed."""
        try:
            if self.connection is None:
                self.connection = Connection(6380, self.host, timeout=5)
                if self.password:
                    self.connection.ask("AUTH", self.password)
            reply = self.connection.ask(*words)
            if not reply.error:
                return reply
        except (OSError, ValueError):
            pass
        if self.connection:
            self.connection.socket.close()
        self.connection = None
        time.sleep(0.1)
        return None

    def insist(self, *words: object) -> Any:
        for _ in range(300):
            if reply := self.ask(*words):
                return reply.value
        raise AssertionError(f"no reply to {words[0]}")


class Queue:
    """The worker moves a job to a second list while it does it, so a reply that is lost loses no job."""

    def __init__(self, host: str, password: str | None = None) -> None:
        self.connect = lambda: Client(host, password)
        self.acknowledged = {}  # job: when
        self.done = set()
        self.producing, self.working = threading.Lock(), threading.Lock()
        self.ended = threading.Event()
        for loop in (self.produce, self.work):
            threading.Thread(target=loop, args=(self.connect(),), daemon=True).start()

    def produce(self, client: Client) -> None:
        for job in itertools.count():
            if self.ended.wait(PAUSE_S):
                return
            with self.producing:
                if client.ask("LPUSH", "jobs", job):
                    self.acknowledged[job] = time.monotonic()

    def work(self, client: Client) -> None:
        while not self.ended.wait(PAUSE_S / 2):
            with self.working:
                if len(self.acknowledged) - len(self.done) > BACKLOG:
                    reply = client.ask("BLMOVE", "jobs", "doing", "RIGHT", "LEFT", 1)
                    if reply and reply.value:
                        self.done.add(int(reply.value))
                        client.ask("LREM", "doing", 1, reply.value)

    def lost(self) -> dict[int, float]:
        """The acknowledged jobs that are neither done nor in a list, each with its time."""
        with self.working:
            acknowledged, client = dict(self.acknowledged), self.connect()
            # Twice, because a job that wasn't delivered may go back in between.
            stored = {
                int(job.value) for name in ("jobs", "doing", "jobs") for job in client.insist("LRANGE", name, 0, -1)
            }
            return {job: at for job, at in acknowledged.items() if job not in stored and job not in self.done}

    def longest_pause(self, since: float) -> float:
        times = [since, *(at for at in list(self.acknowledged.values()) if at > since)]
        return max((later - earlier for earlier, later in itertools.pairwise(times)), default=0)
