"""Floods every node of a cluster, at both ports. Overload must be waiting: no error, and no client that starves.

python3 -m tests.drills.floods JUMPGATE

The variable ONLY chooses floods by a part of their names.
tests/drills/small_containers runs the same floods in 256 MiB.
"""

import collections
import contextlib
import dataclasses
import re
import selectors
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from typing import NamedTuple

from tests.harness.checks import check
from tests.harness.cluster import Cluster
from tests.harness.command_line import is_chosen
from tests.harness.resp import ask, encode
from tests.harness.waiting import PATIENCE

SECONDS = 2.0
ADD_RANKS = "ZADD ranks" + "".join(f" {n} member{n}" for n in range(5000))
SCRIPT = "for n=1,2000 do end return redis.call('INCR',KEYS[1])".replace(" ", "\t")


class Flood(NamedTuple):
    """Each client repeats a pipeline of `depth` times the `commands`, whose replies have `lines`. `#` is a number."""

    clients: int
    depth: int
    commands: str
    lines: int = 1
    keys: int = 100_000
    setup: str = "PING"


FLOODS = {
    "short SETs": Flood(200, 400, "SET key# xxx"),
    "many clients": Flood(900, 100, "SET key# xxx"),
    "SETs of 1 KB": Flood(100, 500, "SET key# " + "v" * 1000, keys=10_000),
    "SETs of 300 KB": Flood(100, 4, "SET key# " + "v" * 300_000, keys=40),
    "MSETs": Flood(100, 100, "MSET " + " ".join(f"{name}# v" for name in "abcdefghij"), keys=5000),
    "sorted sets": Flood(200, 400, "ZADD ranks # member#"),
    "ranks": Flood(200, 400, "ZRANK ranks member#", keys=5000, setup=ADD_RANKS),
    "transactions": Flood(200, 100, "MULTI; INCR {#}count; HSET {#}user seen #; EXEC", lines=6, keys=5000),
    "bitmaps": Flood(100, 40, "MULTI; SETBIT bits# 480000 1; EXPIRE bits# 999; EXEC", lines=6, keys=50),
    "bits of many strings": Flood(100, 100, "SETBIT bits# 480000 1", keys=500),
    "scripts": Flood(200, 100, f"EVAL {SCRIPT} 1 count#", keys=5000),
    "long lists": Flood(100, 40, "LRANGE list 0 599", lines=1201, setup="RPUSH list" + " xxx" * 600),
    "long strings": Flood(100, 20, "GET page", lines=2, setup="SET page " + "v" * 100_000),
}


@dataclasses.dataclass
class Client:
    request: bytes
    sent: int = 0
    lines: int = 0
    pipelines: int = 0
    last_byte: bytes = b"\n"


def request_of(flood: Flood, client: int) -> bytes:
    numbers = (str(nth % flood.keys) for nth in range(client * flood.depth, (client + 1) * flood.depth))
    lines = flood.commands.split("; ")
    return encode([line.replace("#", number).split(" ") for number in numbers for line in lines])


def drive(flood: Flood, clients: list[Client], ports: list[int], seconds: float) -> collections.Counter[bytes]:
    """Lets the clients repeat their pipelines for `seconds`. Returns the errors that they have got."""
    errors: collections.Counter[bytes] = collections.Counter()
    both = selectors.EVENT_READ | selectors.EVENT_WRITE
    with selectors.DefaultSelector() as selector, contextlib.ExitStack() as stack:
        for nth, client in enumerate(clients):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", ports[nth % len(ports)])))
            connection.setblocking(False)
            selector.register(connection, both, (connection, client))
        end = time.monotonic() + seconds
        while selector.get_map():
            ready = selector.select(5 if errors else PATIENCE)
            if not ready:
                raise AssertionError(f"no reply comes any more, after the errors {errors}")
            for key, events in ready:
                connection, client = key.data
                if events & selectors.EVENT_WRITE:
                    client.sent += connection.send(memoryview(client.request)[client.sent :])
                    if client.sent == len(client.request):
                        selector.modify(connection, selectors.EVENT_READ, key.data)
                if events & selectors.EVENT_READ and receive(connection, client, errors) == flood.depth * flood.lines:
                    client.pipelines += 1
                    client.sent = client.lines = 0
                    if time.monotonic() < end:
                        selector.modify(connection, both, key.data)
                    else:
                        selector.unregister(connection)
    return errors


def receive(connection: socket.socket, client: Client, errors: collections.Counter[bytes]) -> int:
    """Returns the number of lines of the pipeline's replies so far."""
    more = connection.recv(1 << 18)
    if not more:
        raise AssertionError(f"a connection was closed, after the errors {errors}")
    if b"-" in more:
        found = re.findall(rb"\n-([^\r]*)", client.last_byte + more)
        errors.update(re.sub(rb"\d+", b"N", error) for error in found)
    client.last_byte = more[-1:]
    client.lines += more.count(b"\n")
    return client.lines


def floods_get_no_error(cluster: Cluster) -> None:
    """Each flood goes to all nodes at once. The first one also goes to each node alone."""
    nodes = list(cluster.nodes)
    for nth, (name, flood) in enumerate(FLOODS.items()):
        if not is_chosen(name):
            continue
        requests = [request_of(flood, client) for client in range(flood.clients)]
        for port_of in (cluster.standalone_port, cluster.redis_port):
            ask(port_of(1), *flood.setup.split())
            for chosen in [nodes] + [[node] for node in nodes if nth == 0]:
                clients = list(map(Client, requests))
                errors = drive(flood, clients, list(map(port_of, chosen)), SECONDS)
                where = f"{name} at the {port_of.__name__} of {chosen}"
                check(f"the errors of {where}", errors.most_common(3), [])
                counts = [client.pipelines for client in clients]
                print(f"ok: {where}: {min(counts)} to {max(counts)} pipelines for each client", flush=True)
            ask(port_of(1), "FLUSHALL")


def a_flood_through_a_failover_counts_each_increment_once(cluster: Cluster) -> None:
    flood = Flood(100, 400, "INCR count#")
    primary = cluster.primary()
    ports = [cluster.standalone_port(node) for node in cluster.nodes if node != primary]
    clients = [Client(request_of(flood, client)) for client in range(flood.clients)]
    threading.Timer(SECONDS, cluster.kill, [primary]).start()
    errors = drive(flood, clients, ports, 2 * SECONDS)
    check("the errors of the failover", errors.most_common(3), [])
    for nth, client in enumerate(clients):
        counts = ask(ports[0], "MGET", *(f"count{nth * flood.depth + key}" for key in range(flood.depth)))
        check(f"the counts of client {nth}", {int(count.value) for count in counts}, {client.pipelines})
    total = sum(client.pipelines for client in clients) * flood.depth
    print(f"ok: {total} increments through a failover", flush=True)


def run(cluster: Cluster, *tests: Callable[[Cluster], None]) -> None:
    with cluster:
        for test in tests:
            test(cluster)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work:
        run(Cluster(sys.argv[1], work, has_faults=False), floods_get_no_error)
    with tempfile.TemporaryDirectory() as work:
        run(Cluster(sys.argv[1], work), a_flood_through_a_failover_counts_each_increment_once)
