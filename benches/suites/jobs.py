"""Jobs a second of Celery and Sidekiq, beside Redis with a replica.

One producer enqueues empty jobs as fast as it can, while a worker does them: Celery's with two processes, Sidekiq's with
ten threads. They use the database's primary, and then a node that is neither primary nor leader. Neither sends `WAIT`.
The table has medians of the rounds.
Needs redis-server, sidekiq, and the packages of tests/redis_clients/requirements.txt.
"""

import importlib.util
import pathlib
from argparse import ArgumentParser, Namespace

import programs

from harness import Failure, Launcher, Meter, Processes, Table, add_common, add_number, ask, medians, require, wait_until

from .commands import ELSEWHERE, PRIMARY


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, rounds=3)
    add_number(parser, "--jobs", 5000, "of one application in one round")


def run(options: Namespace) -> Table:
    require("sidekiq")
    if not all(map(importlib.util.find_spec, ("celery", "redis"))):
        raise Failure("Celery is missing: pip install -r tests/redis_clients/requirements.txt", exit_code=2)
    with Launcher() as launcher:
        redis, jumpgate = launcher.redis_with_replica(), launcher.jumpgate(options.jumpgate)
        nodes = {PRIMARY: jumpgate.primary(), ELSEWHERE: jumpgate.bystander()}
        stores = [*((jumpgate.servers, jumpgate.cluster.standalone_port(it)) for it in nodes.values()), redis]
        figures = ((it, ",.0f") for it in ("jobs a second", "with Redis", "µs a job", "with Redis"))
        table = Table("application", "client", *figures)
        for application in ("Celery", "Sidekiq"):
            rounds = [[measure(application, *store, options.jobs) for store in stores] for _ in range(options.rounds)]
            *of_nodes, theirs = map(medians, zip(*rounds))
            for client, ours in zip(nodes, of_nodes):
                table.row(application, client, ours[0], theirs[0], ours[1], theirs[1])
    return table


def times(file: pathlib.Path) -> list[float]:
    """When each job in a ledger's file was noted. Scheduled ones are left out."""
    lines = file.read_text().splitlines(keepends=True) if file.exists() else []
    return [float(line.split()[1]) for line in lines if line.startswith("job-") and line.endswith("\n")]


def measure(application: str, servers: Processes, port: int, jobs: int) -> tuple[float, float]:
    """Jobs a second, and the cost of one."""
    with Launcher() as launcher:
        ledger, store = launcher.folder(), f"redis://127.0.0.1:{port}"
        done = ledger / f"{application.lower()}.done"
        ask(port, "FLUSHDB")
        launcher.callback(programs.kill, programs.start(application, store, ledger, "work"))

        def enqueue(count: int, total: int) -> None:
            producer = programs.start(application, store, ledger, "enqueue", str(count), "0")
            launcher.callback(programs.kill, producer)
            if producer.wait() != 0:
                raise Failure(programs.log_of(application, ledger, "enqueue").read_text())
            wait_until(lambda: len(times(done)) >= total, f"the jobs of {application}")

        # The first job shows that the worker has started.
        enqueue(1, 1)
        with Meter(servers) as meter:
            enqueue(jobs, 1 + jobs)
        return jobs / (max(times(done)) - times(done.with_suffix(".acknowledged"))[1]), meter.cost(jobs)
