"""Jobs a second of Celery and Sidekiq, beside Redis with a replica.

One producer enqueues empty jobs as fast as it can, while a worker does them: Celery's with two processes, Sidekiq's
with ten threads. They use the database's primary, and then a node that is neither primary nor leader. Neither sends
`WAIT`. The table has medians of the rounds.
Needs redis-server, sidekiq, and the packages of tests/redis/requirements.txt.
"""

import importlib.util
import pathlib
from argparse import ArgumentParser, Namespace

from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from benches.measuring.polling import wait_for
from benches.measuring.rounds import medians
from benches.measuring.usage import Meter, Processes
from benches.suites.commands import ELSEWHERE, PRIMARY
from tests.harness.checks import Failure
from tests.harness.command_line import add_number
from tests.harness.ledgers.jobs import read_jobs
from tests.harness.processes import kill_group, require
from tests.harness.resp import ask
from tests.harness.table import Table
from tests.redis.applications import programs


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, rounds=3)
    add_number(parser, "--jobs", 5000, "of one application in one round")


def run(options: Namespace) -> Table:
    require("sidekiq")
    if not all(map(importlib.util.find_spec, ("celery", "redis"))):
        raise Failure("Celery is missing: pip install -r tests/redis/requirements.txt", exit_code=2)
    with Launcher() as launcher:
        redis, jumpgate = launcher.redis_with_replica(), launcher.jumpgate(options.jumpgate)
        nodes = {PRIMARY: jumpgate.primary(), ELSEWHERE: jumpgate.bystander()}
        stores = [*((jumpgate.servers, jumpgate.cluster.standalone_port(it)) for it in nodes.values()), redis]
        figures = ((it, ",.0f") for it in ("jobs a second", "with Redis", "µs a job", "with Redis"))
        table = Table("application", "client", *figures)
        for application in ("Celery", "Sidekiq"):
            rounds = [[measure(application, *store, options.jobs) for store in stores] for _ in range(options.rounds)]
            *of_nodes, theirs = map(medians, zip(*rounds, strict=False))
            for client, ours in zip(nodes, of_nodes, strict=False):
                table.row(application, client, ours[0], theirs[0], ours[1], theirs[1])
    return table


def times(ledger: pathlib.Path, application: str, event: str) -> list[float]:
    """When the jobs were "acknowledged" or "done", in order. Scheduled ones are left out."""
    jobs = read_jobs(ledger, application, event)
    return sorted(noted_at for job in jobs if job.startswith("job-") for noted_at in jobs[job])


def measure(application: str, servers: Processes, port: int, jobs: int) -> tuple[float, float]:
    """Jobs a second, and the cost of one."""
    with Launcher() as launcher:
        ledger, store = launcher.folder(), f"redis://127.0.0.1:{port}"
        ask(port, "FLUSHDB")
        launcher.callback(kill_group, programs.start(application, store, ledger, "work"))

        def enqueue(count: int, total: int) -> None:
            producer = programs.start(application, store, ledger, "enqueue", str(count), "0")
            launcher.callback(kill_group, producer)
            if producer.wait() != 0:
                raise Failure(programs.log_of(application, ledger, "enqueue").read_text())
            wait_for(f"the jobs of {application}", lambda: len(times(ledger, application, "done")) >= total)

        # The first job shows that the worker has started.
        enqueue(1, 1)
        with Meter(servers) as meter:
            enqueue(jobs, 1 + jobs)
        return jobs / (
            max(times(ledger, application, "done")) - times(ledger, application, "acknowledged")[1]
        ), meter.cost(jobs)
