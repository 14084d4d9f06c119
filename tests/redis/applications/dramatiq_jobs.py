"""Dramatiq.

python3 -m tests.redis.applications.dramatiq_jobs work | scenario
"""

import signal
import sys
import time

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import CurrentMessage
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from tests.harness.checks import check
from tests.redis.applications.shared import PATIENCE, STORE

broker = RedisBroker(url=STORE)
broker.add_middleware(Results(backend=RedisBackend(url=STORE)))
broker.add_middleware(CurrentMessage())
dramatiq.set_broker(broker)
WAIT = {"block": True, "timeout": int(PATIENCE * 1000)}


@dramatiq.actor(store_results=True)
def square(number: int) -> int:
    return number * number


@dramatiq.actor(store_results=True, min_backoff=100, max_backoff=200)
def succeeds_late() -> str:
    if not CurrentMessage.get_current_message().options.get("retries"):
        raise RuntimeError("as the scenario wants")
    return "at last"


def work() -> None:
    broker.emit_after("process_boot")
    dramatiq.Worker(broker).start()
    signal.pause()


def scenario() -> None:
    group = dramatiq.group([square.message(number) for number in range(20)]).run()
    check("the results of a group", sum(group.get_results(**WAIT)), 2470)
    check("a pipeline", (square.message(3) | square.message()).run().get_result(**WAIT), 81)
    check("a retry", succeeds_late.send().get_result(**WAIT), "at last")
    begun = time.monotonic()
    check("a delayed message", square.send_with_options(args=(5,), delay=1000).get_result(**WAIT), 25)
    check("whether it has waited", time.monotonic() - begun >= 0.9, True)


if __name__ == "__main__":
    {"work": work, "scenario": scenario}[sys.argv[1]]()
