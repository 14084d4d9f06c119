"""Settings change while nodes run: by a reload, by SIGHUP, by a watched file, and by CONFIG SET.

python3 -m tests.redis.operating.steering JUMPGATE

The variable ONLY chooses checks by a part of their names.
"""

import json
import signal
import time

from tests.harness.checks import check
from tests.harness.command_line import is_chosen
from tests.harness.resp import Connection
from tests.harness.waiting import until
from tests.redis.operating.steered import NODES, fill, has, steered

MIB = 1 << 20


def a_reload_takes_limits_and_names_what_needs_a_restart() -> None:
    with steered() as cluster:
        queue, cache = cluster.connect(1, 0), cluster.connect(2, 2)
        check("whether the queue is full", fill(queue, range(3000)) > 0, True)
        fill(cache, range(3000))
        cluster.edit('memory = "2MiB"', 'memory = "8MiB"\nname = "jobs"')
        cluster.edit('memory = "4MiB"', 'memory = "1MiB"')
        cluster.edit('memory = "100MiB"', 'memory = "200MiB"\nthreads = 3')
        check("a writer's reload", cluster.run("reload", token="writer").returncode, 1)
        done = cluster.run("reload")
        check("its exit code", done.returncode, 0)
        for node in NODES:
            taken = f'n{node}: now runs with [database.0] memory = "8MiB" (instead of "2MiB")'
            has("the report", done.stdout, taken, f"n{node}: needs a restart for [limits] threads = 3")
        check("the refusals afterwards", fill(queue, range(6000)), 0)
        check("the nodes' limits", cluster.setting("maxmemory", 1), [str(200 * MIB)] * 3)
        until("the cache's shrinking", lambda: 800 < int(cache.ask("DBSIZE").value) < 1000)
        has("the status", cluster.run("status").stdout, "jobs", "n3: needs a restart for [limits] threads")


def a_bad_file_changes_nothing() -> None:
    with steered(JUMPGATE_LIMITS_CONNECTIONS="500") as cluster:
        cluster.edit('memory = "2MiB"', 'memory = "8MiB"\nwhen_ful = "evict"')
        done = cluster.run("reload")
        check("the exit code", done.returncode, 1)
        has("the report", done.stdout, "n2: FAILED: ", "cluster.toml:", "did you mean when_full?")
        has("the status", cluster.run("status").stdout, "n1: the last reload changed nothing")
        check("the limits", cluster.setting("maxmemory", 0), [str(2 * MIB)] * 3)
        cluster.edit('when_ful = "evict"', "")
        cluster.edit("connections = 10000", "connections = 900")
        has("the next report", cluster.run("reload").stdout, "the variable JUMPGATE_LIMITS_CONNECTIONS overrides it")
        check("the limits afterwards", cluster.setting("maxmemory", 0), [str(8 * MIB)] * 3)


def a_lower_limit_deletes_nothing_that_may_not_be_evicted() -> None:
    with steered() as cluster:
        sessions = cluster.connect(1, 1)
        check("the refusals", fill(sessions, range(20_000)), 0)
        cluster.edit('memory = "100MiB"', 'memory = "8MiB"')
        cluster.run("reload")
        until("a refusal", lambda: sessions.ask("SET", "key:0", "v" * 2000).error.startswith("OOM"))
        check("the keys", sessions.ask("DBSIZE").value, b"20000")
        cluster.edit('memory = "8MiB"', 'memory = "8MiB"\nwhen_full = "evict"\nevict_in_databases = "all"')
        cluster.run("reload")
        until("its shrinking without a write", lambda: int(sessions.ask("DBSIZE").value) < 9000)
        check("the refusals of a cache", fill(sessions, range(20_000, 21_000)), 0)
        check("whether it is still nearly full", int(sessions.ask("DBSIZE").value) > 6000, True)
        sessions.ask("CONFIG", "SET", "maxmemory", "50mb")
        warning = "WARNING: after a restart of all nodes, their files' values hold again"
        has("the status", cluster.run("status").stdout, warning)
        cluster.edit('memory = "8MiB"', 'memory = "50MiB"')
        has("the report", cluster.run("reload").stdout, "n1: already runs with the settings in its file")


def a_signal_changes_one_node() -> None:
    with steered() as cluster:
        kept = [cluster.connect(1, 0) for _ in range(4)]
        cluster.edit("connections = 10000", "connections = 3")
        cluster.edit("[cluster]\n", '[cluster]\nlog_level = "debug"\n')
        cluster.nodes[1].send_signal(signal.SIGHUP)
        until("the reload", lambda: "has changed 2 of its settings" in cluster.log(1))
        has("a new client's answer", Connection(cluster.standalone_port(1)).read().error, "max number of clients")
        check("an open connection", kept[3].ask("PING").value, b"PONG")
        check("another node", [cluster.connect(2, 0).ask("PING").value for _ in range(4)], [b"PONG"] * 4)
        # The node is at its limit, and still takes the order.
        cluster.edit("connections = 3", "connections = 10")
        check("the exit code", cluster.run("reload").returncode, 0)
        check("the new limit", cluster.setting("maxclients", 0), ["10"] * 3)
        Connection(cluster.http_port(1)).socket.sendall(b"no request\r\n\r\n")
        until("a line of the level debug", lambda: " DEBUG " in cluster.log(1))


def a_watched_file_needs_no_order() -> None:
    with steered(JUMPGATE_CLUSTER_WATCH_CONFIG="on") as cluster:
        cluster.edit('memory = "2MiB"', 'memory = "3MiB"')
        until("the change", lambda: cluster.setting("maxmemory", 0) == [str(3 * MIB)] * 3)


def patience_changes_for_open_connections() -> None:
    with steered(has_faults=True) as cluster:
        client = cluster.connect(1, 0)
        cluster.edit("[database.0]", '[redis]\npatience = "40s"\n[database.0]')
        check("the exit code", cluster.run("reload").returncode, 0)
        for node in (2, 3):
            cluster.nodes[node].send_signal(signal.SIGSTOP)
        time.sleep(1)
        client.send([("SET", "key", "value")])
        time.sleep(4)
        for node in (2, 3):
            cluster.nodes[node].send_signal(signal.SIGCONT)
        check("the write that has waited", client.read().value, b"OK")


def config_set_reaches_all_nodes_and_lasts_until_the_file_changes_it() -> None:
    with steered(has_faults=True, JUMPGATE_REDIS_ONE_SERVER="off") as cluster:
        admin = cluster.connect(2, 0)
        has(
            "a writer's refusal",
            cluster.connect(1, 0, "writer").ask("CONFIG", "SET", "maxmemory", "9mb").error,
            "NOPERM",
        )
        check("the answer", admin.ask("CONFIG", "SET", "maxmemory", "8mb").value, b"OK")
        difference = 'until it restarts, CONFIG SET has it run with [database.0] memory = "8MiB" (instead of "2MiB")'
        has("the status", cluster.run("status").stdout, *(f"n{node}: {difference}" for node in NODES))
        cluster.edit('memory = "100MiB"', 'memory = "90MiB"')
        cluster.run("reload")
        primary = int(json.loads(cluster.run("locate", "any", "--db", 0, "--json").stdout)["primary"][1:])
        cluster.kill(primary)
        survivor = cluster.connect(primary % 3 + 1, 0)
        check("the refusals at the next primary", fill(survivor, range(5000)), 0)
        has("a reload", cluster.run("reload").stdout, f"n{primary}: is down")
        cluster.start(primary)
        cluster.wait(primary, "/readyz/copies")
        check("the limits after a restart", sorted(cluster.setting("maxmemory", 0)), [str(n * MIB) for n in (2, 8, 8)])
        survivor.ask("CONFIG", "SET", "maxmemory", "8mb")
        check("the limits after a repeat", cluster.setting("maxmemory", 0), [str(8 * MIB)] * 3)
        cluster.edit('memory = "2MiB"', 'memory = "6MiB"')
        cluster.run("reload")
        check("the limits from the file", cluster.setting("maxmemory", 0), [str(6 * MIB)] * 3)
        check("whether a difference is left", "CONFIG SET" in cluster.run("status").stdout, False)
        check("the policy", survivor.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru").value, b"OK")
        check("the refusals of a cache", fill(survivor, range(5000, 9000)), 0)
        check("a neighbour's policy", cluster.setting("maxmemory-policy", 1), ["noeviction"] * 3)


def a_node_that_returns_with_too_low_a_limit_stops_no_writes() -> None:
    with steered(has_faults=True, JUMPGATE_REDIS_ONE_SERVER="off") as cluster:
        cluster.edit('memory = "100MiB"', 'memory = "8MiB"')
        cluster.run("reload")
        cluster.connect(1, 1).ask("CONFIG", "SET", "maxmemory", "100mb")
        check("the refusals before", fill(cluster.connect(1, 1), range(20_000)), 0)

        def located() -> dict:
            return json.loads(cluster.run("locate", "any", "--db", 1, "--json").stdout)

        primary, backup = (int(name[1:]) for name in located()["owners"])
        cluster.kill(backup)
        cluster.start(backup)
        third = f"n{sum(NODES) - primary - backup}"
        until("a stand-in's copy", lambda: third in located()["in_sync"])
        client = cluster.connect(primary, 1)
        until("a write", lambda: not client.ask("SET", "new", 1).error)
        check("the refusals afterwards", fill(client, range(20_000, 35_000)), 0)
        advice = f"copies that don't fit into the memory of n{backup} stay on other nodes"
        until("the advice", lambda: advice in cluster.run("status").stdout)


def a_raised_limit_holds_for_the_next_command() -> None:
    with steered() as cluster:
        admin = cluster.connect(1, 1)
        fill(admin, range(3000))
        admin.ask("CONFIG", "SET", "maxmemory", "2mb")
        until("the nodes' reports", lambda: cluster.run("status").stdout.count("short of memory") == 2)
        has("the refusal", admin.ask("SET", "new", 1).error, f"limit of {2 * MIB} bytes", "that of node n")
        replies = admin.pipeline([("CONFIG", "SET", "maxmemory", "50mb"), ("SET", "new", 1)])
        check("the replies", [reply.error or reply.value for reply in replies], [b"OK"] * 2)


def a_node_that_falls_silent_does_not_fail_a_change_that_the_others_take() -> None:
    with steered(has_faults=True) as cluster:
        admin = cluster.connect(1, 2)
        cluster.nodes[2].send_signal(signal.SIGSTOP)
        reply = admin.ask("CONFIG", "SET", "maxmemory", "20mb")
        check("the reply", reply.error or reply.value, b"OK")


def zones_that_do_not_fit_are_taken_with_a_warning() -> None:
    with steered() as cluster:
        values = Connection(cluster.redis_port(1))
        values.ask("AUTH", cluster.tokens["admin"])
        check("the refusals", fill(values, range(8000)), 0)

        def reported_bytes() -> int:
            nodes = json.loads(cluster.run("status", "--json").stdout)["nodes"]
            return sum(node["memory_bytes"] or 0 for node in nodes)

        # The plan uses the nodes' last reports, which may be from the middle of the fill.
        until("the sizes of both copies", lambda: reported_bytes() >= 2 * 8000 * 1000)
        # Alone in its zone, n3 gets a copy of everything.
        for node, zone in zip(NODES, ("east", "east", "west"), strict=True):
            cluster.edit(f'id = "n{node}"', f'id = "n{node}"\nzone = "{zone}"')
        plan = ("plan", "--config", cluster.work / "cluster.toml")
        check("a warning while all fits", "WARNING" in cluster.run(*plan).stdout, False)
        cluster.connect(1, 1).ask("CONFIG", "SET", "maxmemory", "7mb")
        for command, stream in ((plan, "stdout"), (("reload",), "stderr")):
            done = cluster.run(*command)
            text = getattr(done, stream)
            has(f"the output of {command[0]}", text, "the share of n3 DOES NOT FIT", "its limit is 7.00 MiB")
            check("the exit code and the warnings", (done.returncode, text.count("DOES NOT FIT")), (0, 1))


def a_paused_node_gets_the_changes_that_it_has_missed() -> None:
    with steered(has_faults=True) as cluster:
        admin = cluster.connect(1, 2)
        cluster.nodes[2].send_signal(signal.SIGSTOP)
        until("its being down", lambda: "n2: is down" in cluster.run("reload").stdout)
        cluster.edit('memory = "2MiB"', 'memory = "3MiB"')
        cluster.run("reload")
        for size in ("20mb", "50mb"):
            until("an answer", lambda size=size: admin.ask("CONFIG", "SET", "maxmemory", size).value == b"OK")
        cluster.nodes[2].send_signal(signal.SIGCONT)
        until("its catching up", lambda: cluster.setting("maxmemory", 2) == [str(50 * MIB)] * 3)
        check("the limits from the file", cluster.setting("maxmemory", 0), [str(3 * MIB)] * 3)


def the_last_change_stays_whichever_node_repeats_an_earlier_one() -> None:
    with steered(has_faults=True) as cluster:
        first, second = cluster.connect(3, 2), cluster.connect(1, 2)
        cluster.nodes[2].send_signal(signal.SIGSTOP)
        until("its being down", lambda: "n2: is down" in cluster.run("reload").stdout)
        # Each node repeats its changes one by one, so the longer queue of the earlier ones ends last.
        for size in range(5, 35):
            until("an answer", lambda size=size: first.ask("CONFIG", "SET", "maxmemory", f"{size}mb").value == b"OK")
        until("an answer", lambda: second.ask("CONFIG", "SET", "maxmemory", "50mb").value == b"OK")
        cluster.nodes[2].send_signal(signal.SIGCONT)
        # A reload waits for the changes that its node still has to repeat.
        for node in (1, 3):
            until("its catching up", lambda node=node: "n2: nothing" in cluster.run("reload", nodes=[node]).stdout)
        check("the limits", cluster.setting("maxmemory", 2), [str(50 * MIB)] * 3)


if __name__ == "__main__":
    for test in (
        a_reload_takes_limits_and_names_what_needs_a_restart,
        a_bad_file_changes_nothing,
        a_lower_limit_deletes_nothing_that_may_not_be_evicted,
        a_signal_changes_one_node,
        a_watched_file_needs_no_order,
        patience_changes_for_open_connections,
        config_set_reaches_all_nodes_and_lasts_until_the_file_changes_it,
        a_node_that_returns_with_too_low_a_limit_stops_no_writes,
        a_raised_limit_holds_for_the_next_command,
        a_node_that_falls_silent_does_not_fail_a_change_that_the_others_take,
        zones_that_do_not_fit_are_taken_with_a_warning,
        a_paused_node_gets_the_changes_that_it_has_missed,
        the_last_change_stays_whichever_node_repeats_an_earlier_one,
    ):
        if is_chosen(test.__name__):
            test()
            print("ok:", test.__name__.replace("_", " "), flush=True)
