"""A subscriber sends a command while messages wait for it. A node with one thread must go on, and deliver all of them.

python3 -m tests.redis.clients.lagging_subscriber JUMPGATE
"""

import os
import sys
import tempfile

from tests.harness.checks import expect
from tests.harness.cluster import Cluster
from tests.harness.resp import Connection

MESSAGE = b"m" * 1000


def main(program: str) -> None:
    os.environ["JUMPGATE_LIMITS_THREADS"] = "1"
    with tempfile.TemporaryDirectory() as work, Cluster(program, work, has_faults=False) as cluster:
        port = cluster.standalone_port(1)
        for count, command, answer in [(1000, "PING", b"pong"), (8000, "UNSUBSCRIBE", b"unsubscribe")]:
            subscriber, publisher = Connection(port), Connection(port)
            subscriber.ask("SUBSCRIBE", command)
            for _ in range(count // 100):
                publisher.pipeline([["PUBLISH", command, MESSAGE]] * 100)
            subscriber.send([[command]])
            expect(publisher.ask("PING").value, b"PONG")
            kinds = [subscriber.read().value[0].value for _ in range(count + 1)]
            expect(kinds, [b"message"] * count + [answer])
    print("a lagging subscriber gets its messages, and then its answer")


if __name__ == "__main__":
    main(*sys.argv[1:])
