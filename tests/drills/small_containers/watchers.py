"""What runs beside every load: a gauge of the nodes' memory, and an application with small needs."""

import functools
import re
from typing import Any

from tests.drills.small_containers.answers import Kind
from tests.drills.small_containers.callers import Redis
from tests.drills.small_containers.trial import Aborted, Threads, Trial
from tests.harness.cgroups import Usage


class Asker(Redis):
    """It is idle for long, so a node that needs the memory of its connections may close it."""

    def note_break(self, error: Exception) -> None:
        if isinstance(error, ConnectionError):
            self.close()
        else:
            super().note_break(error)


class Gauge:
    """Keeps the peaks of the fullest group, and aborts the load when a node dies."""

    def __init__(self, trial: Trial) -> None:
        self.trial, self.peak, self.threads = trial, Usage(), Threads(trial)
        self.askers = [Asker(trial, "gauge", nth) for nth in range(trial.cluster.size)]
        self.now()
        self.threads.repeat(self.step)

    def now(self) -> Usage:
        return Usage(
            *map(max, zip(*(group.take_usage() for group in self.trial.cluster.groups.values()), strict=False))
        )

    def data_bytes(self) -> int:
        """Of the node that holds most, by its own account."""
        reports = (asker.insist("INFO", "memory").value for asker in self.askers)
        return max(int(re.search(rb"used_memory:(\d+)", report)[1]) for report in reports)

    def step(self) -> float:
        self.peak = Usage(*map(max, self.peak, self.now()))
        for death in self.trial.cluster.deaths():
            self.trial.abort(death)
        return 0.05

    def stop(self) -> None:
        self.threads.stop()
        self.step()
        for asker in self.askers:
            asker.close()


class Application:
    """Reads a small key and pops small jobs at every node.

    It connects before the load, as a running application has.
    """

    JOBS = 20_000

    def __init__(self, trial: Trial) -> None:
        self.trial, self.threads = trial, Threads(trial)
        self.workers = [Redis(trial, "small commands", nth) for nth in range(trial.cluster.size)]
        self.waiting = {b"%d" % number for number in range(self.JOBS)}
        self.rounds = {worker: 0 for worker in self.workers}

    def start(self) -> None:
        self.workers[0].insist("SET", "greeting", "hello")
        self.workers[0].insist("RPUSH", "jobs", *self.waiting)
        for worker in self.workers:
            worker.insist("PING")
            self.threads.repeat(functools.partial(self.step, worker))

    def ask(self, worker: Redis, *words: object) -> Any:
        """Repeats the command during a failover. Memory is no reason to refuse it, once it is connected."""

        def attempt() -> Any:
            reply = worker.ask(*words)
            if worker.kinds & {Kind.FULL, Kind.SHORT} and not worker.was_turned_away:
                self.trial.fail(f"a small {words[0]} was refused for lack of memory")
            return reply

        return self.trial.wait_until(attempt, f"a small {words[0]} to be served")

    def step(self, worker: Redis) -> float:
        if (found := self.ask(worker, "GET", "greeting").value) != b"hello":
            self.trial.fail(f"a small GET has got {found!r}")
        if popped := self.ask(worker, "BLPOP", "jobs", 0.1).value:
            self.waiting.discard(popped[1].value)
        self.rounds[worker] += 1
        return 0.2

    def finish(self) -> None:
        """At the peak of the load: each worker is served once more, and then the queue drains."""
        before = dict(self.rounds)
        self.trial.wait_until(
            lambda: all(self.rounds[it] > before[it] for it in before), "small commands at every node"
        )
        self.threads.stop()

        def is_drained() -> bool:
            # Blocking pops, because their jobs come back if a reply is lost.
            while popped := self.ask(self.workers[0], "BLMPOP", 0.05, 1, "jobs", "LEFT", "COUNT", 500).value:
                self.waiting -= {job.value for job in popped[1].value}
            return not self.waiting

        try:
            self.trial.wait_until(is_drained, "every job of the queue", lambda: len(self.waiting))
        except Aborted:
            self.trial.failures.append(
                f"{len(self.waiting)} jobs haven't come; the queue has {self.trial.cluster.lengths(['jobs'])}"
            )
            raise

    def close(self) -> None:
        self.threads.stop()
        for worker in self.workers:
            worker.close()
