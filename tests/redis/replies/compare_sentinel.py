"""Compares the Sentinel port with a real Sentinel, and checks its limits.

    python3 -m tests.redis.replies.compare_sentinel JUMPGATE
"""

import contextlib
import os
import socket
import sys
import tempfile

from tests.harness.checks import check
from tests.harness.cluster import Cluster
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection, Reply
from tests.harness.waiting import until

CONNECTIONS = 20
# Their replies are the same.
EQUAL = """PING; PING text; PING a b; ROLE; SENTINEL; SENTINEL MASTER; SENTINEL MASTERS x; SENTINEL MASTER other; SENTINEL SENTINELS other;
    SENTINEL REPLICAS other; SENTINEL CKQUORUM other; SENTINEL GET-MASTER-ADDR-BY-NAME other; SENTINEL GET-MASTER-ADDR-BY-NAME MYMASTER;
    sentinel replicas mymaster; SENTINEL SLAVES mymaster; CLIENT GETNAME; CLIENT SETNAME me; CLIENT GETNAME; UNSUBSCRIBE;
    SUBSCRIBE +switch-master; SUBSCRIBE +switch-master; PSUBSCRIBE +s?; PING; PING text; UNSUBSCRIBE other; UNSUBSCRIBE; PUNSUBSCRIBE"""
# Their replies have the same types and names, and errors the same first word.
ALIKE = """SENTINEL MASTERS; SENTINEL MASTER mymaster; SENTINEL SENTINELS mymaster; SENTINEL GET-MASTER-ADDR-BY-NAME mymaster; SENTINEL MYID;
    SENTINEL CKQUORUM mymaster; SENTINEL NOTHING; HELLO; HELLO 4; CLIENT ID; GET key; SET key value; SELECT 0; CONFIG GET port; PUBLISH a b"""


def shape(reply):
    if isinstance(reply.value, list):
        has_names = len(reply.value) > 2 and reply.value[0].kind == "$"
        return reply.kind, [it if has_names and nth % 2 == 0 else shape(it) for nth, it in enumerate(reply.value)]
    return reply.kind, reply.value.split()[0] if reply.kind in "+-" else reply.value.isdigit() and len(reply.value) < 40


def fields(reply):
    return {name.value.decode(): value.value.decode() for name, value in zip(reply.value[::2], reply.value[1::2])}


def master(port, name="mymaster"):
    with contextlib.closing(Connection(port)) as connection:
        address = connection.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name).value
        return address and int(address[1].value)


def compare(real, ours):
    for protocol in (2, 3):
        with contextlib.closing(Connection(real)) as judge, contextlib.closing(Connection(ours)) as connection:
            for commands, view in ((f"HELLO {protocol}; {ALIKE}", shape), (EQUAL, lambda reply: reply)):
                for command in map(str.split, commands.split(";")):
                    check(f"RESP{protocol} {command}", view(connection.ask(*command)), view(judge.ask(*command)))
            for line in (b"redis_mode:sentinel\r\n", b"sentinel_masters:1\r\n", b"master0:name=mymaster,status=ok,address=127.0.0.1:"):
                check(f"{line} in INFO", [line in it.ask("INFO").value for it in (judge, connection)], [True, True])


def limits(cluster, node):
    port = cluster.sentinel_port(node)
    for sent in (b"*2\r\n$4\r\nPING\r\n$5000\r\n", b"PING " + b"x" * 5000, b"*100000\r\n" + b"$0\r\n\r\n" * 1000, b"*x\r\n"):
        with contextlib.closing(Connection(port)) as connection:
            connection.socket.sendall(sent)
            check(sent[:20], (connection.read().error[:18], connection.file.read()), ("ERR Protocol error", b""))
    with contextlib.closing(Connection(port)) as connection:
        check("a password", connection.ask("AUTH", "of the old Sentinels"), Reply("+", b"OK"))
        for channels in (range(65), ["x" * 129]):
            check("too much to subscribe to", "at most 64" in connection.ask("SUBSCRIBE", *channels).error, True)
        check("QUIT", (connection.ask("QUIT"), connection.file.read()), (Reply("+", b"OK"), b""))
    with contextlib.ExitStack() as stack:
        replies = [stack.enter_context(contextlib.closing(Connection(port))).ask("PING") for _ in range(CONNECTIONS + 1)]
        check("one client too many", set(replies), {Reply("+", b"PONG"), Reply("-", b"ERR max number of clients reached")})
        other = stack.enter_context(contextlib.closing(Connection(cluster.standalone_port(node))))
        check("the standalone port meanwhile", other.ask("ECHO", "here"), Reply("$", b"here"))


def failover(cluster):
    """Kills the master, and then another node. Returns the one that is left."""

    def primary(node):
        return int((cluster.locate(node=node)["primary"] or "n0")[1:])

    def names_primary(node):
        return master(cluster.sentinel_port(node)) == cluster.standalone_port(primary(node))

    until("the primary as the master", lambda: all(map(names_primary, (1, 2, 3))))
    old = primary(1)
    asked, other = sorted({1, 2, 3} - {old})
    subscriber, connection = Connection(cluster.sentinel_port(asked)), Connection(cluster.sentinel_port(asked))
    subscriber.pipeline([("SUBSCRIBE", "+switch-master"), ("PSUBSCRIBE", "*")])
    cluster.kill(old)
    message, by_pattern = ([it.value.decode() for it in subscriber.read().value] for _ in range(2))
    payloads = [f"mymaster 127.0.0.1 {cluster.standalone_port(old)} 127.0.0.1 {cluster.standalone_port(new)}" for new in (asked, other)]
    check(f"{message} tells of a switch", message in [["message", "+switch-master", payload] for payload in payloads], True)
    check("the message by pattern", by_pattern, ["pmessage", "*", *message[1:]])
    until("the new primary as the master", lambda: names_primary(asked))
    flags = {int(it["port"]): it["flags"] for it in map(fields, connection.ask("SENTINEL", "SENTINELS", "mymaster").value)}
    check("the other Sentinels", flags, {cluster.sentinel_port(old): "s_down,sentinel,disconnected", cluster.sentinel_port(other): "sentinel"})

    cluster.kill(other)
    try:
        subscriber.file.read()
    except socket.timeout:
        sys.exit("a node without a quorum keeps its subscriber")
    check("the master without a quorum", master(cluster.sentinel_port(asked)), None)
    check("its flags", "s_down" in fields(connection.ask("SENTINEL", "MASTER", "mymaster"))["flags"], True)
    check("CKQUORUM", connection.ask("SENTINEL", "CKQUORUM", "mymaster").kind, "-")
    return asked


with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
    server = stack.enter_context(RealServer(work))
    sentinels = []
    for _ in range(3):
        sentinels.append(RealServer(work, sentinel=f"sentinel monitor mymaster 127.0.0.1 {server.port} 2\n"))
        stack.callback(sentinels[-1].stop)
    # Only a node that is killed is declared down, however busy the machine is.
    timing = {"HEARTBEAT": "100ms", "ELECTION": "1500ms", "LEASE": "1200ms", "DOWN": "2s"}
    os.environ.update({f"JUMPGATE_TIMING_{key}": value for key, value in timing.items()})
    os.environ.update(JUMPGATE_CLUSTER_PARTITIONS="64", JUMPGATE_LIMITS_CONNECTIONS=str(CONNECTIONS))
    cluster = stack.enter_context(Cluster(sys.argv[1], work))
    judge = Connection(sentinels[0].port)

    def has_met_all():
        return [fields(it)["flags"] for it in judge.ask("SENTINEL", "SENTINELS", "mymaster").value] == ["sentinel"] * 2

    until("the real Sentinels' meeting", has_met_all)
    compare(sentinels[0].port, cluster.sentinel_port(1))
    limits(cluster, failover(cluster))
print("the Sentinel port answers as a real Sentinel does, and follows a failover")
