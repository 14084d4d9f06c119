"""Follows a job that a worker's side can't acknowledge, through an export, a flush and the death of the worker's node.

python3 -m tests.redis.operating.held_jobs JUMPGATE
"""

import base64
import json
import socket
import subprocess
import sys
import tempfile

from tests.harness.checks import expect
from tests.harness.cluster import Cluster
from tests.harness.resp import Connection
from tests.harness.waiting import until

JOB = b"j" * 32768


def take(cluster: Cluster, client: Connection, node: int, key: str) -> socket.socket:
    """A worker that pops the first job of `key`, and whose socket has no room for it."""
    length, worker = int(client.ask("LLEN", key).value), socket.socket()
    worker.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
    worker.connect(("127.0.0.1", cluster.standalone_port(node)))
    worker.sendall(f"BLPOP {key} 0\r\n".encode())
    until("the pop", lambda: client.ask("LLEN", key).value == b"%d" % (length - 1))
    return worker


def exported(cluster: Cluster) -> dict[str, list[bytes]]:
    command = [cluster.program, "export", "--url", cluster.url(1)]
    lists = {}
    for line in map(json.loads, subprocess.run(command, check=True, capture_output=True).stdout.splitlines()):
        members = lists.setdefault(line["key"], [])
        expect(line["offset"], len(members))
        members += [base64.b64decode(member["value"]) for member in line["members"]]
    return lists


def main(program: str) -> None:
    with tempfile.TemporaryDirectory() as work, Cluster(program, work) as cluster:
        client = Connection(cluster.standalone_port(1))
        client.pipeline([["RPUSH", "q", JOB, "second"], ["RPUSH", "only", JOB]])
        workers = [take(cluster, client, 2, key) for key in ("q", "only")]
        expect(client.ask("DBSIZE").value, b"1")
        expect(exported(cluster), {"q": [JOB, b"second"], "only": [JOB]})
        command = [program, "export", "--format", "redis", "--url", cluster.url(1)]
        expect(subprocess.run(command, check=True, capture_output=True).stdout.count(JOB), 2)
        client.ask("FLUSHDB")
        expect(exported(cluster), {})
        client.ask("RPUSH", "q", JOB, "second")
        workers.append(take(cluster, client, 2, "q"))
        cluster.kill(2)
        until("the return of the job", lambda: client.ask("LLEN", "q").value == b"2")
        expect(exported(cluster), {"q": [JOB, b"second"]})
    print("a held job is exported, flushed, and put back when its worker's node is killed")


if __name__ == "__main__":
    main(*sys.argv[1:])
