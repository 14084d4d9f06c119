"""Databases whose limits fit never affect each other, and limits that don't fit are named.

python3 -m tests.redis.operating.neighbours JUMPGATE

The variable ONLY chooses checks by a part of their names.
"""

import contextlib
import pathlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator

from tests.harness.checks import check
from tests.harness.cluster import Cluster, with_memory
from tests.harness.command_line import is_chosen
from tests.harness.resp import Connection
from tests.harness.waiting import until

MIB = 1 << 20
QUEUE, SESSIONS, CACHE = 0, 1, 2
# Like BullMQ's: it pops a job, and stores more than that.
FINISH_JOB = "local job = redis.call('LPOP', KEYS[1]) return job and redis.call('SET', KEYS[2], ARGV[1])"


class Neighbours(Cluster):
    """Three nodes with a queue, sessions and a cache. Each node takes its container to be 1 GiB."""

    def __init__(self, work: str, memory: str, mebibytes: dict[int, int]) -> None:
        self.memory, self.mebibytes = memory, mebibytes
        in_container = ["sh", "-c", 'ulimit -m 1048576 && exec "$@"', "sh"]
        super().__init__(sys.argv[1], work, has_faults=False, wrapper=in_container)

    def settings(self, *options: str) -> str:
        settings = with_memory(super().settings(*options), self.memory)
        for database, limit in self.mebibytes.items():
            rule = "evict" if database == CACHE else "refuse"
            settings += f'\n[database.{database}]\nmemory = "{limit}MiB"\nwhen_full = "{rule}"\n'
        return settings

    def connect(self, database: int) -> Connection:
        connection = Connection(self.standalone_port(1))
        connection.ask("SELECT", database)
        return connection

    def run(self, *arguments: str) -> str:
        """All that the program prints."""
        command = [*self.wrapper, self.program, *arguments]
        return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).stdout


@contextlib.contextmanager
def neighbours(memory: str, mebibytes: dict[int, int]) -> Iterator[Neighbours]:
    with tempfile.TemporaryDirectory() as work, Neighbours(work, memory, mebibytes) as cluster:
        yield cluster


def store(connection: Connection, numbers: range) -> int:
    """Stores a value of 1 KB for each number. Returns how many were refused."""
    replies = []
    for first in range(0, len(numbers), 100):
        replies += connection.pipeline([("SET", number, "v" * 1000) for number in numbers[first : first + 100]])
    return sum(bool(reply.error) for reply in replies)


def fill_queue(queue: Connection, job_bytes: int) -> int:
    """Returns its length."""
    while not (error := queue.ask("RPUSH", "jobs", *["j" * job_bytes] * 50).error):
        pass
    check("the refusal", error[:3], "OOM")
    return int(queue.ask("LLEN", "jobs").value)


def used_mebibytes(connection: Connection) -> float:
    return int(re.findall(rb"used_memory:(\d+)", connection.ask("INFO", "memory").value)[0]) / MIB


def a_backlog_leaves_the_cache_alone() -> None:
    with neighbours("50MiB", {QUEUE: 40, CACHE: 5}) as cluster:
        cache, subscriber = cluster.connect(CACHE), cluster.connect(QUEUE)
        subscriber.ask("SUBSCRIBE", "news")
        check("refusals in the empty cache", store(cache, range(2500)), 0)
        fill_queue(cluster.connect(QUEUE), 1000)
        check("refusals beside the full queue", store(cache, range(2500, 3500)), 0)
        check("the cache's keys", cache.ask("DBSIZE").value, b"3500")


def workers_leave_sessions_their_memory() -> None:
    with neighbours("50MiB", {QUEUE: 10, SESSIONS: 10}) as cluster:
        queue = cluster.connect(QUEUE)
        jobs, finished, is_refused = fill_queue(queue, 100), 0, False
        while finished < jobs and not is_refused:
            calls = [("EVAL", FINISH_JOB, 2, "jobs", f"result{finished + nth}", "r" * 1500) for nth in range(50)]
            replies = queue.pipeline(calls)
            finished += sum(reply.value == b"OK" for reply in replies)
            is_refused = any(reply.error for reply in replies)
        check("refusals of sessions", store(cluster.connect(SESSIONS), range(8000)), 0)
        check("whether the workers went far beyond their limit", used_mebibytes(queue) > 30, True)
        check("the jobs that are left", int(queue.ask("LLEN", "jobs").value), jobs - finished)
        keys, backups = queue.ask("DBSIZE"), cluster.work / "backups"
        backups.mkdir()
        cluster.run("backup", str(backups), "--url", cluster.url(1))
        queue.ask("FLUSHALL")
        until("the memory's return", lambda: used_mebibytes(queue) < 1)
        cluster.run("import", str(next(backups.iterdir())), "--url", cluster.url(1))
        check("the restored keys", queue.ask("DBSIZE"), keys)


def the_example_of_the_manual_fits() -> None:
    with neighbours("auto", {QUEUE: 200, CACHE: 300}) as cluster:
        # A database without a limit of its own reports the node's.
        limit = cluster.connect(SESSIONS).ask("CONFIG", "GET", "maxmemory").value[1].value
        check("the node's limit in MiB", int(limit) // MIB, 634)
        check(
            "what `check` finds", "FIT" in cluster.run("check", "--config", str(cluster.work / "cluster.toml")), False
        )


def limits_that_do_not_fit_are_named() -> None:
    with neighbours("auto", {QUEUE: 400, CACHE: 300}) as cluster:
        texts = {
            "check": cluster.run("check", "--config", str(cluster.work / "cluster.toml")),
            "the log": pathlib.Path(cluster.work, "n1.log").read_text(),
            "status": cluster.run("status", "--url", cluster.url(1)),
        }
        for place, text in texts.items():
            check(f"whether {place} names them", "the limits of the databases DO NOT FIT" in text, True)


if __name__ == "__main__":
    for test in (
        a_backlog_leaves_the_cache_alone,
        workers_leave_sessions_their_memory,
        the_example_of_the_manual_fits,
        limits_that_do_not_fit_are_named,
    ):
        if is_chosen(test.__name__):
            test()
            print("ok:", test.__name__.replace("_", " "), flush=True)
