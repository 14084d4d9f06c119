"""Compares the replica port with a real replica, and reads through Sentinel clients.

python3 -m tests.redis.clients.replica_port JUMPGATE
"""

import contextlib
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

from redis.sentinel import Sentinel

from tests.harness.checks import check
from tests.harness.cluster import Cluster, free_port
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection, Reply
from tests.harness.waiting import until

EQUAL = (
    "GET key; SET key 2; DEL key; BLPOP list 1; FLUSHDB; EVAL return(redis.call('get','key')) 0; "
    "MULTI; GET key; INCR key; EXEC; RESET; INCR key"
)


def fields(reply: Reply) -> dict[str, Any]:
    return {name.value.decode(): value.value for name, value in zip(reply.value[::2], reply.value[1::2], strict=False)}


def describe(replica: Connection, sentinel: Connection) -> dict[str, Any]:
    """What clients look at to find a replica, and to check it."""
    role, info = replica.ask("ROLE").value, replica.ask("INFO", "replication").value
    listed = fields(sentinel.ask("SENTINEL", "REPLICAS", "mymaster").value[0])
    return {
        "ROLE": [role[0].value, role[3].value, [it.kind for it in role]],
        "HELLO": fields(replica.ask("HELLO"))["role"],
        "INFO": [
            line in info
            for line in (b"role:slave\r\n", b"master_link_status:up\r\n", b"master_port:%d\r\n" % int(role[2].value))
        ],
        "REPLICAS": [
            list(listed),
            listed["flags"],
            listed["master-link-status"],
            int(listed["master-port"]) == int(role[2].value),
        ],
    }


with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
    master, real = RealServer(work), RealServer(work)
    stack.callback(master.stop)
    stack.callback(real.stop)
    Connection(master.port).ask("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    Connection(master.port).ask("SET", "key", 1)
    judge = Connection(real.port)
    judge.ask("REPLICAOF", "127.0.0.1", master.port)
    until("the real replica", lambda: judge.ask("GET", "key").value == b"1")
    real_sentinel = stack.enter_context(
        RealServer(work, sentinel=f"sentinel monitor mymaster 127.0.0.1 {master.port} 1\n")
    )

    def listed() -> Iterator[dict[str, Any]]:
        return map(fields, Connection(real_sentinel.port).ask("SENTINEL", "REPLICAS", "mymaster").value)

    until("the real Sentinel", lambda: [it["master-link-status"] for it in listed()] == [b"ok"])

    first = free_port()
    cluster = stack.enter_context(Cluster(sys.argv[1], work, variables={"JUMPGATE_REDIS_REPLICA": str(first + 1)}))
    sentinels = Sentinel([("127.0.0.1", cluster.sentinel_port(1))])
    sentinels.master_for("mymaster").set("key", 1)
    ours = Connection(first + 2)
    check(
        "the descriptions",
        describe(ours, Connection(cluster.sentinel_port(1))),
        describe(judge, Connection(real_sentinel.port)),
    )
    for command in map(str.split, EQUAL.split(";")):
        check(command, ours.ask(*command), judge.ask(*command))
    check("a script that writes", ours.ask("EVAL", "return redis.call('del', 'key')", 0).error.split()[0], "READONLY")
    check("SCRIPT FLUSH, which would concern the cluster", ours.ask("SCRIPT", "FLUSH").error.split()[0], "READONLY")
    check("a read at a replica", sentinels.slave_for("mymaster").get("key"), b"1")
    cluster.kill(3)
    living = [("127.0.0.1", first + node) for node in (1, 2)]
    until("replicas without the dead one", lambda: sorted(sentinels.discover_slaves("mymaster")) == living)
print("the replica port answers as a real replica does")
