"""RQ: rq_jobs.py work | scenario | enqueue COUNT SECONDS"""

import sys
from datetime import timedelta

from ledger import DEADLINES, SENTINEL_DEADLINES, SENTINELS, STORE, check, enqueue, note, until
from redis import Redis, Sentinel, backoff, retry, sentinel
from rq import Queue, Retry, SimpleWorker, Worker, get_current_job


class AskAgain(sentinel.SentinelManagedConnection):
    """redis-py 8 would resend to the old address, without asking the Sentinels."""

    def send_packed_command(self, *arguments, **options):
        self.connect()
        super().send_packed_command(*arguments, **options)


if SENTINELS:
    sentinels, again = Sentinel(SENTINELS, sentinel_kwargs=SENTINEL_DEADLINES), retry.Retry(backoff.ConstantBackoff(1), 30)
    store = sentinels.master_for("mymaster", connection_class=AskAgain, retry=again, **DEADLINES)
else:
    store = Redis.from_url(STORE)
queue = Queue(connection=store)


def numbered(job):
    note("rq.done", job)


def succeeds_late():
    if get_current_job().retries_left:
        raise RuntimeError("as the scenario wants")
    return "at last"


def send(job, delay):
    if delay:
        queue.enqueue_in(timedelta(seconds=delay), "rq_jobs.numbered", job, job_id=job)
    else:
        queue.enqueue("rq_jobs.numbered", job, job_id=job)


def scenario():
    first = queue.enqueue("math.sqrt", 49)
    jobs = {
        "a job": (first, 7.0),
        "a job that depends on it": (queue.enqueue("math.floor", 2.5, depends_on=first), 2),
        "a retry": (queue.enqueue("rq_jobs.succeeds_late", retry=Retry(max=2)), "at last"),
        "a scheduled job": (queue.enqueue_in(timedelta(seconds=1), "math.ceil", 2.5), 3),
    }
    failing = queue.enqueue("math.sqrt", -1)
    for what, (job, result) in jobs.items():
        until(what, lambda: job.is_finished)
        check(f"the result of {what}", job.return_value(refresh=True), result)
    until("a failure", lambda: failing.id in queue.failed_job_registry)
    check("the number of workers", Worker.count(queue=queue), 1)


if __name__ == "__main__":
    {
        # The usual worker forks for each job, which would take most of the drill's time.
        "work": lambda: SimpleWorker([queue], connection=store, worker_ttl=40).work(with_scheduler=True, logging_level="WARNING"),
        "scenario": scenario,
        "enqueue": lambda: enqueue("rq", send),
    }[sys.argv[1]]()
