"""Caches hear of writes at other nodes, and of their own.

python3 -m tests.redis.clients.caches JUMPGATE
"""

import contextlib
import sys
import tempfile

import redis
from redis.cache import CacheConfig

from tests.harness.checks import check
from tests.harness.cluster import Cluster
from tests.harness.waiting import until


def releases_locks(port: int) -> None:
    """A lock is released by a script."""
    store = redis.Redis(port=port, protocol=3, cache_config=CacheConfig())
    for _ in range(200):
        lock = store.lock("report")
        lock.acquire()
        check("a lock that is held", lock.locked(), True)
        lock.release()
        check("a lock that is released", lock.locked(), False)


def writes_by_another_connection(port: int) -> None:
    """The connections of a pool share a cache. The write takes the second one, because the first is in use."""
    store = redis.Redis(port=port, protocol=3, cache_config=CacheConfig())
    for turn in range(200):
        store.get("shared")
        first = store.connection_pool.get_connection()
        store.set("shared", turn)
        store.connection_pool.release(first)
        check("a value that the pool has written", store.get("shared"), b"%d" % turn)


def keeps_no_old_value(reader_port: int, writer_port: int) -> None:
    """As Lettuce does, this cache stores a reply after the invalidations that have come with it."""
    reader, writer = redis.Connection(port=reader_port, protocol=3), redis.Redis(port=writer_port)
    cached = set()
    reader.connect()
    reader._parser.set_invalidation_push_handler(lambda push: cached.difference_update(push[1]))

    def ask(*words: object) -> None:
        reader.send_command(*words)
        reader.read_response()

    ask("CLIENT", "TRACKING", "ON")
    keys = [b"key%d" % nth for nth in range(1000)]
    for key in keys:
        writer.set(key, 1)
        ask("GET", key)
        ask("PING")
        cached.add(key)
    for key in keys:
        writer.set(key, 2)
    until("the invalidation of every key", lambda: ask("PING") or not cached)


with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
    cluster = stack.enter_context(Cluster(sys.argv[1], work))
    reader = redis.Redis(port=cluster.standalone_port(1), protocol=3, cache_config=CacheConfig())
    writer = redis.Redis(port=cluster.standalone_port(2))
    writer.set("price", 1)
    check("the first read", reader.get("price"), b"1")
    check("the values in the cache", reader.get_cache().size, 1)
    writer.set("price", 2)
    until("the new value", lambda: reader.get("price") == b"2")
    writer.hsetex("session", "token", "t", px=1000)
    check("a field", reader.hget("session", "token"), b"t")
    until("the end of the field", lambda: reader.hget("session", "token") is None)
    for node in (1, 2, 3):
        for port in (cluster.standalone_port(node), cluster.redis_port(node)):
            releases_locks(port)
            writes_by_another_connection(port)
    keeps_no_old_value(cluster.redis_port(1), cluster.redis_port(2))
print("caches hear of changes")
