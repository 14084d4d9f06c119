"""With default settings, clients in cluster mode get each key and event once, and whole transactions in a failover.

python3 -m tests.redis.clients.cluster_mode JUMPGATE
"""

import contextlib
import itertools
import sys
import tempfile
from collections.abc import Callable

import redis
from redis.backoff import ConstantBackoff
from redis.cluster import RedisCluster
from redis.retry import Retry

from tests.harness.checks import check
from tests.harness.cluster import REDIS_CLUSTER, Cluster
from tests.harness.processes import execute
from tests.harness.resp import Connection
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


def a_plain_client_is_redirected(cluster: Cluster) -> None:
    def cli(*words: object) -> str:
        return execute("redis-cli", "-p", cluster.redis_port(1), *words).stdout.strip()

    names = [f"plain{nth}" for nth in range(30)]
    until("a redirection", lambda: any(cli("get", name).startswith("MOVED") for name in names))
    check("redis-cli -c", {cli("-c", "set", name, 1) for name in names}, {"OK"})
    check("keys of several slots", cli("mget", *names).split()[0], "CROSSSLOT")
    execute("redis-benchmark", "-p", cluster.redis_port(1), "--cluster", "-n", 1000, "-t", "set,get,mset", "-r", 99)


def transactions_stay_whole_in_a_failover(cluster: Cluster) -> None:
    """A node dies and returns. After each change the client works until the nodes redirect again."""
    store = RedisCluster(host="127.0.0.1", port=cluster.redis_port(1), retry=Retry(ConstantBackoff(0.1), 50))
    plain, turns = Connection(cluster.redis_port(1)), itertools.count()

    def work() -> bool:
        turn = next(turns)
        names = [f"{{{turn % 50}}}{letter}" for letter in "ab"]
        store.pipeline(transaction=True).set(names[0], turn).set(names[1], turn).execute()
        check("both keys", store.mget(names), [b"%d" % turn] * 2)
        return "MOVED" in str(plain.ask("GET", names[0]))

    def slots() -> list[tuple[object, ...]]:
        ranges = (entry.value for entry in plain.ask("CLUSTER", "SLOTS").value)
        return [(first, last, node.value[1]) for first, last, node in ranges]

    def work_until_redirected(what: str, is_awaited: Callable[[], bool]) -> None:
        def has_come() -> bool:
            work()
            return is_awaited()

        until(what, has_come, 0)
        until(f"a redirection after {what}", work, 0)

    cluster.wait_for_copies()
    until("a redirection", work, 0)
    first_slots = slots()
    cluster.kill(2)
    work_until_redirected("a map of 2 nodes", lambda: len({port for *_, port in slots()}) == 2)
    cluster.start(2)
    # A listing may miss the keys of slots that move meanwhile.
    work_until_redirected("the return of all slots", lambda: slots() == first_slots)
    for _ in range(50):
        work()
    check("the keys", len(list(store.scan_iter())), 100)


with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
    cluster = stack.enter_context(
        Cluster(sys.argv[1], work, has_faults=False, variables=REDIS_CLUSTER)
    )
    client = RedisCluster(host="127.0.0.1", port=cluster.redis_port(1))
    check("the nodes", len(client.get_primaries()), 3)
    lists_each_key_once(client)
    hears_each_event_once(client)
    changes_libraries(client)
    a_plain_client_is_redirected(cluster)
with tempfile.TemporaryDirectory() as work, Cluster(sys.argv[1], work, variables=REDIS_CLUSTER) as cluster:
    transactions_stay_whole_in_a_failover(cluster)
print("a cluster client gets each key and event once, and whole transactions")
