"""redis-py, Celery and Sidekiq know only the Sentinels, and go on when their node is killed.

python3 -m tests.redis.applications.sentinel_failover JUMPGATE
"""

import contextlib
import functools
import os
import pathlib
import sys
import tempfile
import time

from redis.sentinel import Sentinel

from tests.harness.checks import Failure
from tests.harness.cluster import Cluster
from tests.harness.ledgers.jobs import read_jobs
from tests.harness.processes import kill_group
from tests.redis.applications import programs
from tests.redis.applications.stores import until

APPLICATIONS = ("Celery", "Sidekiq")
JOBS = 20

with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
    os.environ["JUMPGATE_CLUSTER_PARTITIONS"] = "64"
    cluster, ledger = Cluster(sys.argv[1], work), pathlib.Path(work)
    stack.callback(cluster.stop)

    def has_done_jobs(application: str, since: float) -> bool:
        """Whether a worker has done enough jobs that were acknowledged after `since`."""
        acknowledged = read_jobs(ledger, application, "acknowledged")
        new = {job for job, times in acknowledged.items() if max(times) > since}
        return len(new & read_jobs(ledger, application, "done").keys()) >= JOBS

    def await_jobs(since: float) -> None:
        for application in APPLICATIONS:
            try:
                until(f"the work of {application}", functools.partial(has_done_jobs, application, since))
            except Failure:
                for log in sorted(ledger.glob(f"{application.lower()}.*.log")):
                    print(f"---- {log.name}\n{log.read_text()[-4000:]}", file=sys.stderr)
                raise

    def master() -> int:
        sentinels = Sentinel([("127.0.0.1", cluster.sentinel_port(node)) for node in (1, 2, 3)])
        return until("a master", lambda: sentinels.discover_master("mymaster"))[1] - cluster.standalone_port(0)

    # The Sentinel that all ask first dies, too.
    first = master()
    addresses = [
        ("127.0.0.1", cluster.sentinel_port(node)) for node in sorted((1, 2, 3), key=lambda node: node != first)
    ]
    store = ",".join(f"{host}:{port}" for host, port in addresses)
    for application in APPLICATIONS:
        # Celery 5.7 exits if its connection breaks while it acknowledges a job, also with a real Redis.
        stack.callback(programs.Worker(application, store, ledger).end)
        stack.callback(kill_group, programs.start(application, store, ledger, "enqueue", "100000", "5000"))
    sentinels = Sentinel(addresses, min_other_sentinels=2)
    writer, reader = sentinels.master_for("mymaster", db=3), sentinels.slave_for("mymaster", db=3)
    until("a write", lambda: writer.set("before", "kept"))
    await_jobs(0)

    cluster.kill(master())
    killed = time.time()
    until("a write after the kill", lambda: writer.set("after", "new"))
    print(f"redis-py writes again after {time.time() - killed:.1f} s")
    if (found := until("a read", lambda: reader.mget("before", "after"))) != [b"kept", b"new"]:
        sys.exit(f"redis-py has read {found}")
    await_jobs(killed)
    print(f"{' and '.join(APPLICATIONS)} have each done {JOBS} new jobs after {time.time() - killed:.1f} s")
