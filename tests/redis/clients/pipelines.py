"""The order of a connection's commands, and what they send between nodes.

python3 -m tests.redis.clients.pipelines JUMPGATE

The variable ONLY chooses tests by a part of their names.
"""

import base64
import contextlib
import json
import os
import socket
import ssl
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator

from tests.harness.checks import check, expect
from tests.harness.cluster import Cluster
from tests.harness.command_line import is_chosen
from tests.harness.credentials import certificates
from tests.harness.links import LinkedCluster
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection, encode
from tests.harness.waiting import PATIENCE, until


def commands(text: str) -> list[list[str]]:
    return [command.split() for command in text.split(";")]


def place(cluster: Cluster) -> tuple[int, int, int]:
    """The primary of database 0, its backup, and the third node."""
    found = cluster.locate()
    primary = int(found["primary"][1:])
    backup = next(int(name[1:]) for name in found["in_sync"] if name != found["primary"])
    return primary, backup, 6 - primary - backup


def transactions_and_pings_share_one_commit(cluster: LinkedCluster) -> None:
    """A reader would see the counts between several commits, which the delay keeps apart."""
    writer, reader = (Connection(cluster.standalone_port(place(cluster)[0])) for _ in range(2))
    seen = set()
    with cluster.delayed(0.005):
        writer.send(commands("MULTI; INCR count; LPUSH queue job; EXEC; PING; INCR count") * 25)
        until("the last count", lambda: seen.add(reader.ask("GET", "count").value) or b"50" in seen)
    expect(seen - {None}, {b"50"})


def mixed_pipelines_are_answered_as_by_redis(cluster: LinkedCluster) -> None:
    real = RealServer(str(cluster.work))
    pipeline = commands(
        """SET a 1; WATCH a; SET a 2; MULTI; INCR a; EXEC; MULTI; INCR a; LPUSH a x; GET a; EXEC; PING;
        MULTI; SET b 1; EXEC; SELECT 1; MULTI; INCR b; EXEC; SELECT 0; MULTI; DEL b; EXEC; EXISTS b;
        MULTI; SET c 1; EXEC; MULTI; DEL c; EXEC; WATCH c; MULTI; EXISTS c; EXEC; MULTI; EXEC; EXEC;
        MULTI; PING; INCR a; EXEC; MULTI; GET; INCR a; EXEC; MULTI; MULTI; INCR a; DISCARD; GET a;
        MULTI; RPUSH l 1 2; EXEC; BLPOP l 1; MULTI; BLPOP l 1; BLPOP l 1; EXEC; MULTI; INCR a; EXEC; FLUSHDB; DBSIZE"""
    )
    try:
        expected = Connection(real.port).pipeline(pipeline)
    finally:
        real.stop()
    for node in cluster.nodes:
        client = Connection(cluster.standalone_port(node))
        client.ask("FLUSHALL")
        expect(client.pipeline(pipeline), expected)
        before, _, after = client.pipeline(commands("MULTI; HGETALL h; EXEC; HELLO 3; HGETALL h"))[2:]
        expect([before.value[0].kind, after.kind], ["*", "%"])


def the_feed_shows_each_pipelined_transaction(cluster: LinkedCluster) -> None:
    url = cluster.url(1) + "/v1/db/0/feed/sse?values=true&collections=true"
    with urllib.request.urlopen(url, timeout=PATIENCE) as feed:
        events: Iterator[dict[str, str]] = (json.loads(line[5:]) for line in feed if line.startswith(b"data:"))
        expect(next(events)["type"], "live")
        transaction = commands("MULTI; INCR count; RPUSH queue" + " job" * 100 + "; EXEC")
        Connection(cluster.standalone_port(2)).pipeline(transaction * 3 + commands("DEL count; SET end 1"))
        seen = []
        while (event := next(events)).get("key") != "end":
            seen.append(f"{event['type']} {event.get('key')} {base64.b64decode(event.get('value', '')).decode()}")
    changes = [line for count in (1, 2, 3) for line in (f"put count {count}", "change queue ")]
    expect(seen, [*changes, "delete count "])


def a_call_after_a_wait_runs_the_present_library(cluster: LinkedCluster) -> None:
    library = "#!lua name=lib\nredis.register_function('version', function() return %d end)"
    caller, other = (Connection(cluster.standalone_port(1)) for _ in range(2))
    other.ask("FUNCTION", "LOAD", library % 1)
    caller.send(commands("FCALL version 0; BLPOP go 0; FCALL version 0"))
    expect(caller.read().value, b"1")
    other.pipeline([["FUNCTION", "LOAD", "REPLACE", library % 2], ["LPUSH", "go", 1]])
    caller.read()
    expect(caller.read().value, b"2")


def messages_to_different_channels_keep_their_order(cluster: LinkedCluster) -> None:
    with contextlib.closing(Connection(cluster.redis_port(1))) as subscriber:
        subscriber.ask("PSUBSCRIBE", "news*")
        Connection(cluster.redis_port(2)).pipeline([["PUBLISH", f"news{nth % 50}", nth] for nth in range(2000)])
        order = [int(subscriber.read().value[3].value) for _ in range(2000)]
    expect([number for nth, number in enumerate(order) if number != nth][:5], [])


def transactions_on_different_tags_keep_their_order(cluster: LinkedCluster) -> None:
    """Each entry's id has the time at which it was added. The delay keeps these times apart by more than clocks differ.

    Messages wouldn't show the order: those of different primaries may overtake each other on the way to a subscriber.
    """
    text = ";".join(f"MULTI; XADD k{nth} * field 1; EXEC" for nth in range(12))
    with cluster.delayed(0.005):
        replies = Connection(cluster.redis_port(2)).pipeline(commands(text + "; SET a 1; PING; EXISTS k1 k2 a"))
    times = [int(reply.value[0].value.split(b"-")[0]) for reply in replies[2:36:3]]
    expect(times, sorted(set(times)))
    expect(replies[-1].value, b"3")


def a_repeated_renewal_sends_no_value(cluster: LinkedCluster) -> None:
    client = Connection(cluster.standalone_port(place(cluster)[0]))
    page = os.urandom(1 << 20)
    client.ask("SET", "page", page, "EX", 600)
    client.ask("EXPIRE", "page", 601)
    before = sum(link.passed_bytes for link in cluster.links.values())
    for seconds in range(700, 720):
        client.ask("EXPIRE", "page", seconds)
    sent = sum(link.passed_bytes for link in cluster.links.values()) - before
    check(f"whether {sent} bytes are less than the value", sent < len(page), True)
    expect(int(client.ask("TTL", "page").value) > 601, True)
    expect(client.ask("GET", "page").value == cluster.wait(2, "/v1/db/0/kv/page") == page, True)


def a_reset_link_doesnt_stall_the_pop_of_a_large_job(cluster: LinkedCluster) -> None:
    """A stalled pop would outlast its time limit. The receiver doesn't notice a reset before the job's first byte."""
    job = os.urandom(5 << 20)
    primary, backup, third = place(cluster)
    for asked, broken, after in [(primary, backup, 1 << 20), (third, third, 1 << 20), (third, third, 3000)]:
        client = Connection(cluster.standalone_port(asked))
        client.ask("LPUSH", "jobs", job)
        link = cluster.links[broken]
        link.reset_at = link.passed_bytes + after
        reply = client.ask("BLPOP", "jobs", 10)
        expect((link.reset_at, reply.error, bool(reply.value) and reply.value[1].value == job), (None, "", True))


def a_tls_client_that_closes_its_sending_side_gets_all_replies(cluster: LinkedCluster) -> None:
    work = tempfile.mkdtemp(dir=cluster.work)
    authority, certificate, key = certificates(work)
    variables = {"SECURITY_TLS_CERT": certificate, "SECURITY_TLS_KEY": key, "GATEWAY_HTTP": "on"}
    variables = {f"JUMPGATE_{name}": value for name, value in variables.items()}
    with Cluster(cluster.program, work, has_faults=False, variables=variables) as secured:
        plain = socket.create_connection(("127.0.0.1", secured.standalone_port(1)), PATIENCE)
        client = ssl.create_default_context(cafile=authority).wrap_socket(plain, server_hostname="127.0.0.1")
        client.sendall(encode([["SET", "page", "v" * 100_000], *[["GET", "page"]] * 200]))
        socket.socket.shutdown(client, socket.SHUT_WR)
        time.sleep(0.5)
        expect(sum(part.count(b"v") for part in iter(lambda: client.recv(1 << 16), b"")), 200 * 100_000)


TESTS = [
    # Before the feed has a viewer, whose node gets each value.
    a_repeated_renewal_sends_no_value,
    transactions_and_pings_share_one_commit,
    mixed_pipelines_are_answered_as_by_redis,
    the_feed_shows_each_pipelined_transaction,
    a_call_after_a_wait_runs_the_present_library,
    messages_to_different_channels_keep_their_order,
    transactions_on_different_tags_keep_their_order,
    a_reset_link_doesnt_stall_the_pop_of_a_large_job,
    a_tls_client_that_closes_its_sending_side_gets_all_replies,
]


def main() -> None:
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        cluster = stack.enter_context(LinkedCluster(sys.argv[1], work, has_faults=False))
        for test in TESTS:
            if is_chosen(test.__name__):
                test(cluster)
                print(f"ok: {test.__name__}", flush=True)
                Connection(cluster.standalone_port(1)).ask("FLUSHALL")


if __name__ == "__main__":
    main()
