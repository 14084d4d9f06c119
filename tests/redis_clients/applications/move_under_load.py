"""Celery and Sidekiq move from a live Redis to a cluster, while the link is cut and nodes and the import are killed.

    move_under_load.py JUMPGATE [REDIS_SERVER]

Both sides must then be equal, and each acknowledged job must be done exactly once.
"""

import contextlib
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import time

import programs
from drill import read

sys.path.append(str(programs.FOLDER.parent))
from checks import check, until  # noqa: E402
from following import AT_ONCE, Follower  # noqa: E402
from resp import Connection  # noqa: E402
from servers import Cluster, RealServer  # noqa: E402

DATABASES = {"Celery": 0, "Sidekiq": 1}
JOBS, SECONDS = 3000, 30


def start_all(stack, port, ledger, *task):
    processes = [programs.start(name, f"redis://127.0.0.1:{port}/{db}", ledger, *task) for name, db in DATABASES.items()]
    for process in processes:
        stack.callback(programs.kill, process)
    return processes


def kill_primary(cluster, db):
    node = int(json.loads(cluster.wait(1, f"/v1/db/{db}/locate/any"))["primary"][1:])
    cluster.kill(node)
    time.sleep(2)
    cluster.start(node)
    for node in cluster.nodes:
        cluster.wait(node, "/readyz/copies")


def main(program, server_program=None):
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        ledger, real = pathlib.Path(work), RealServer(work, *AT_ONCE, "--repl-backlog-size", "64mb", program=server_program)
        stack.callback(real.stop)
        cluster, source, url = Cluster(program, work), Connection(real.port), f"redis://127.0.0.1:{real.port}"
        stack.callback(cluster.stop)
        workers = start_all(stack, real.port, ledger, "work")
        producers = start_all(stack, real.port, ledger, "enqueue", str(JOBS), str(SECONDS))
        until("the first jobs", lambda: all(read(ledger, name, "done") for name in DATABASES))

        def follow():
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
        queued = {job.decode() for it in source.ask("LRANGE", "celery", 0, -1).value for job in re.findall(rb"(?:job|later)-\d+", it.value)}
        put_back = {"Celery": queued & read(ledger, "Celery", "done").keys(), "Sidekiq": set()}
        real.stop()

        left = lambda name: read(ledger, name, "acknowledged").keys() - read(ledger, name, "done").keys()
        moved = {name: len(left(name)) for name in DATABASES}
        check("whether both queues had jobs to move", min(moved.values()) > 0, True)
        start_all(stack, cluster.standalone_port(1), ledger, "work")
        until("every job", lambda: not any(map(left, DATABASES)))
        for name in DATABASES:
            repeated = [job for job, times in read(ledger, name, "done").items() if len(times) > 1 + (job in put_back[name])]
            check(f"{name}'s jobs that were done twice", repeated, [])
        print(f"each job was done once, but for {len(put_back['Celery'])} that Celery had put back into Redis")
        print(f"{moved} moved in their queues, and the writers paused for {pause:.1f} s")


if __name__ == "__main__":
    main(*sys.argv[1:])
