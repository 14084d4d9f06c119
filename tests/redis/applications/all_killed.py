"""Celery and Sidekiq do numbered jobs while all processes of their store are killed, and started again.

| run | store |
|---|---|
| journal | the five nodes of docker-compose.yml with the journal, in a project of its own; its ports must be free |
| redis | one redis-server with its defaults |
| appendonly | one redis-server with `appendonly yes`, which syncs each second |

It needs the packages of tests/redis/requirements.txt, and Debian's ruby-sidekiq and redis-tools. The exit code is 1 if
the jobs don't go on. Missing jobs are only counted: each of these stores may lose its last writes.
"""

import argparse
import contextlib
import functools
import itertools
import os
import pathlib
import signal
import subprocess
import tempfile
import time

import redis

from tests.harness.cluster import free_port
from tests.harness.http_client import fetch
from tests.harness.ledgers.jobs import read_jobs
from tests.harness.processes import ROOT, kill_group
from tests.harness.real_redis import find_redis
from tests.redis.applications import programs
from tests.redis.applications.drill import count, drain, say
from tests.redis.applications.stores import until

APPLICATIONS = ("Celery", "Sidekiq")
# Workers that keep up leave the queue empty, and then a store has nothing to lose.
LAG_SECONDS = 2
DOWN_SECONDS = 2
# Between two kills: producers make up for the outage, and the load is steady again.
CALM_SECONDS = 10


class Compose:
    name = "jumpgate with the journal"
    for_clients = "127.0.0.1:7481,127.0.0.1:7482,127.0.0.1:7483"

    def __init__(self, work: pathlib.Path, options: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        has_plugin = subprocess.run(["docker", "compose", "version"], capture_output=True, check=False).returncode == 0
        self.command = ["docker", "compose"] if has_plugin else ["docker-compose"]
        # Not /dev/shm, where the nodes' folder would stay. As there, their user has to be able to make it.
        kept = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        os.chmod(kept, 0o1777)
        self.environment = {
            **os.environ,
            "COMPOSE_PROJECT_NAME": f"jumpgate-jobs-{os.getpid()}",
            "JUMPGATE_IMAGE": options.image,
            "JUMPGATE_CLUSTER_JOURNAL": "/var/lib/jumpgate",
            "JUMPGATE_KEPT": kept,
        }
        stack.callback(self.compose, "down", "--volumes", "--timeout", "0")
        stack.callback(lambda: (work / "nodes.log").write_text(self.compose("logs", "--no-color")))
        self.compose("up", "-d", "--no-build")
        self.containers = self.compose("ps", "-q", "n1", "n2", "n3", "n4", "n5").split()

    def compose(self, *arguments: str) -> str:
        return subprocess.check_output([*self.command, *arguments], cwd=ROOT, env=self.environment, text=True)

    def start(self) -> None:
        subprocess.check_output(["docker", "start", *self.containers])

    def kill(self) -> None:
        subprocess.check_output(["docker", "kill", *self.containers])

    def is_ready(self) -> bool:
        fetch("http://127.0.0.1:7401/readyz/copies")
        return self.connect().lastsave().timestamp() > 0

    def connect(self) -> redis.Redis:
        return redis.Redis("127.0.0.1", 7461)


class Redis:
    def __init__(self, work: pathlib.Path, settings: list[str], stack: contextlib.ExitStack) -> None:
        self.name = f"Redis with `{' '.join(settings)}`" if settings else "Redis with its defaults"
        port = free_port() + 1
        self.for_clients = f"redis://127.0.0.1:{port}"
        self.command = [
            "redis-server",
            "--bind",
            "127.0.0.1",
            "--port",
            str(port),
            "--dir",
            str(work),
            "--logfile",
            "redis.log",
        ]
        self.command += [f"--{settings[0]}", *settings[1:]] if settings else []
        self.start()
        stack.callback(self.kill)

    def start(self) -> None:
        self.process = subprocess.Popen(self.command, executable=find_redis(), start_new_session=True)

    def kill(self) -> None:
        kill_group(self.process)

    def is_ready(self) -> bool:
        return self.connect().ping()

    def connect(self) -> redis.Redis:
        return redis.Redis.from_url(self.for_clients)


def await_new_jobs(ledger: pathlib.Path) -> None:
    """Waits until each application has done a job that is acknowledged from now on."""
    since = time.time()

    def has_done_one(application: str) -> bool:
        time.sleep(0.2)
        acknowledged = read_jobs(ledger, application, "acknowledged")
        return any(
            acknowledged[job][0] > since for job in acknowledged.keys() & read_jobs(ledger, application, "done").keys()
        )

    for application in APPLICATIONS:
        until(f"a new job of {application}", functools.partial(has_done_one, application))


def longest_pause(ledger: pathlib.Path, application: str) -> str:
    """The longest time in which no job was done, but for scheduled ones."""
    done = sorted(
        at for job, times in read_jobs(ledger, application, "done").items() if job.startswith("job") for at in times
    )
    return f"{max(later - earlier for earlier, later in itertools.pairwise(done)):.1f} s"


def measure(run: str, work: pathlib.Path, options: argparse.Namespace) -> list[list[object]]:
    """A row of the table for each application."""
    with contextlib.ExitStack() as stack:
        store = (
            Compose(work, options, stack)
            if run == "journal"
            else Redis(work, ["appendonly", "yes"] * (run == "appendonly"), stack)
        )
        until("the start", store.is_ready)
        workers, producers = {}, []
        for application in APPLICATIONS:
            workers[application] = programs.Worker(application, store.for_clients, work)
            stack.callback(workers[application].end)
            producers.append(
                programs.start(application, store.for_clients, work, "enqueue", str(options.rate * 86_400), "86400")
            )
            stack.callback(kill_group, producers[-1])
        await_new_jobs(work)
        for _ in range(options.kills):
            time.sleep(CALM_SECONDS)
            say(f"{store.name} is killed")
            store.kill()
            time.sleep(DOWN_SECONDS)
            store.start()
            await_new_jobs(work)
        for producer in producers:
            kill_group(producer)
        drain(work, APPLICATIONS)
        for worker in workers.values():
            worker.end()
        return [[*count(store, work, it, workers[it].restarts)[-1], longest_pause(work, it)] for it in APPLICATIONS]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("runs", nargs="+", choices=["journal", "redis", "appendonly"])
    parser.add_argument("--image", default="jumpgate", help="of the nodes (jumpgate)")
    parser.add_argument("--kills", type=int, default=5, help="in each run (5)")
    parser.add_argument("--rate", type=int, default=20, help="jobs a second, for each application (20)")
    parser.add_argument("--logs", type=pathlib.Path, help="a new folder that keeps all logs")
    options = parser.parse_args()
    os.environ["LAG"] = str(LAG_SECONDS)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    columns = [
        "store",
        "application",
        "jobs",
        "missing",
        "kept for later",
        "done twice",
        "longest wait",
        "scheduled, missing",
    ]
    columns += ["worker's restarts", "longest pause"]
    print("|", " | ".join(columns), "|\n" + "|---" * len(columns) + "|")
    with tempfile.TemporaryDirectory() as temporary:
        for run in options.runs:
            work = (options.logs or pathlib.Path(temporary)).resolve() / run
            work.mkdir(parents=True)
            for row in measure(run, work, options):
                print("|", " | ".join(map(str, row)), "|", flush=True)


if __name__ == "__main__":
    main()
