"""Runs examples/http_worker.py."""

import contextlib
import json
import os
import pathlib
import sys
import time

from tests.harness.checks import check, ensure
from tests.harness.cluster import Cluster
from tests.harness.processes import ROOT, execute, running
from tests.harness.waiting import eventually, until
from tests.http.examples.steps import leader_first

# The example does 10 a second.
JOBS = [f"user{number}" for number in range(40)]


def http_worker(program: str, work: pathlib.Path) -> None:
    """two workers do every job, no faster than their limit, although the leader dies"""
    # In one file, the workers' lines could run into each other.
    printed = {name: work / f"mails-{name}" for name in ("first", "second")}

    def done() -> set[str]:
        lines = (line for file in printed.values() for line in file.read_text().split("\n")[:-1])
        return {line.removeprefix("mail to ") for line in lines}

    with Cluster(program, work, variables={"JUMPGATE_REDIS_HTTP": "on"}) as cluster, contextlib.ExitStack() as stack:
        leader, other, _ = nodes = leader_first(cluster)
        example = [sys.executable, ROOT / "examples/http_worker.py"]
        environment = {**os.environ, "JUMPGATE_URL": ",".join(map(cluster.url, nodes))}
        for name, file in printed.items():
            output = stack.enter_context(open(file, "w"))
            stack.enter_context(running(*example, "work", name, stdout=output, env=environment))
        began = time.monotonic()
        execute(*example, "push", *JOBS[:30], env=environment)
        until("a job", done)
        cluster.kill(leader)
        execute(*example, "push", *JOBS[30:], env=environment)
        eventually(lambda: check("the jobs that are done", done(), set(JOBS)))
        ensure(time.monotonic() - began >= 3, "the limiter has let more than 10 jobs a second pass")

        keys = json.dumps(["KEYS", "jobs*"]).encode()
        eventually(
            lambda: check("the lists", cluster.request(other, "POST", "/v1/db/0/redis", keys).body, b'{"result":[]}')
        )
