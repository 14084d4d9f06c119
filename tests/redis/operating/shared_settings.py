"""By default, CONFIG SET concerns all nodes and outlasts their restarts. Its events are those of a real Redis.

    python3 -m tests.redis.operating.shared_settings JUMPGATE [RELEASED]

With the program of a release from 0.6.0 on, it only checks a cluster in which one node runs that. The variable ONLY
chooses checks by a part of their names.
"""

import contextlib
import itertools
import json
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from tests.harness.checks import Failure, check
from tests.harness.cluster import Cluster
from tests.harness.command_line import is_chosen
from tests.harness.mixed import OLD_NODE, Mixed, release_of
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection
from tests.harness.waiting import PATIENCE, until
from tests.redis.operating.steered import NODES, Steered, fill, has, info, steered

MIB = 1 << 20
EVENTS = "notify-keyspace-events"
# The default of the last release is "off".
ONE_SERVER = {"JUMPGATE_REDIS_ONE_SERVER": "on"}
# Longer than the time between two questions of a node for the others' overrides.
EXCHANGE_SECONDS = 6


def config_set(connection: Connection, *pairs: object) -> None:
    reply = connection.ask("CONFIG", "SET", *pairs)
    check("the reply to CONFIG SET", reply.error or reply.value, b"OK")


def config_get(connection: Connection, name: str) -> str:
    return connection.ask("CONFIG", "GET", name).value[1].value.decode()


def restart(cluster: Cluster, node: int, how: signal.Signals = signal.SIGTERM) -> None:
    cluster.nodes[node].send_signal(how)
    cluster.nodes[node].wait()
    cluster.start(node)
    cluster.wait(node, "/readyz/copies")
    cluster.wait_for_copies()


def until_end(subscriber: Connection) -> list[tuple[bytes, ...]]:
    """The channels and contents of the messages before that on the channel `end`."""
    messages = (tuple(part.value for part in subscriber.read().value[-2:]) for _ in itertools.count())
    return list(itertools.takewhile(lambda message: message[0] != b"end", messages))


def subscribe(connection: Connection, pattern: str) -> Connection:
    connection.pipeline([("PSUBSCRIBE", pattern), ("PSUBSCRIBE", "en[d]")])
    return connection


def events_of_writes(writer: Connection, subscribers: list[Connection]) -> list[object]:
    """What each subscriber hears of a key that is deleted, and of one that expires."""
    writer.pipeline([("RPUSH", "list", 1), ("DEL", "list"), ("SET", "timer", 1, "PX", 20)])
    until("the expiry", lambda: writer.ask("DBSIZE").value == b"0" and writer.ask("GET", "timer").value is None)
    # This write makes Redis and the primary notice the expiry, if they haven't yet.
    writer.ask("DEL", "timer")
    writer.ask("EVAL", "redis.call('DEL', KEYS[1]) redis.call('PUBLISH', 'end', '')", 1, "timer")
    return [until_end(subscriber) for subscriber in subscribers]


def events_by_flags(connect: Callable[[int], Connection]) -> list[object]:
    subscribers = [subscribe(connect(node), "__key*") for node in NODES]
    seen: list[object] = []
    for node, flags in zip(itertools.cycle(NODES), ("Kx", "", "Egl", "KEA", "Ex")):
        config_set(connect(node), EVENTS, flags)
        seen.append([config_get(connect(other), EVENTS) for other in NODES])
        seen.append(events_of_writes(connect(node % 3 + 1), subscribers))
    return seen


def events_at_all_nodes_are_those_of_redis() -> None:
    with tempfile.TemporaryDirectory() as work, RealServer(work) as real, steered() as cluster:
        expected = events_by_flags(lambda _node: Connection(real.port))
        check("the flags and events", events_by_flags(lambda node: cluster.connect(node, 0)), expected)


def the_option_of_redis_server_selects_events() -> None:
    def events(program: str | None, flags: str) -> list[object]:
        with tempfile.TemporaryDirectory() as work, RealServer(work, f"--{EVENTS}", flags, program=program) as server:
            writer = Connection(server.port)
            until("the loading", lambda: not writer.ask("DBSIZE").error)
            return [config_get(writer, EVENTS), events_of_writes(writer, [subscribe(Connection(server.port), "*:*")])]

    for flags in ("xE", ""):
        check(f"the events with {flags!r}", events(sys.argv[1], flags), events(None, flags))


def without_the_setting_only_the_file_changes_the_events_of_all() -> None:
    with steered(JUMPGATE_REDIS_ONE_SERVER="off") as cluster:
        config_set(cluster.connect(1, 0), EVENTS, "Kx", "slowlog-max-len", 5)
        check("the flags", cluster.setting(EVENTS, 0), ["xK", "AKE", "AKE"])
        check("the lengths", cluster.setting("slowlog-max-len", 0), ["5", "128", "128"])
        subscriber = subscribe(cluster.connect(2, 0), "__key*")
        cluster.edit("[database.0]", '[redis]\nkeyspace_events = "Ex"\n[database.0]')
        has("the report", cluster.run("reload").stdout, 'n2: now runs with [redis] keyspace_events = "xE"')
        check("the flags from the file", cluster.setting(EVENTS, 0), ["xE"] * 3)
        expired = [(b"__keyevent@0__:expired", b"timer")]
        check("the events", events_of_writes(cluster.connect(3, 0), [subscriber]), [expired])
        cluster.edit('"Ex"', '"Eq"')
        has("the report", cluster.run("reload").stdout, "FAILED", "write some of the letters")
        cluster.edit('keyspace_events = "Eq"', "")
        cluster.nodes[1].send_signal(signal.SIGHUP)
        until("the default", lambda: cluster.setting(EVENTS, 0) == ["AKE", "xE", "xE"])


def the_cluster_port_and_weak_tokens_change_no_other_node() -> None:
    with steered() as cluster:
        local = Connection(cluster.redis_port(1))
        local.ask("AUTH", cluster.tokens["admin"])
        config_set(local, EVENTS, "Kx", "slowlog-max-len", 5)
        weak = cluster.connect(1, 1, "one")
        config_set(weak, EVENTS, "Kx", "slowlog-max-len", 5)
        for pair in ((EVENTS, "Ex"), ("slowlog-max-len", 6)):
            has("the refusal", weak.ask("CONFIG", "SET", *pair).error, "NOPERM")
        refused = cluster.connect(2, 0).ask("CONFIG", "SET", EVENTS, "Ex", "maxmemory", 1)
        has("the refusal", refused.error, "takes a size")
        check("the flags", cluster.setting(EVENTS, 0), ["xK", "AKE", "AKE"])
        check("the lengths", cluster.setting("slowlog-max-len", 0), ["5", "128", "128"])


@contextlib.contextmanager
def writing(cluster: Steered, database: int) -> Iterator[tuple[list[str], list[str]]]:
    """Writes new keys through all nodes while the block runs. Yields those that are acknowledged, and all errors."""
    keys: list[str] = []
    errors: list[str] = []
    done = Event()

    def write(node: int) -> None:
        numbers = itertools.count()
        while not done.wait(0.05):
            with contextlib.suppress(OSError):
                connection = cluster.connect(node, database)
                while not done.wait(0.01):
                    key = f"new:{node}:{next(numbers)}"
                    error = connection.ask("SET", key, "v" * 100).error
                    (errors if error else keys).append(error or key)

    with ThreadPoolExecutor() as threads:
        writers = [threads.submit(write, node) for node in NODES]
        try:
            yield keys, errors
        finally:
            done.set()
        for writer in writers:
            writer.result()


def outgrow_and_restart(database: int, *edit: str) -> None:
    with steered(has_faults=True) as cluster:
        if edit:
            cluster.edit(*edit)
            cluster.run("reload")
        admin = cluster.connect(1, database)
        config_set(admin, "maxmemory", "50mb", EVENTS, "Ee", "slowlog-log-slower-than", 7, "slowlog-max-len", 9)
        check("the refusals", fill(admin, range(10_000)), 0)
        with writing(cluster, database) as (keys, errors):
            for node, how in zip(NODES, (signal.SIGTERM, signal.SIGKILL, signal.SIGTERM), strict=True):
                restart(cluster, node, how)
        check("the errors about memory", [error for error in errors if error.startswith("OOM")], [])
        check("whether there were writes", len(keys) > 10, True)
        keys += [f"key:{number}" for number in range(10_000)]
        check("the keys", int(cluster.connect(1, database).ask("EXISTS", *keys).value), len(keys))
        check("the evictions", [info(cluster.connect(node, database))["evicted_keys"] for node in NODES], ["0"] * 3)
        expected = {"maxmemory": 50 * MIB, EVENTS: "eE", "slowlog-log-slower-than": 7, "slowlog-max-len": 9}
        for name, value in expected.items():
            check(name, cluster.setting(name, database), [str(value)] * 3)
        has("the status", cluster.run("status").stdout, "n3: until all nodes are down", "after a restart of all nodes")


def the_raised_limit_of_a_queue_outlasts_a_rolling_restart() -> None:
    outgrow_and_restart(0)


def the_raised_limit_of_evicting_nodes_outlasts_a_rolling_restart() -> None:
    outgrow_and_restart(1, 'memory = "100MiB"', 'memory = "4MiB"\nwhen_full = "evict"\nevict_in_databases = "all"')


def a_restarted_node_sends_no_events_by_its_file() -> None:
    def early_subscriber(node: int) -> Connection:
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                connection = cluster.connect(node, None)
                if not connection.ask("SUBSCRIBE", "__keyspace@0__:timer").error:
                    return connection
        raise Failure(f"n{node} takes no subscription")

    def set_timers() -> None:
        while not done.is_set():
            writer.ask("SET", "timer", 1, "EX", 100)

    with steered(has_faults=True) as cluster, ThreadPoolExecutor() as threads:
        located = json.loads(cluster.run("locate", "any", "--db", 0, "--json").stdout)
        writer = cluster.connect(int(located["primary"][1:]), 0)
        node = next(node for node in NODES if f"n{node}" not in located["owners"])
        config_set(writer, EVENTS, "Kx")
        done = Event()
        timers = threads.submit(set_timers)
        try:
            for _ in range(3):
                cluster.kill(node)
                cluster.start(node)
                subscriber = early_subscriber(node)
                cluster.wait_for_copies()
                check("what comes first", subscriber.ask("PING").value[0].value, b"pong")
        finally:
            done.set()
        timers.result()


def a_node_logs_no_refusal_of_what_it_takes_from_another_node() -> None:
    with steered(has_faults=True) as cluster:
        cluster.edit('"100MiB"', '"150MiB"')
        restart(cluster, 1)
        config_set(cluster.connect(1, 1), "maxmemory", "300mb")
        # Of the two others, only one has the same value in its file, and either may answer first.
        for node in (2, 1, 2):
            restart(cluster, node)
            check("the limits", cluster.setting("maxmemory", 1), [str(300 * MIB)] * 3)
            check("whether it logs a refusal", "doesn't take" in cluster.log(node), False)


def an_edit_ends_an_override_for_good() -> None:
    with steered(has_faults=True) as cluster:
        for database, size in ((0, "8mb"), (1, "200mb"), (2, "16mb")):
            config_set(cluster.connect(1, database), "maxmemory", size)
        # Database 0's ends everywhere.
        for old, new in (("2MiB", "3MiB"), ("3MiB", "2MiB")):
            cluster.edit(f'"{old}"', f'"{new}"')
            check("the exit code", cluster.run("reload").returncode, 0)
        # Database 2's ends at n1, by a restart. The nodes' own ends at n2, by a reload.
        cluster.edit('"4MiB"', '"5MiB"')
        restart(cluster, 1)
        check("the limits after the restart", cluster.setting("maxmemory", 2), [str(n * MIB) for n in (5, 16, 16)])
        has("the log", cluster.log(1), 'n1 doesn\'t take [database.2] memory = "16MiB"')
        cluster.edit('"5MiB"', '"4MiB"')
        cluster.nodes[1].send_signal(signal.SIGHUP)
        until("the reload", lambda: config_get(cluster.connect(1, 2), "maxmemory") == str(4 * MIB))
        for old, new in ((100, 90), (90, 100)):
            cluster.edit(f'"{old}MiB"', f'"{new}MiB"')
            cluster.nodes[2].send_signal(signal.SIGHUP)
            until("the reload", lambda new=new: config_get(cluster.connect(2, 1), "maxmemory") == str(new * MIB))
        time.sleep(EXCHANGE_SECONDS)
        for database, sizes in ((0, (2, 2, 2)), (1, (200, 100, 200)), (2, (4, 16, 16))):
            limits = cluster.setting("maxmemory", database)
            check(f"the limits of database {database}", limits, [str(size * MIB) for size in sizes])
        cluster.stop()
        cluster.start_all()
        cluster.wait_for_copies()
        check("the limits after a restart of all", cluster.setting("maxmemory", 1), [str(100 * MIB)] * 3)


def a_running_node_adopts_overrides_once_it_has_the_setting() -> None:
    with steered(has_faults=True) as cluster:
        cluster.edit("[database.0]", '[redis]\none_server = "off"\n[database.0]')
        cluster.run("reload")
        config_set(cluster.connect(1, 0), "maxmemory", "8mb", "maxmemory-policy", "allkeys-lru")
        restart(cluster, 2)
        check("the limits without it", cluster.setting("maxmemory", 0), [str(n * MIB) for n in (8, 2, 8)])
        cluster.edit('one_server = "off"', "")
        cluster.run("reload")
        until("the adoption", lambda: cluster.setting("maxmemory", 0) == [str(8 * MIB)] * 3)
        check("the policies", cluster.setting("maxmemory-policy", 0), ["allkeys-lru"] * 3)


def a_node_with_another_file_stops_no_writes() -> None:
    with steered(has_faults=True) as cluster:
        config_set(cluster.connect(1, 1), "maxmemory", "200mb")
        check("the refusals before", fill(cluster.connect(1, 1), range(10_000)), 0)
        cluster.edit('"100MiB"', '"4MiB"')

        def located() -> dict[str, list[str]]:
            return json.loads(cluster.run("locate", "any", "--db", 1, "--json").stdout)

        primary, backup = (int(name[1:]) for name in located()["owners"])
        cluster.kill(backup)
        until("a stand-in's copy", lambda: f"n{sum(NODES) - primary - backup}" in located()["in_sync"])
        with writing(cluster, 1) as (_, errors):
            cluster.start(backup)
            until("the advice", lambda: f"don't fit into the memory of n{backup}" in cluster.run("status").stdout)
            check("the refusals afterwards", fill(cluster.connect(primary, 1), range(10_000, 20_000)), 0)
        check("the errors about memory", [error for error in errors if error.startswith("OOM")], [])


def a_node_that_is_away_holds_up_no_change_and_catches_up() -> None:
    with steered(has_faults=True) as cluster:
        admin = cluster.connect(1, 1)
        with cluster.paused(2):
            config_set(admin, EVENTS, "Kx", "maxmemory", "1048576gb")
        until("its catching up", lambda: cluster.setting(EVENTS, 0) == ["xK"] * 3)
        cluster.wait_for_copies()
        cluster.kill(3)
        config_set(admin, EVENTS, "Ex")
        cluster.start(3)
        cluster.wait(3, "/readyz")
        check("the flags", cluster.setting(EVENTS, 0), ["xE"] * 3)
        check("a limit beyond the process", config_get(cluster.connect(3, 1), "maxmemory"), str(100 * MIB))
        has("the log", cluster.log(3), "exceeds its process's memory")


def values_at_all_nodes(cluster: Cluster, name: str) -> list[str]:
    return [config_get(Connection(cluster.standalone_port(node)), name) for node in NODES]


def beside_release_0_6_0_each_node_keeps_its_own_settings() -> None:
    with tempfile.TemporaryDirectory() as work, Mixed(sys.argv[1], sys.argv[2], work, True, ONE_SERVER) as cluster:
        limit = values_at_all_nodes(cluster, "maxmemory")[1]
        config_set(Connection(cluster.standalone_port(1)), EVENTS, "Kx", "maxmemory", "50mb")
        restart(cluster, 2)
        check("the flags", values_at_all_nodes(cluster, EVENTS), ["xK", "AKE", "AKE"])
        check("the limits", values_at_all_nodes(cluster, "maxmemory"), [str(50 * MIB), limit, str(50 * MIB)])


def old_and_new_nodes_share_their_settings() -> None:
    with tempfile.TemporaryDirectory() as work, Mixed(sys.argv[1], sys.argv[2], work, True, ONE_SERVER) as cluster:
        for asked, restarted, flags, size, policy in (
            (1, OLD_NODE, "xK", 50 * MIB, "allkeys-lru"),
            (OLD_NODE, 2, "xE", 60 * MIB, "noeviction"),
        ):
            expected = {EVENTS: flags, "maxmemory": str(size), "maxmemory-policy": policy}
            config_set(Connection(cluster.standalone_port(asked)), *itertools.chain(*expected.items()))
            restart(cluster, restarted)
            for name, value in expected.items():
                check(f"{name} from n{asked}", values_at_all_nodes(cluster, name), [value] * 3)


if __name__ == "__main__":
    tests: list[Callable[[], None]] = [
        events_at_all_nodes_are_those_of_redis,
        the_option_of_redis_server_selects_events,
        without_the_setting_only_the_file_changes_the_events_of_all,
        the_cluster_port_and_weak_tokens_change_no_other_node,
        the_raised_limit_of_a_queue_outlasts_a_rolling_restart,
        the_raised_limit_of_evicting_nodes_outlasts_a_rolling_restart,
        a_restarted_node_sends_no_events_by_its_file,
        a_node_logs_no_refusal_of_what_it_takes_from_another_node,
        an_edit_ends_an_override_for_good,
        a_running_node_adopts_overrides_once_it_has_the_setting,
        a_node_with_another_file_stops_no_writes,
        a_node_that_is_away_holds_up_no_change_and_catches_up,
    ]
    if sys.argv[2:] and release_of(sys.argv[2]) == "0.6.0":
        tests = [beside_release_0_6_0_each_node_keeps_its_own_settings]
    elif sys.argv[2:]:
        tests = [old_and_new_nodes_share_their_settings]
    for test in tests:
        if is_chosen(test.__name__):
            test()
            print("ok:", test.__name__.replace("_", " "), flush=True)
