"""Many clients read large values through a node whose link to the primary carries 200 Mbit/s.

python3 -m tests.drills.slow_link JUMPGATE

The link must carry answers that arrive in time, and small commands at that node must get no error.
"""

import collections
import concurrent.futures
import contextlib
import sys
import tempfile
import time
from collections.abc import Sequence

from tests.harness.checks import check, ensure
from tests.harness.links import LinkedCluster
from tests.harness.resp import Connection, ask
from tests.harness.waiting import until

BYTES_PER_SECOND = 25_000_000
VALUE_BYTES = 1_000_000
SECONDS = 6
SMALL = [("GET", "small"), ("RPUSH", "jobs", "job"), ("BLPOP", "jobs", 1)]


def repeat(port: int, commands: Sequence[Sequence[object]], pause: float, ends: float) -> collections.Counter[str]:
    """How often the commands have got each error. The empty one counts those that were served."""
    errors: collections.Counter[str] = collections.Counter()
    with contextlib.closing(Connection(port, timeout=120)) as connection:
        while time.monotonic() < ends:
            for words in commands:
                reply = connection.ask(*words)
                errors["nothing" if reply.value is None else reply.error] += 1
            time.sleep(pause)
    return errors


def read_through(cluster: LinkedCluster, node: int, readers: int) -> None:
    link, port, begun = cluster.links[node], cluster.standalone_port(node), time.monotonic()
    bytes_before = link.passed_bytes
    with concurrent.futures.ThreadPoolExecutor(readers + 1) as threads:
        small = threads.submit(repeat, port, SMALL, 0.02, begun + SECONDS)
        reading = [threads.submit(repeat, port, [("GET", "large")], 0, begun + SECONDS) for _ in range(readers)]
    large = sum((reader.result() for reader in reading), collections.Counter[str]())
    served, seconds = large.pop("", 0), time.monotonic() - begun
    useful = served * VALUE_BYTES / (link.passed_bytes - bytes_before)
    print(f"{readers} readers: {served / seconds:.0f} MB/s, {useful:.0%} in time, {large.total()} errors", flush=True)
    check(f"the errors of small commands beside {readers} readers", [*filter(None, small.result())], [])
    ensure(0.7 < useful < 1.01, f"{useful:.0%} of what the link has carried came in time")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, LinkedCluster(sys.argv[1], work, has_faults=False) as nodes:
        primary, backup = (int(name[1:]) for name in nodes.locate()["owners"])
        # A backup may answer from its own copy.
        (other,) = nodes.nodes.keys() - {primary, backup}
        until("the primary to take its place", lambda: nodes.primary() == primary)
        ask(nodes.standalone_port(primary), "MSET", "small", "value", "large", bytes(VALUE_BYTES))
        nodes.links[other].bytes_per_second = BYTES_PER_SECOND
        for count in (4, 40, 200):
            read_through(nodes, other, count)
