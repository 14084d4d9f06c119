"""Runs each application against a real redis-server, and at a cluster's standalone port.

python3 -m tests.redis.applications.scenarios JUMPGATE [NAME...]
"""

import contextlib
import pathlib
import sys
import tempfile

from tests.harness.processes import kill_group
from tests.harness.real_redis import side_by_side
from tests.redis.applications import programs

applications = sys.argv[2:] or programs.FILES
failures = []
with (
    side_by_side(sys.argv[1]) as (real, cluster),
    tempfile.TemporaryDirectory() as work,
    contextlib.ExitStack() as stack,
):
    running = []
    # They mostly wait, so all run at once.
    for server, port in (("redis-server", real.port), ("jumpgate", cluster.standalone_port(1))):
        store, ledger = f"redis://127.0.0.1:{port}", pathlib.Path(work) / server
        ledger.mkdir()
        for application in applications:
            for task in ["scenario"] if application == "Django Channels" else ["work", "scenario"]:
                process = programs.start(application, store, ledger, task)
                stack.callback(kill_group, process)
            running.append((application, server, ledger, process))
    for application, server, ledger, scenario in running:
        if scenario.wait() == 0:
            print(f"{application} works with {server}")
            continue
        failures.append(f"{application} with {server}")
        for log in sorted(ledger.glob(f"{application.lower()}.*.log")):
            print(f"---- {log.name}, with {server}\n{log.read_text()[-4000:]}", file=sys.stderr)
if failures:
    sys.exit(f"failed: {', '.join(failures)}")
