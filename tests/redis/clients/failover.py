"""Runs real Redis clients against a cluster of three processes. See tests/redis/run.sh."""

import asyncio
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable

import redis
import redis.asyncio
from cachelib import RedisCache
from redis.backoff import ConstantBackoff, NoBackoff
from redis.cluster import RedisCluster
from redis.retry import Retry

from tests.harness.cluster import Cluster

# Seconds from the start of the load: its end, and when a node is killed and restarted.
DAY = 12.0
KILLED_AT = 3.0
BACK_AT = 6.0
# Another node is then paused for so long.
PAUSED_AT = 9.0
PAUSED_FOR = 0.5
# The longest time for an answer, by `NodeClock`. After it libraries give up, and some send the command again.
ANSWER_MAX = 6.0


class NodeClock:
    """Counts seconds only while a node answers `PING`, so a machine that stalls adds none."""

    TICK = 0.05

    def __init__(self, port: int) -> None:
        self.seconds = 0.0
        self.client = redis.Redis(port=port)

    def run_while(self, is_needed: Callable[[], bool]) -> None:
        while is_needed():
            time.sleep(self.TICK)
            self.client.ping()
            self.seconds += self.TICK


class Counted:
    """A counter that several clients increase, and the answers that they got."""

    def __init__(self) -> None:
        self.lock, self.acknowledged, self.unknown, self.undone, self.slowest = threading.Lock(), 0, 0, 0, 0.0

    def note(self, error: Exception | None, took: float) -> None:
        with self.lock:
            self.slowest = max(self.slowest, took)
            if error is None:
                self.acknowledged += 1
            elif str(error).startswith("UNAVAILABLE"):
                self.undone += 1
            else:
                self.unknown += 1

    def check(self, value: int) -> str:
        told = f"{self.acknowledged} acknowledged, {self.unknown} unknown, {self.undone} undone, value {value}"
        assert self.acknowledged <= value <= self.acknowledged + self.unknown, told
        assert self.slowest < ANSWER_MAX, f"an answer took {self.slowest:.2f} s"
        return f"{told}, slowest answer {self.slowest * 1000:.0f} ms"


def counting(port: int, counted: Counted, clock: NodeClock, end: float) -> None:
    """Increases a counter. The library doesn't retry."""
    client = redis.Redis(port=port, retry=Retry(NoBackoff(), 0))
    while time.monotonic() < end:
        begun, error = clock.seconds, None
        try:
            client.incr("day/counter")
        except redis.RedisError as failure:
            error = failure
        counted.note(error, clock.seconds - begun)


def refused(port: int, end: float) -> int:
    """Asks for a lock that another client holds, and deletes what is missing.

    Each answer is sure, also if a node dies.
    """
    client, turn = redis.Redis(port=port, retry=Retry(NoBackoff(), 0)), 0
    for nth in range(64):
        client.set(f"held:{nth}", "another")
    while time.monotonic() < end:
        turn += 1
        assert client.set(f"held:{turn % 64}", "mine", nx=True) is None
        assert client.delete(f"missing:{turn}") == 0
    return turn


def with_redis_py(port: int, end: float) -> int:
    """Uses sessions, a rate limit, a lock, and a transaction on a watched key."""
    client, turn = redis.Redis(port=port, decode_responses=True), 0
    while time.monotonic() < end:
        turn += 1
        assert client.set(f"session:{turn}", "user", ex=60)
        assert client.getex(f"session:{turn}", ex=120) == "user"
        assert 0 < client.ttl(f"session:{turn}") <= 120
        with client.pipeline() as pipeline:
            assert pipeline.incr("rate").expire("rate", 30).execute() == [turn, True]
        assert client.set("lock", turn, nx=True, px=5000) and not client.set("lock", 0, nx=True)
        assert client.delete("lock") == 1

        def double(pipeline: redis.client.Pipeline) -> None:
            value = int(pipeline.get("watched") or 1)
            pipeline.multi()
            pipeline.set("watched", value % 1000 * 2 + 1)

        client.transaction(double, "watched")
        # Its scripts are known to the node by their digests.
        with client.lock("report", timeout=30) as lock:
            assert not client.lock("report", blocking=False).acquire()
            assert lock.extend(5) and lock.reacquire()
        assert client.get("report") is None
    assert sum(1 for _ in client.scan_iter("session:*", count=500)) == turn
    return turn


def with_cluster_client(port: int, end: float) -> int:
    """A client in cluster mode, which asks each key's node."""
    client = RedisCluster(host="127.0.0.1", port=port, retry=Retry(ConstantBackoff(0.1), 30))
    assert len(client.get_nodes()) == 3
    turn = 0
    while time.monotonic() < end:
        turn += 1
        name = f"cluster:{turn}"
        try:
            client.set(name, turn)
            client.mset({f"{{{name}}}a": turn, f"{{{name}}}b": turn})
            assert client.mget(f"{{{name}}}a", f"{{{name}}}b") == [str(turn).encode()] * 2
        except redis.ResponseError as failure:
            # A node has passed it on to the one that dies.
            assert str(failure).startswith(("UNKNOWN", "UNAVAILABLE")), failure
    assert client.get("cluster:1") == b"1"
    return turn


async def with_asyncio(port: int, end: float) -> int:
    client, turn = redis.asyncio.Redis(port=port), 0
    while time.monotonic() < end:
        turn += 1
        names = [f"async:{turn % 50}:{nth}" for nth in range(10)]
        async with client.pipeline(transaction=False) as pipeline:
            for name in names:
                pipeline.set(name, turn)
            assert await pipeline.execute() == [True] * 10
        found = await asyncio.gather(*(client.get(name) for name in names))
        assert found == [str(turn).encode()] * 10
    await client.aclose()
    return turn


def with_django(port: int, end: float) -> int:
    import django
    from django.conf import settings

    backend = "django.core.cache.backends.redis.RedisCache"
    settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": f"redis://127.0.0.1:{port}"}})
    django.setup()
    from django.core.cache import cache

    turn = 0
    while time.monotonic() < end:
        turn += 1
        cache.set("page", {"turn": turn}, 60)
        assert cache.get("page") == {"turn": turn}
        assert cache.add(f"new{turn}", 1) and not cache.add(f"new{turn}", 2)
        assert cache.incr(f"new{turn}") == 2 and cache.touch(f"new{turn}", 30)
        cache.set_many({"one": turn, "two": [turn]}, 60)
        assert cache.get_many(["one", "two", "three"]) == {"one": turn, "two": [turn]}
        cache.delete_many(["one", "two"])
        assert cache.get_or_set("one", lambda: 7) == 7 and cache.delete("one")
    return turn


def with_cachelib(port: int, end: float) -> int:
    cache, turn = RedisCache(port=port, key_prefix="lib/"), 0
    while time.monotonic() < end:
        turn += 1
        assert cache.set("a", {"turn": turn}, timeout=30) and cache.get("a") == {"turn": turn}
        assert cache.set_many({"b": 1, "c": 2}) and cache.get_many("b", "c") == [1, 2]
        cache.set("n", 5)
        assert cache.inc("n", 2) == 7 and cache.has("n") and cache.delete("n")
    return turn


def ordinary_day(cluster: Cluster) -> None:
    """Runs all clients at one node, while another node is killed and restarted, and a third one paused."""
    begun = time.monotonic()
    end, port, results, failures = begun + DAY, cluster.redis_port(1), {}, []

    def run(name: str, work: Callable[[], object]) -> None:
        try:
            results[name] = work()
        except Exception as failure:  # noqa: BLE001 - The main thread reports it.
            failures.append(f"{name}: {type(failure).__name__}: {failure}")

    counted = Counted()
    clock = NodeClock(port)
    all_work = {
        "redis-py": lambda: with_redis_py(port, end),
        "redis-py in cluster mode": lambda: with_cluster_client(port, end),
        "redis-py asyncio": lambda: asyncio.run(with_asyncio(port, end)),
        "Django": lambda: with_django(port, end),
        "cachelib": lambda: with_cachelib(port, end),
        "refused commands": lambda: refused(port, end),
        **{f"counter {nth}": lambda: counting(port, counted, clock, end) for nth in range(4)},
    }
    threads = [threading.Thread(target=run, args=item) for item in all_work.items()]

    def keep_time() -> None:
        clock.run_while(lambda: any(thread.is_alive() for thread in threads))

    timekeeper = threading.Thread(target=run, args=["the clock", keep_time])
    for thread in [*threads, timekeeper]:
        thread.start()
    time.sleep(KILLED_AT)
    cluster.kill(2)
    time.sleep(BACK_AT - KILLED_AT)
    cluster.start(2)
    time.sleep(PAUSED_AT - BACK_AT)
    cluster.pause(3, PAUSED_FOR)
    for thread in [*threads, timekeeper]:
        thread.join()
    assert not failures, "\n".join(failures)
    print("turns:", ", ".join(f"{name} {turns}" for name, turns in results.items() if turns))
    print("counter:", counted.check(int(redis.Redis(port=port).get("day/counter"))))


def with_tools(cluster: Cluster) -> None:
    """Runs redis-cli and redis-benchmark as their manuals show."""
    port = str(cluster.redis_port(1))
    if not shutil.which("redis-benchmark"):
        raise SystemExit("redis-cli and redis-benchmark aren't installed (Debian package redis-tools)")

    def cli(*words: str) -> str:
        return subprocess.run(["redis-cli", "-p", port, *words], check=True, capture_output=True, text=True).stdout

    assert cli("set", "greeting", "hello") == "OK\n" and cli("get", "greeting") == "hello\n"
    assert cli("-c", "get", "greeting") == "hello\n"
    assert cli("--scan", "--pattern", "greet*") == "greeting\n" and cli("-3", "incr", "n") == "1\n"
    load = ["redis-benchmark", "-p", port, "-q", "-n", "2000", "-c", "20", "-t", "ping,set,get,incr,mset"]
    for more in ([], ["-P", "16", "-r", "1000"], ["--cluster", "-r", "1000"]):
        run = subprocess.run(load + more, check=True, capture_output=True, text=True)
        told = [line.split("\r")[-1] for line in run.stdout.splitlines() if "requests per second" in line]
        assert len(told) == 6 and "rror" not in run.stdout + run.stderr, run.stdout + run.stderr
        print("redis-benchmark:", "; ".join(told))


def main() -> None:
    program, work = sys.argv[1:]
    with Cluster(program, work) as cluster:
        with_tools(cluster)
        ordinary_day(cluster)


if __name__ == "__main__":
    main()
