"""redis-py in cluster mode gets each key and event once, and changes libraries at all nodes.

python3 -m tests.redis.clients.cluster_mode JUMPGATE
"""

import contextlib
import sys
import tempfile

import redis
from redis.cluster import RedisCluster

from tests.harness.checks import check
from tests.harness.cluster import Cluster
from tests.harness.waiting import until

LIBRARY = "#!lua name=greetings\nredis.register_function('hello', function() return 'hello' end)"


def lists_each_key_once(store: RedisCluster) -> None:
    keys = sorted(b"key%d" % nth for nth in range(300))
    for key in keys:
        store.set(key, 1)
    check("the scan", sorted(store.scan_iter(count=20)), keys)
    check("KEYS", sorted(store.keys(target_nodes=RedisCluster.PRIMARIES)), keys)
    check("DBSIZE", store.dbsize(target_nodes=RedisCluster.PRIMARIES), len(keys))
    sections = store.info("keyspace", target_nodes=RedisCluster.PRIMARIES).values()
    check("INFO", sum(section["db0"]["keys"] for section in sections), len(keys))
    store.flushall()
    check("the keys after a flush", list(store.scan_iter()), [])


def hears_each_event_once(store: RedisCluster) -> None:
    listeners = [redis.Redis(port=node.port).pubsub() for node in store.get_primaries()]
    for listener in listeners:
        listener.subscribe("__keyevent@0__:expired")
        listener.get_message(timeout=60)
    keys, heard = sorted(b"brief%d" % nth for nth in range(50)), []
    for key in keys:
        store.set(key, 1, px=1)

    def has_heard_all() -> bool:
        for listener in listeners:
            listener.ping()
            while (message := listener.get_message(timeout=60))["type"] != "pong":
                heard.append(message["data"])
        return set(heard) == set(keys)

    until("the expiry of every key", has_heard_all)
    check("the events", sorted(heard), keys)


def changes_libraries(store: RedisCluster) -> None:
    for _ in range(2):
        check("FUNCTION LOAD", set(store.function_load(LIBRARY).values()), {b"greetings"})
        check("FCALL", store.fcall("hello", 1, "key"), b"hello")
        payload = store.function_dump()
        store.function_delete("greetings")
        store.function_restore(payload)
        store.function_flush()
    digest = store.script_load("return 1")
    check("a loaded script", store.script_exists(digest), [True])
    store.script_flush()
    check("a flushed script", store.script_exists(digest), [False])


with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
    cluster = stack.enter_context(
        Cluster(sys.argv[1], work, has_faults=False, variables={"JUMPGATE_REDIS_OWN_SLOTS_ONLY": "on"})
    )
    client = RedisCluster(host="127.0.0.1", port=cluster.redis_port(1))
    check("the nodes", len(client.get_primaries()), 3)
    lists_each_key_once(client)
    hears_each_event_once(client)
    changes_libraries(client)
print("a cluster client gets each key and event once")
