"""redis-py's own cache hears of writes at other nodes: caches.py JUMPGATE"""

import contextlib
import sys
import tempfile

import redis
from checks import check, until
from redis.cache import CacheConfig
from servers import Cluster

with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
    cluster = Cluster(sys.argv[1], work, variables={"JUMPGATE_REDIS_SERVER_NAME": "redis"})
    stack.callback(cluster.stop)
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
print("redis-py's cache hears of changes")
