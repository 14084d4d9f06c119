"""Celery.

python3 -m tests.redis.applications.celery_jobs work | scenario | enqueue COUNT SECONDS
"""

import sys
import time

from celery import Celery, Task, chord

from tests.harness.checks import check
from tests.harness.ledgers.jobs import note_job
from tests.redis.applications.shared import (
    DEADLINES,
    LAG,
    LEDGER,
    LOGIN,
    PATIENCE,
    SENTINEL_DEADLINES,
    SENTINELS,
    STORE,
    VISIBILITY_TIMEOUT,
    enqueue,
)

address = ";".join(f"sentinel://{LOGIN}{host}:{port}" for host, port in SENTINELS) or STORE
app = Celery("celery_jobs", broker=address, backend=address)
if SENTINELS:
    sentinels = {"master_name": "mymaster", "sentinel_kwargs": SENTINEL_DEADLINES}
    app.conf.broker_transport_options = {**sentinels, **DEADLINES}
    if VISIBILITY_TIMEOUT:
        app.conf.broker_transport_options.update(
            visibility_timeout=VISIBILITY_TIMEOUT, unacked_mutex_expire=VISIBILITY_TIMEOUT
        )
    app.conf.result_backend_transport_options = sentinels
    app.conf.update(result_backend_thread_safe=True, result_backend_always_retry=True)
    app.backend.connparams.update(DEADLINES)


@app.task(name="numbered", ignore_result=True)
def numbered(job: str, due: float) -> None:
    time.sleep(max(0.0, due - time.time()))
    note_job(LEDGER, "celery", "done", job)


@app.task(name="square")
def square(number: int) -> int:
    return number * number


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(name="succeeds_late", bind=True)
def succeeds_late(task: Task) -> int:
    if task.request.retries < 2:
        raise task.retry(countdown=0.1)
    return task.request.retries


def scenario() -> None:
    check("a result", square.delay(7).get(timeout=PATIENCE), 49)
    check("a chord", chord(square.s(number) for number in range(20))(total.s()).get(timeout=PATIENCE), 2470)
    check("the number of retries", succeeds_late.delay().get(timeout=PATIENCE), 2)
    begun = time.monotonic()
    check("a countdown's result", square.apply_async([3], countdown=1).get(timeout=PATIENCE), 9)
    check("whether it has waited", time.monotonic() - begun >= 1, True)
    check("the answer to a broadcast", [*app.control.ping(timeout=PATIENCE, limit=1)[0].values()], [{"ok": "pong"}])


if __name__ == "__main__":
    {
        "work": lambda: app.worker_main(["worker", "--concurrency=2"]),
        "scenario": scenario,
        "enqueue": lambda: enqueue(
            "celery", lambda job, delay: numbered.apply_async([job, time.time() + LAG], countdown=delay)
        ),
    }[sys.argv[1]]()
