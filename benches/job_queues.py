#!/usr/bin/env python3
"""Jobs a second of Celery and Sidekiq, on three nodes of jumpgate and on one Redis with a replica.

    python3 benches/job_queues.py [--jobs 5000] [--rounds 3] [JUMPGATE]

One producer enqueues empty jobs as fast as it can, while a worker does them: Celery's with two processes, Sidekiq's with ten
threads. They use the database's primary. Neither sends `WAIT`. A cost is the processor time of all of a store's servers for one
job. The stores take turns in each round, and the table has medians.

Needs redis-server, redis-tools and ruby-sidekiq (Debian), and the packages of tests/redis_clients/requirements.txt.
"""

import argparse
import contextlib
import pathlib
import signal
import statistics
import sys
import tempfile

from redis_commands import PORT, Stores, ask, primary, processor_seconds, wait_until

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "tests/redis_clients/applications"))
import programs  # noqa: E402


def times(file):
    """When each job in a ledger's file was noted. Scheduled ones are left out."""
    lines = file.read_text().splitlines(keepends=True) if file.exists() else []
    return [float(line.split()[1]) for line in lines if line.startswith("job-") and line.endswith("\n")]


def measure(application, servers, port, jobs):
    """Jobs a second, and microseconds of the servers for each."""
    with contextlib.ExitStack() as stack:
        ledger, store = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory())), f"redis://127.0.0.1:{port}"
        done = ledger / f"{application.lower()}.done"
        ask(port, "FLUSHDB")
        stack.callback(programs.kill, programs.start(application, store, ledger, "work"))

        def enqueue(count, total):
            if programs.start(application, store, ledger, "enqueue", str(count), "0").wait() != 0:
                raise SystemExit(programs.log_of(application, ledger, "enqueue").read_text())
            wait_until(lambda: len(times(done)) >= total, f"the jobs of {application}")

        # The first job shows that the worker has started.
        enqueue(1, 1)
        before = processor_seconds(servers)
        enqueue(jobs, 1 + jobs)
        cost = (processor_seconds(servers) - before) / jobs * 1e6
        return jobs / (max(times(done)) - times(done.with_suffix(".acknowledged"))[1]), cost


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=5000, help="of one application in one round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("jumpgate", nargs="?", default="target/dist/jumpgate")
    options = parser.parse_args()
    # So that the servers end, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with contextlib.ExitStack() as stack:
        stores, port = Stores(stack), PORT + 100
        redis, (nodes, _) = stores.redis(), stores.jumpgate(options.jumpgate, port)
        both = [(nodes, port + 60 + primary(port, "/v1/db/0")), (redis, PORT)]
        print("| application | jobs a second | with Redis | µs a job | with Redis |\n|---|--:|--:|--:|--:|")
        for application in ("Celery", "Sidekiq"):
            rounds = [[measure(application, *store, options.jobs) for store in both] for _ in range(options.rounds)]
            medians = (statistics.median(it[store][column] for it in rounds) for column in (0, 1) for store in (0, 1))
            print(f"| {application} |", *(f"{it:,.0f} |" for it in medians), flush=True)


if __name__ == "__main__":
    main()
