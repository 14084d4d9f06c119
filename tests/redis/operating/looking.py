"""What an operator sees: the largest and busiest keys, INFO, and where keys are. A token sees only its own database.

python3 -m tests.redis.operating.looking JUMPGATE

The variable ONLY chooses checks by a part of their names.
"""

import json
import subprocess
import threading
import time

from tests.harness.checks import check
from tests.harness.command_line import is_chosen
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection
from tests.harness.waiting import until
from tests.redis.operating.steered import Steered, fill, has, info, steered


def top_names_the_largest_and_the_busiest_keys(cluster: Steered) -> None:
    clients, has_ended = [cluster.connect(node, 1) for node in (1, 2)], threading.Event()
    fill(clients[0], range(4500))
    clients[0].ask("RPUSH", b"mail\x1b\xff", *["m" * 1000] * 300)

    def read() -> None:
        while not has_ended.wait(0.01):
            clients[0].pipeline([("GET", "key:1"), ("GET", "key:2"), ("GET", "key:2")])
            clients[1].pipeline([("GET", "key:1"), ("STRLEN", "key:1")])

    reader = threading.Thread(target=read)
    reader.start()
    report, text = json.loads(cluster.run("top", "--json").stdout), cluster.run("top", token="one").stdout
    has_ended.set()
    reader.join()
    check("the database and its keys", (report["db"], report["keys"]), (1, 4501))
    check("the prefixes", [(found["prefix"], found["keys"]) for found in report["prefixes"]], [("key:", 4500)])
    check("the busiest keys of both nodes", [found["key"] for found in report["busiest"]["keys"]], ["key:1", "key:2"])
    counted = json.loads(cluster.run("status", "--json").stdout)["databases"][0]["bytes"]
    check(f"whether {report['bytes']} is about {counted}", abs(report["bytes"] / counted - 1) < 0.05, True)
    has("the tables", text, "list of 300  mail\\x1b\\xff", "4500  key:*", "BUSIEST KEYS")
    has("the refusal of another database", cluster.run("top", "--db", 0, token="one").stderr, "limited to database 1")


def info_has_what_boards_draw(cluster: Steered) -> None:
    client, subscriber, cache = (cluster.connect(1, 1) for _ in range(3))
    subscriber.ask("SUBSCRIBE", "news")
    subscriber.ask("PSUBSCRIBE", "n*")
    cache.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("MGET", "a", "b"), ("GET", "a")])
    found = info(client)
    check(
        "the counts",
        [found[name] for name in ("pubsub_channels", "pubsub_patterns", "tracking_total_keys")],
        ["1", "1", "2"],
    )
    check(
        "whether it has the others",
        float(found["mem_fragmentation_ratio"]) > 1 and int(found["total_system_memory"]) > 0,
        True,
    )
    begun, commands = time.monotonic(), 0
    while time.monotonic() - begun < 2:
        commands += len(client.pipeline([("PING",)] * 10))
        time.sleep(0.01)
    rate = int(info(client)["instantaneous_ops_per_sec"])
    check(f"whether {rate} a second fits {commands} in two", 0.25 < rate / commands < 1, True)
    until("the rate's fall", lambda: time.sleep(0.2) or int(info(client)["instantaneous_ops_per_sec"]) < 10)

    def changes() -> int:
        return sum(int(info(cluster.connect(node, 1))["rdb_changes_since_last_save"]) for node in (1, 2, 3))

    before = changes()
    fill(client, range(100))
    until("the count of 100 changes in two copies", lambda: changes() == before + 200)


def commands_say_where_the_keys_are(cluster: Steered) -> None:
    cluster.connect(1, 1).pipeline([("SET", "greeting", "hello"), ("RPUSH", "jobs", 1)])
    cluster.connect(1, 3).ask("SET", "secret", "hello")
    for words, code in ((["get", "greeting"], 3), (["members", "jobs"], 3), (["list"], 0)):
        done = cluster.run(*words)
        check(f"the result of {words}", (done.returncode, done.stdout), (code, ""))
        has(f"the hint of {words}", done.stderr, "in database 1", "add --db 1")
    check("a hint for a key that is nowhere", "database" in cluster.run("get", "greet").stderr, False)
    check(
        "a hint beyond the token's reach",
        "database 3" in cluster.run("get", "secret", "--db", 1, token="one").stderr,
        False,
    )
    command = cluster.command_line("watch", "--token", cluster.tokens["admin"])
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as watch:
        stop = threading.Timer(20, watch.terminate)
        stop.start()
        has(
            "the hint of watch",
            next((line for line in watch.stderr if "--db" in line), ""),
            "database 1 and database 3",
        )
        stop.cancel()
        watch.terminate()


def info_before_select_describes_the_tokens_database(cluster: Steered) -> None:
    check("the limit", info(cluster.connect(1, None, "one"))["maxmemory"], str(100 << 20))


def a_token_exports_its_own_database_as_rdb(cluster: Steered) -> None:
    own, numbers = cluster.connect(1, 1), range(2500)
    cluster.connect(1, 3).ask("SET", "secret", "hello")
    own.pipeline([("SET", "text", "hello", "EX", 1000), ("RPUSH", "list", *numbers), ("HSET", "hash", *numbers)])
    own.pipeline(
        [("ZADD", "scores", *numbers), ("SADD", "set", "a"), *[("XADD", "stream", "*", "n", n) for n in numbers]]
    )
    own.pipeline(
        [("XGROUP", "CREATE", "stream", "group", 0), ("XREADGROUP", "GROUP", "group", "me", "STREAMS", "stream", ">")]
    )
    done = cluster.run("export", "--db", 1, "--format", "rdb", "--output", cluster.work / "dump.rdb", token="one")
    check(f"the exit code after {done.stderr}", done.returncode, 0)
    with RealServer(str(cluster.work)) as real:
        loaded = Connection(real.port)
        until("the load", lambda: not loaded.ask("DBSIZE").error)
        check("the keys of database 3", loaded.pipeline([("SELECT", 3), ("DBSIZE",), ("SELECT", 1)])[1].value, b"0")
        reads = [("DBSIZE",), ("GET", "text"), ("LRANGE", "list", 0, -1), ("HLEN", "hash"), ("SMEMBERS", "set")]
        reads += [
            ("ZRANGE", "scores", 0, -1, "WITHSCORES"),
            ("XRANGE", "stream", "-", "+"),
            ("XPENDING", "stream", "group"),
        ]
        check("the keys", loaded.pipeline(reads), own.pipeline(reads))
        check("whether the expiry is kept", 900 < int(loaded.ask("TTL", "text").value) <= 1000, True)


def a_dry_run_refuses_another_database(cluster: Steered) -> None:
    for database, code in ((1, 0), (3, 1)):
        file = cluster.work / "keys.ndjson"
        file.write_text(json.dumps({"db": database, "key": "a", "text": "b"}) + "\n")
        check(f"the exit code for {database}", cluster.run("import", file, "--dry-run", token="one").returncode, code)


def a_neighbours_flush_leaves_a_tracked_cache(cluster: Steered) -> None:
    cache, neighbour, writer = cluster.connect(1, 1, "one"), cluster.connect(1, 3), cluster.connect(1, 1)
    cache.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("GET", "a")])
    neighbour.pipeline([("SET", "b", 1), ("FLUSHDB",)])
    time.sleep(0.5)
    writer.ask("SET", "a", 1)
    check("the first invalidation", repr(cache.read().value[1]), "*[$a]")
    writer.ask("FLUSHDB")
    check("the invalidation of its own flush", cache.read().value[1].kind, "_")


if __name__ == "__main__":
    with steered() as nodes:
        for test in (
            top_names_the_largest_and_the_busiest_keys,
            info_has_what_boards_draw,
            commands_say_where_the_keys_are,
            info_before_select_describes_the_tokens_database,
            a_token_exports_its_own_database_as_rdb,
            a_dry_run_refuses_another_database,
            a_neighbours_flush_leaves_a_tracked_cache,
        ):
            if is_chosen(test.__name__):
                nodes.connect(1, 0).ask("FLUSHALL")
                test(nodes)
                print("ok:", test.__name__.replace("_", " "), flush=True)
