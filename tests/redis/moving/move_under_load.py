"""Celery and Sidekiq move from a live Redis to a cluster, while the link is cut and nodes and the import are killed.

    python3 -m tests.redis.moving.move_under_load JUMPGATE [REDIS_SERVER]

Both sides must then be equal, and each acknowledged job must be done exactly once.
"""

import contextlib
import pathlib
import re
import subprocess
import sys
import tempfile
import time

from tests.harness.checks import check
from tests.harness.cluster import Cluster
from tests.harness.ledgers.jobs import read_jobs, undone_jobs
from tests.harness.processes import kill_group
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection
from tests.harness.waiting import until
from tests.redis.applications import programs
from tests.redis.moving.following import AT_ONCE, Follower

DATABASES = {"Celery": 0, "Sidekiq": 1}
JOBS, SECONDS = 3000, 30


def start_all(
    stack: contextlib.ExitStack, port: int, ledger: pathlib.Path, *task: str
) -> list[subprocess.Popen[bytes]]:
    processes = [
        programs.start(name, f"redis://127.0.0.1:{port}/{db}", ledger, *task) for name, db in DATABASES.items()
    ]
    for process in processes:
        stack.callback(kill_group, process)
    return processes


def kill_primary(cluster: Cluster, db: int) -> None:
    node = cluster.primary(db)
    cluster.kill(node)
    time.sleep(2)
    cluster.start(node)
    cluster.wait_for_copies()


def main(program: str, server_program: str | None = None) -> None:
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        ledger, real = (
            pathlib.Path(work),
            RealServer(work, *AT_ONCE, "--repl-backlog-size", "64mb", program=server_program),
        )
        stack.callback(real.stop)
        cluster, source, url = Cluster(program, work), Connection(real.port), f"redis://127.0.0.1:{real.port}"
        stack.callback(cluster.stop)
        workers = start_all(stack, real.port, ledger, "work")
        producers = start_all(stack, real.port, ledger, "enqueue", str(JOBS), str(SECONDS))
        until("the first jobs", lambda: all(read_jobs(ledger, name, "done") for name in DATABASES))

        def follow() -> Follower:
            follower = Follower(program, work, url, ",".join(map(cluster.url, cluster.nodes)))
            stack.callback(follower.kill)
            follower.until_it_says("caught up")
            return follower

        follower = follow()
        for db in DATABASES.values():
            source.ask("CLIENT", "KILL", "TYPE", "replica")
            kill_primary(cluster, db)
        follower.kill()
        follower = follow()
        check("whether the faults have met the load", [it.poll() for it in producers], [None] * 2)
        # The workers stop first, so that both queues have jobs to move.
        for worker in workers:
            worker.terminate()
        source.ask("CLIENT", "KILL", "TYPE", "replica")
        for process in workers + producers:
            process.wait()
        stopped_at = time.monotonic()
        follower.cut_over()
        pause = time.monotonic() - stopped_at
        subprocess.run([program, "import", url, "--verify", "--url", cluster.url(1)], check=True)
        # A Celery worker that is stopped may put a job that it has done back into Redis' queue.
        queued = {
            job.decode()
            for it in source.ask("LRANGE", "celery", 0, -1).value
            for job in re.findall(rb"(?:job|later)-\d+", it.value)
        }
        put_back = {"Celery": queued & read_jobs(ledger, "Celery", "done").keys(), "Sidekiq": set()}
        real.stop()

        moved = {name: len(undone_jobs(ledger, name)) for name in DATABASES}
        check("whether both queues had jobs to move", min(moved.values()) > 0, True)
        start_all(stack, cluster.standalone_port(1), ledger, "work")
        until("every job", lambda: not any(undone_jobs(ledger, name) for name in DATABASES))
        for name in DATABASES:
            repeated = [
                job
                for job, times in read_jobs(ledger, name, "done").items()
                if len(times) > 1 + (job in put_back[name])
            ]
            check(f"{name}'s jobs that were done twice", repeated, [])
        print(f"each job was done once, but for {len(put_back['Celery'])} that Celery had put back into Redis")
        print(f"{moved} moved in their queues, and the writers paused for {pause:.1f} s")


if __name__ == "__main__":
    main(*sys.argv[1:])
