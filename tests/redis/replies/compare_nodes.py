"""Three nodes reply as one real Redis does, whichever node a connection has. No fault hangs them.

    python3 -m tests.redis.replies.compare_nodes JUMPGATE [RELEASED]

With the program of a release from 0.6.0 on, it compares the replies while one node runs that, and both programs without
the setting.
"""

import hashlib
import resource
import sys
import tempfile
from collections.abc import Callable

from tests.harness.checks import check, ensure
from tests.harness.cluster import Cluster
from tests.harness.mixed import Mixed, release_of
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection
from tests.harness.waiting import until

# The default of the last release is "off".
ONE_SERVER = {"JUMPGATE_REDIS_ONE_SERVER": "on"}
UNKNOWN_DIGEST = "0" * 40

# Connects to a node. The real server is all nodes.
Connect = Callable[[int], Connection]


def named(connect: Connect, node: int, name: str) -> tuple[Connection, int]:
    """A connection with this name, and its id."""
    connection = connect(node)
    connection.ask("CLIENT", "SETNAME", name)
    return connection, int(connection.ask("CLIENT", "ID").value)


def listed(connection: Connection, *filters: object) -> list[dict[str, str]]:
    reply = connection.ask("CLIENT", "LIST", *filters)
    ensure(not reply.error, f"CLIENT LIST replies {reply.error}")
    return [dict(field.split("=", 1) for field in line.split()) for line in reply.value.decode().splitlines()]


def names(connection: Connection, *filters: object) -> list[str]:
    return sorted(client["name"] for client in listed(connection, *filters))


def is_closed(connection: Connection) -> bool:
    try:
        connection.read()
    except ConnectionError:
        return True
    return False


def evaluate(connection: Connection, text: str) -> str:
    """Sends a script by `EVAL`, and returns its digest."""
    connection.ask("EVAL", text, 0)
    return hashlib.sha1(text.encode()).hexdigest()


def lists(connect: Connect) -> list[object]:
    clients = [named(connect, node, f"worker{nth}") for nth, node in enumerate((1, 2, 2, 3))]
    clients[2][0].ask("SUBSCRIBE", "news")
    operator = clients[3][0]
    until("the subscriber's line", lambda: names(operator, "TYPE", "pubsub"))
    filters = [(), ("TYPE", "normal"), ("TYPE", "pubsub"), ("TYPE", "replica"), ("ID", clients[0][1], clients[1][1], 1)]
    return [names(operator, *words) for words in filters]


def unblocks(connect: Connect) -> list[object]:
    operator, seen = connect(1), []
    for node, how in ((2, ()), (3, ("TIMEOUT",)), (2, ("ERROR",))):
        worker, number = named(connect, node, "worker")
        seen.append(operator.ask("CLIENT", "UNBLOCK", number, *how))
        worker.send([("BLPOP", "jobs", 0)])
        until("the worker's wait", lambda number=number: listed(operator, "ID", number)[0]["flags"] == "b")
        seen += [operator.ask("CLIENT", "UNBLOCK", number, *how), worker.read()]
    return seen


def kills(connect: Connect) -> list[object]:
    operator = connect(1)
    clients = [named(connect, node, "victim") for node in (2, 3, 2, 3, 1, 2)]
    addresses = [listed(operator, "ID", number)[0]["addr"] for _, number in clients]
    clients[3][0].ask("SUBSCRIBE", "news")
    until("the subscriber's line", lambda: names(operator, "TYPE", "pubsub"))
    filters = [
        ("ID", clients[0][1], "TYPE", "pubsub"),
        ("ID", clients[0][1]),
        ("ID", clients[0][1]),
        (addresses[1],),
        (addresses[1],),
        ("ADDR", addresses[2]),
        ("TYPE", "pubsub"),
        ("USER", "default", "SKIPME", "no"),
    ]
    seen = [operator.ask("CLIENT", "KILL", *words) for words in filters]
    return [*seen, is_closed(operator), *(is_closed(client) for client, _ in clients)]


def redirects(connect: Connect) -> list[object]:
    seen, writer = [], connect(3)
    for protocol, options in ((3, ()), (2, ()), (3, ("BCAST", "PREFIX", "k"))):
        (target, number), reader = named(connect, 1, "target"), connect(2)
        target.ask(*(("HELLO", 3) if protocol == 3 else ("SUBSCRIBE", "__redis__:invalidate")))
        seen.append(reader.ask("CLIENT", "TRACKING", "ON", "REDIRECT", number + (1 << 20)))
        seen += reader.pipeline([("CLIENT", "TRACKING", "ON", "REDIRECT", number, *options), ("GET", "key")])
        seen.append(int(reader.ask("CLIENT", "GETREDIR").value) == number)
        seen += [writer.ask("SET", "key", protocol), target.read()]
    return seen


def scripts(connect: Connect) -> list[object]:
    first, second, third = map(connect, (1, 2, 3))
    digest, other = evaluate(first, "return 'found'"), evaluate(third, "return 2")
    seen = second.pipeline([("MULTI",), ("INCR", "count"), ("EVALSHA", digest, 0), ("EXEC",)])
    seen += [first.ask("EVALSHA_RO", other, 0), third.ask("SCRIPT", "EXISTS", UNKNOWN_DIGEST, digest, other)]
    seen.append(second.ask("SCRIPT", "FLUSH"))
    for connection in (first, second, third):
        seen += [connection.ask("EVALSHA", digest, 0).error.split()[0], connection.ask("SCRIPT", "EXISTS", other)]
    return seen


def slow_log(connect: Connect) -> list[object]:
    clients = [named(connect, node, f"at{node}")[0] for node in (1, 2, 3)]
    for client in clients:
        client.ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
    clients[0].ask("SLOWLOG", "RESET")
    for nth, node in enumerate((1, 2, 0, 2, 1)):
        clients[node].ask("GET", f"slow{nth}")
    entries = [entry.value for entry in clients[0].ask("SLOWLOG", "GET", 5).value]
    ids = [int(entry[0].value) for entry in entries]
    seen = [[(entry[3], entry[5]) for entry in entries], ids == sorted(set(ids), reverse=True)]
    for client in clients:
        # Redis shortens its log only when it adds an entry.
        client.ask("CONFIG", "SET", "slowlog-max-len", 4)
    for client in clients:
        client.ask("CONFIG", "SET", "slowlog-log-slower-than", -1)
    return [*seen, *(clients[nth].ask("SLOWLOG", word) for nth, word in ((1, "LEN"), (2, "RESET"), (1, "LEN")))]


def observe(case: Callable[[Connect], list[object]], port: Callable[[int], int]) -> list[object]:
    """What a case sees at a server without other clients."""
    connections = []

    def connect(node: int) -> Connection:
        connections.append(Connection(port(node)))
        return connections[-1]

    seen = case(connect)
    for connection in connections:
        connection.close()
    watcher = Connection(port(1))
    until("the end of all connections", lambda: len(listed(watcher)) == 1)
    watcher.ask("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "no")
    return seen


def connector(cluster: Cluster) -> Connect:
    return lambda node: Connection(cluster.standalone_port(node))


def long_lists_come_in_pages(cluster: Cluster) -> None:
    clients = [connector(cluster)(2) for _ in range(1200)]
    for client in clients:
        words = [("SETNAME",), ("SETINFO", "LIB-NAME"), ("SETINFO", "LIB-VER")]
        client.pipeline([("CLIENT", *some, "x" * 256) for some in words])
        client.ask("PING")
    operator = connector(cluster)(1)
    ids = [client["id"] for client in listed(operator) if client["name"]]
    check("the clients and their ids", (len(ids), len(set(ids))), (len(clients), len(clients)))
    check("the killed ones", int(operator.ask("CLIENT", "KILL", "TYPE", "normal").value), len(clients))


def ask_unknown_script(connection: Connection) -> str:
    return connection.ask("EVALSHA", UNKNOWN_DIGEST, 0).error


def a_silent_node_is_named(cluster: Cluster) -> None:
    """The cluster waits long before it declares a node down."""
    asked = int(cluster.wait_for_json("/v1/cluster")["leader"][1:])
    third, silent = sorted({1, 2, 3} - {asked})
    with cluster.paused(silent):
        stores_scripts = not ask_unknown_script(connector(cluster)(asked)).startswith("NOSCRIPT")
    if stores_scripts:
        third, silent = silent, third
    until("the node's return", lambda: ask_unknown_script(connector(cluster)(asked)).startswith("NOSCRIPT"))
    connect = connector(cluster)
    operator, (_worker, number) = connect(asked), named(connect, silent, "worker")
    neighbour = named(connect, third, "neighbour")
    digest = evaluate(neighbour[0], "return 'beside a silent node'")
    with cluster.paused(silent):
        check("another node's script", repr(operator.ask("SCRIPT", "EXISTS", digest)), "*[:1]")
        replies = operator.pipeline([("EVALSHA", UNKNOWN_DIGEST, 0)] * 100)
        check("the replies for an unknown script", {reply.error.split()[0] for reply in replies}, {"NOSCRIPT"})
        check("another node's client", names(operator, "ID", neighbour[1]), ["neighbour"])
        check("the reply to a flush", repr(operator.ask("SCRIPT", "FLUSH")), "+OK")
        for code, *words in (
            ("UNAVAILABLE", "CLIENT", "LIST"),
            ("UNAVAILABLE", "CLIENT", "TRACKING", "ON", "REDIRECT", number),
            ("UNKNOWN", "CLIENT", "UNBLOCK", number),
            ("UNKNOWN", "SLOWLOG", "RESET"),
        ):
            # One second for each would outlast the connection's time-out.
            for reply in operator.pipeline([words] * 100):
                ensure(reply.error.startswith(f"{code} node n{silent} "), f"{words} gets {reply}")
    until("the node's return", lambda: not operator.ask("CLIENT", "LIST").error)


def a_lost_node_has_no_clients(cluster: Cluster, fault: str) -> None:
    connect = connector(cluster)
    operator, (_worker, number), neighbour = connect(1), named(connect, 3, "worker"), named(connect, 2, "neighbour")
    kept, lost = evaluate(neighbour[0], f"return '{fault}'"), evaluate(connect(3), f"return 'lost {fault}'")

    def look() -> None:
        until("a list without the node", lambda: b"worker" not in (list_text() or b"worker"))
        ensure("neighbour" in names(operator), "the list lacks a running node")
        until("the failover", lambda: not operator.ask("SCRIPT", "LOAD", "return").error)
        until("the failover", lambda: not operator.ask("EVALSHA", kept, 0).error)
        replies = operator.pipeline([
            ("CLIENT", "UNBLOCK", number),
            ("CLIENT", "KILL", "ID", number),
            ("SCRIPT", "EXISTS", kept, lost),
            ("SLOWLOG", "RESET"),
            ("SCRIPT", "FLUSH"),
        ])  # fmt: skip
        check(f"the replies with a {fault} node", repr(replies), "[:0, :0, *[:1, :0], +OK, +OK]")
        refusal = operator.ask("CLIENT", "TRACKING", "ON", "REDIRECT", number).error
        check("the refusal of REDIRECT", refusal, "ERR The client ID you want redirect to does not exist")

    def list_text() -> bytes | None:
        reply = operator.ask("CLIENT", "LIST")
        return None if reply.error else reply.value

    if fault == "killed":
        cluster.kill(3)
        look()
    else:
        with cluster.paused(3):
            look()
        until("the node's return", lambda: b"worker" in (list_text() or b""))
        cluster.wait_for_copies()


def without_a_quorum_the_last_node_answers(cluster: Cluster) -> None:
    """The third node is dead already."""
    connect = connector(cluster)
    (operator, _), (_worker, number) = named(connect, 1, "last"), named(connect, 2, "worker")
    cluster.kill(2)
    until("a list without a quorum", lambda: not operator.ask("CLIENT", "LIST").error)
    ensure("last" in names(operator), "the list lacks the node's own clients")
    replies = operator.pipeline([("CLIENT", "UNBLOCK", number), ("CLIENT", "KILL", "ID", number), ("SLOWLOG", "RESET")])
    check("the replies without a quorum", repr(replies), "[:0, :0, +OK]")


def beside_release_0_6_0_all_keep_to_themselves(cluster: Cluster) -> None:
    connect = connector(cluster)
    clients = {node: named(connect, node, f"at{node}") for node in (1, 2, 3)}
    digests = {node: evaluate(client, f"return {node}") for node, (client, _) in clients.items()}

    def replies(node: int, other: int) -> list[object]:
        client, number = clients[node][0], clients[other][1]
        commands = [
            ("CONFIG", "SET", "slowlog-log-slower-than", -1),
            ("CLIENT", "UNBLOCK", number),
            ("CLIENT", "LIST", "ID", number),
            ("CLIENT", "KILL", "ID", number),
            ("CLIENT", "KILL", "TYPE", "normal"),
            ("CLIENT", "TRACKING", "ON", "REDIRECT", number),
            ("SCRIPT", "EXISTS", digests[other]),
            ("EVALSHA", digests[other], 0),
            ("SLOWLOG", "RESET"),
        ]
        return [*client.pipeline(commands), names(client) == [f"at{node}"]]

    released = replies(3, 1)
    check("a new node's replies about a new one", replies(1, 2), released)
    check("a new node's replies about the old one", replies(2, 3), released)


def lists_and_counters(program: str) -> list[object]:
    """What each node tells of its clients if `one_server` is off."""
    counters = ("connected_clients", "tracking_clients", "blocked_clients")
    apart = dict.fromkeys(ONE_SERVER, "off")
    with tempfile.TemporaryDirectory() as work, Cluster(program, work, False, apart) as cluster:
        clients = [named(connector(cluster), node, f"client{nth}")[0] for nth, node in enumerate((1, 2, 3, 1, 2, 2))]
        clients[4].ask("CLIENT", "TRACKING", "ON")
        clients[2].ask("CONFIG", "SET", "slowlog-log-slower-than", -1)
        clients[2].ask("SLOWLOG", "RESET")
        for client in clients[:2]:
            client.pipeline([("CONFIG", "SET", "slowlog-log-slower-than", 0), ("SLOWLOG", "RESET"), ("GET", "key")])
        seen: list[object] = [clients[0].ask("CLIENT", "KILL", "USER", "default")]
        until("the end of the killed connection", lambda: b"connected_clients:1\r" in clients[0].ask("INFO").value)
        clients[0].ask("SLOWLOG", "RESET")
        for client in clients[:3]:
            entries = [entry.value for entry in client.ask("SLOWLOG", "GET", 3).value]
            seen.append([(int(entry[0].value) - int(entries[0][0].value), entry[3], entry[5]) for entry in entries])
            seen += [names(client), names(client, "TYPE", "normal")]
            seen.append([line for line in client.ask("INFO").value.decode().split() if line.split(":")[0] in counters])
        return seen


def compare_with_redis(cluster: Cluster) -> None:
    with tempfile.TemporaryDirectory() as work, RealServer(work) as real:
        for case in (lists, unblocks, kills, redirects, scripts, slow_log):
            check(case.__name__, observe(case, cluster.standalone_port), observe(case, lambda _node: real.port))
            print("as in Redis:", case.__name__, flush=True)


def compare_with_release(program: str, released: str) -> None:
    release = release_of(released)
    with tempfile.TemporaryDirectory() as work, Mixed(program, released, work, False, ONE_SERVER) as cluster:
        if release == "0.6.0":
            beside_release_0_6_0_all_keep_to_themselves(cluster)
        else:
            compare_with_redis(cluster)
    print(f"ok: beside a node of {release}")
    check("lists and counters", lists_and_counters(program), lists_and_counters(released))
    print(f"as in {release}: lists and counters with one_server off")


def main() -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    if sys.argv[2:]:
        compare_with_release(sys.argv[1], sys.argv[2])
        return
    with tempfile.TemporaryDirectory() as work, Cluster(sys.argv[1], work, False) as cluster:
        compare_with_redis(cluster)
        for test in (long_lists_come_in_pages, a_silent_node_is_named):
            test(cluster)
            print("ok:", test.__name__.replace("_", " "), flush=True)
    with tempfile.TemporaryDirectory() as work, Cluster(sys.argv[1], work) as cluster:
        for fault in ("paused", "killed"):
            a_lost_node_has_no_clients(cluster, fault)
            print(f"ok: a {fault} node has no clients", flush=True)
        without_a_quorum_the_last_node_answers(cluster)
        print("ok: without a quorum, the last node answers")


if __name__ == "__main__":
    main()
