"""RQ, django-redis and BullMQ empty a large queue or cache, once in peace and once while its primary is killed.

    python3 -m tests.redis.applications.large_calls JUMPGATE [--entries 100000] [--rounds 1] [--seed N]

Each call must return what it returns with Redis, and leave nothing behind. The moment of the kill is drawn from the
time that the call took in peace.
"""

import argparse
import asyncio
import random
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any

import bullmq
import django.conf
import redis
import rq
from django_redis.cache import RedisCache

from tests.harness.checks import check
from tests.harness.cluster import Cluster
from tests.harness.waiting import until

# A large call, and what it must return.
Call = tuple[Callable[[], object], object]


def copy_job(store: redis.Redis, prefix: str, first: str, queue: str, entries: int) -> None:
    """Makes `entries` of the job `first`, which its library has made: that is many times quicker than asking it for
    each.
    """
    fields = store.hgetall(prefix + first)
    for start in range(1, entries, 1000):
        names = [f"copy{number}" for number in range(start, min(start + 1000, entries))]
        pipeline = store.pipeline(transaction=False)
        for name in names:
            pipeline.hset(prefix + name, mapping=fields)
        pipeline.lpush(queue, *names).execute()


def rq_empty(url: str, store: redis.Redis, entries: int) -> Call:
    queue = rq.Queue(connection=store)
    copy_job(store, "rq:job:", queue.enqueue("math.sqrt", 49).id, queue.key, entries)
    return queue.empty, entries


def delete_pattern(url: str, store: redis.Redis, entries: int) -> Call:
    cache = RedisCache(url, {"OPTIONS": {"CONNECTION_POOL_KWARGS": {"socket_timeout": None}}})
    for start in range(0, entries, 1000):
        cache.set_many({f"page:{number}": number for number in range(start, min(start + 1000, entries))})
    return lambda: cache.delete_pattern("page:*", itersize=1000) >= entries, True


def with_bullmq(url: str, call: Callable[[bullmq.Queue], Awaitable[Any]]) -> Any:
    async def run() -> Any:
        queue = bullmq.Queue(
            "mail", {"connection": redis.asyncio.from_url(url, decode_responses=True, socket_timeout=None)}
        )
        result = await call(queue)
        await queue.close()
        return result

    return asyncio.run(run())


def fill_bullmq(url: str, store: redis.Redis, entries: int) -> None:
    job = with_bullmq(url, lambda queue: queue.add("welcome", {"to": "somebody"}))
    copy_job(store, "bull:mail:", job.id, "bull:mail:wait", entries)


def drain(url: str, store: redis.Redis, entries: int) -> Call:
    fill_bullmq(url, store, entries)
    return lambda: with_bullmq(url, lambda queue: queue.drain()), None


def clean(url: str, store: redis.Redis, entries: int) -> Call:
    fill_bullmq(url, store, entries)
    return lambda: len(with_bullmq(url, lambda queue: queue.clean(0, 0, "wait"))), entries


def primary(cluster: Cluster) -> int:
    store = redis.Sentinel([("127.0.0.1", cluster.sentinel_port(node)) for node in cluster.nodes])
    return store.discover_master("mymaster")[1] - cluster.standalone_port(0)


def try_call(
    cluster: Cluster, prepare: Callable[[str, redis.Redis, int], Call], entries: int, kill_after: float | None
) -> float:
    """Returns the seconds that the call has taken."""
    victim = primary(cluster)
    url = f"redis://127.0.0.1:{cluster.standalone_port(victim % cluster.size + 1)}"
    store = redis.Redis.from_url(url, socket_timeout=None)
    store.flushdb()
    call, expected = prepare(url, store, entries)
    keys = store.dbsize()
    killer = threading.Timer(kill_after or 0, lambda: kill_after is None or cluster.kill(victim))
    began = time.monotonic()
    killer.start()
    try:
        result = call()
    except redis.ResponseError as error:
        # A script that this node has never seen end isn't repeated after a failover.
        check("the error", (kill_after is not None, str(error).split()[0]), (True, "UNAVAILABLE"))
        check("the keys after a call that wasn't executed", store.dbsize(), keys)
        result = call()
    check(f"the result of {prepare.__name__}", result, expected)
    seconds = time.monotonic() - began
    killer.join()
    # The libraries keep a few keys of their own.
    until(f"the end of all entries after {prepare.__name__}", lambda: store.dbsize() < 10)
    if kill_after is not None:
        cluster.start(victim)
        cluster.wait(victim, "/readyz/copies")
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("jumpgate")
    parser.add_argument("--entries", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=1, help="kills for each call")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    draw = random.Random(options.seed)
    django.conf.settings.configure()
    with tempfile.TemporaryDirectory() as work, Cluster(options.jumpgate, work) as cluster:
        for prepare in (rq_empty, delete_pattern, drain, clean):
            peace = try_call(cluster, prepare, options.entries, None)
            killed = [
                try_call(cluster, prepare, options.entries, draw.uniform(0, peace)) for _ in range(options.rounds)
            ]
            print(
                f"{prepare.__name__}: {peace:.2f} s; with a kill", ", ".join(f"{it:.2f} s" for it in killed), flush=True
            )


if __name__ == "__main__":
    main()
