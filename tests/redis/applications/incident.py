"""Celery's queue fills, and an operator mends that without a restart.

    python3 -m tests.redis.applications.incident JUMPGATE

The operator finds the cause with `status` and `top` alone, and raises the limit. No acknowledged job may be missing.
"""

import json

from tests.harness.checks import check
from tests.harness.ledgers.jobs import read_jobs, undone_jobs
from tests.harness.processes import kill_group
from tests.harness.waiting import until
from tests.redis.applications import programs
from tests.redis.operating.steered import Steered, fill, has, steered

JOBS = 3000


def find_cause(cluster: Steered) -> tuple[int, str]:
    """The full database, and the key that fills it."""
    status = json.loads(cluster.run("status", "--json").stdout)
    limits = {table["db"]: table["limit_bytes"] for table in status["database_settings"] if not table["evicts"]}
    (full,) = [found["db"] for found in status["databases"] if found["bytes"] > 0.99 * limits.get(found["db"], 1 << 60)]
    report = json.loads(cluster.run("top", "--db", full, "--json").stdout)
    largest = report["largest"][0]
    check("whether one key has most of the memory", largest["bytes"] > 0.9 * report["bytes"], True)
    check("the busiest key", report["busiest"]["keys"][0]["key"], largest["key"])
    print(f"database {full} is full: the {largest['type']} {largest['key']} has {largest['length']} members")
    return full, largest["key"]


def main(cluster: Steered) -> None:
    processes = [node.pid for node in cluster.nodes.values()]
    # The cache is the largest database, and isn't the cause.
    fill(cluster.connect(1, 2), range(6000))
    store = f"redis://:{cluster.tokens['writer']}@127.0.0.1:{cluster.standalone_port(2)}/0"
    producer = programs.start("Celery", store, cluster.work, "enqueue", str(JOBS), "1")
    try:
        until("a refusal", lambda: "memory limit" in programs.log_of("Celery", cluster.work, "enqueue").read_text())
        database, key = find_cause(cluster)
        check("the cause", (database, key), (0, "celery"))
        check("the answer", cluster.connect(3, database).ask("CONFIG", "SET", "maxmemory", "16mb").value, b"OK")
        check("the producer's exit code", producer.wait(300), 0)
    finally:
        kill_group(producer)
    has("the status", cluster.run("status").stdout, "CONFIG SET has it run with [database.0] memory")
    cluster.edit('memory = "2MiB"', 'memory = "16MiB"')
    check("whether the file and the nodes still differ", "CONFIG SET" in cluster.run("reload").stdout, False)
    acknowledged = read_jobs(cluster.work, "Celery", "acknowledged")
    worker = programs.Worker("Celery", store, cluster.work)
    try:
        # The worker may be slow on a busy machine, but must not stop.
        while left := undone_jobs(cluster.work, "Celery"):
            until(f"the end of one of {len(left)} jobs", lambda left=left: left - undone_jobs(cluster.work, "Celery"))
    finally:
        worker.end()
    check("the running nodes", [node.pid for node in cluster.nodes.values() if node.poll() is None], processes)
    print(f"all {len(acknowledged)} acknowledged jobs are done, and no node has restarted")


if __name__ == "__main__":
    with steered() as nodes:
        main(nodes)
