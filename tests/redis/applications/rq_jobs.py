"""RQ.

python3 -m tests.redis.applications.rq_jobs work | scenario | enqueue COUNT SECONDS
"""

import sys
from datetime import timedelta
from typing import Any

from redis import Redis, Sentinel, backoff, retry, sentinel
from rq import Queue, Retry, SimpleWorker, Worker, get_current_job

from tests.harness.checks import check
from tests.harness.ledgers.jobs import note_job
from tests.harness.waiting import until
from tests.redis.applications.shared import DEADLINES, LEDGER, PATIENCE, SENTINEL_DEADLINES, SENTINELS, STORE, enqueue

# RQ refuses the functions of `__main__`, so jobs name them by their module.
MODULE = "tests.redis.applications.rq_jobs"


class AskAgain(sentinel.SentinelManagedConnection):
    """redis-py 8 would resend to the old address, without asking the Sentinels."""

    def send_packed_command(self, *arguments: Any, **options: Any) -> None:
        self.connect()
        super().send_packed_command(*arguments, **options)


if SENTINELS:
    sentinels, again = (
        Sentinel(SENTINELS, sentinel_kwargs=SENTINEL_DEADLINES),
        retry.Retry(backoff.ConstantBackoff(1), 30),
    )
    store = sentinels.master_for("mymaster", connection_class=AskAgain, retry=again, **DEADLINES)
else:
    store = Redis.from_url(STORE)
queue = Queue(connection=store)


def numbered(job: str) -> None:
    note_job(LEDGER, "rq", "done", job)


def succeeds_late() -> str:
    if get_current_job().retries_left:
        raise RuntimeError("as the scenario wants")
    return "at last"


def send(job: str, delay: int | None) -> None:
    if delay:
        queue.enqueue_in(timedelta(seconds=delay), f"{MODULE}.numbered", job, job_id=job)
    else:
        queue.enqueue(f"{MODULE}.numbered", job, job_id=job)


def scenario() -> None:
    first = queue.enqueue("math.sqrt", 49)
    jobs = {
        "a job": (first, 7.0),
        "a job that depends on it": (queue.enqueue("math.floor", 2.5, depends_on=first), 2),
        "a retry": (queue.enqueue(f"{MODULE}.succeeds_late", retry=Retry(max=2)), "at last"),
        "a scheduled job": (queue.enqueue_in(timedelta(seconds=1), "math.ceil", 2.5), 3),
    }
    failing = queue.enqueue("math.sqrt", -1)
    for what, (job, result) in jobs.items():
        until(what, lambda job=job: job.is_finished, patience=PATIENCE)
        check(f"the result of {what}", job.return_value(refresh=True), result)
    until("a failure", lambda: failing.id in queue.failed_job_registry, patience=PATIENCE)
    check("the number of workers", Worker.count(queue=queue), 1)


if __name__ == "__main__":
    {
        # The usual worker forks for each job, which would take most of the drill's time.
        "work": lambda: SimpleWorker([queue], connection=store, worker_ttl=40).work(
            with_scheduler=True, logging_level="WARNING"
        ),
        "scenario": scenario,
        "enqueue": lambda: enqueue("rq", send),
    }[sys.argv[1]]()
