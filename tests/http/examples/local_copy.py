"""Runs examples/local_copy.py."""

import json
import pathlib
import signal
import sys

from tests.harness.checks import check
from tests.harness.cluster import Cluster
from tests.harness.processes import ROOT, running
from tests.harness.waiting import eventually, until
from tests.http.examples.steps import leader_first, write

# More than one page of a snapshot.
KEYS = 1200


def local_copy(program: str, work: pathlib.Path) -> None:
    """the copy equals the keys: at first, after the leader's death, and after all data is lost"""
    printed = work / "copies"
    values = {f"config/{number}": "old" for number in range(KEYS)}

    def copies() -> list[dict[str, str]]:
        return [json.loads(line) for line in printed.read_text().split("\n")[:-1]]

    def change(node: int, key: str, value: str | None) -> None:
        write(cluster, node, key, value)
        if value is None:
            del values[key]
        else:
            values[key] = value

    def wait_for_copy(when: str) -> None:
        eventually(lambda: check(f"the copy {when}", copies()[-1:], [values]))

    with Cluster(program, work) as cluster, open(printed, "w") as output:
        for first in range(0, KEYS, 600):
            ops = [{"op": "put", "key": key, "value": "b2xk"} for key in list(values)[first : first + 600]]
            eventually(lambda ops=ops: store(cluster, ops))
        write(cluster, 1, "other", "unwatched")
        leader, *others = nodes = leader_first(cluster)
        command = [sys.executable, ROOT / "examples/local_copy.py", "config/", *map(cluster.url, nodes)]
        with running(*command, stdout=output) as watcher:
            check("the first copy", until("a copy", copies)[0], values)
            change(leader, "config/0", "grüße")
            change(leader, "config/1", None)
            wait_for_copy("after changes")

            # It stands still, so it certainly misses these changes.
            watcher.send_signal(signal.SIGSTOP)
            cluster.kill(leader)
            change(others[0], "config/2", None)
            change(others[1], "config/new", "")
            watcher.send_signal(signal.SIGCONT)
            wait_for_copy("after the leader's death")

            # A new cluster can't resume the feed, and sends a snapshot without the old keys.
            cluster.stop()
            cluster.start_all()
            values.clear()
            change(leader, "config/only", "new")
            wait_for_copy("of a new cluster")


def store(cluster: Cluster, ops: list[dict[str, str]]) -> None:
    results = json.loads(cluster.request(1, "POST", "/v1/batch", json.dumps({"ops": ops}).encode()).body)["results"]
    check("the failed puts", [result for result in results if result["status"] >= 300], [])
