"""What the applications' workers and producers share. programs.py starts them, and sets their variables.

STORE is a redis:// address, or the host:port of Sentinels with commas between them. LEDGER is a folder, outside of any
store. PASSWORD is for the server that the Sentinels name. VISIBILITY_TIMEOUT shortens the hour after which Celery takes
back the jobs of a worker that has exited.
With LAG, a worker finishes a numbered job no sooner than so many seconds after it was sent, so the later ones wait in
the queue.
"""

import os
import pathlib
import socket
import sys
import time
from collections.abc import Callable

from tests.harness.ledgers.jobs import note_job

STORE = os.environ["STORE"]
SENTINELS = [] if STORE.startswith("redis://") else [address.split(":") for address in STORE.split(",")]
LEDGER = pathlib.Path(os.environ["LEDGER"])
LOGIN = f":{os.environ['PASSWORD']}@" if "PASSWORD" in os.environ else ""
LAG = float(os.environ.get("LAG", "0"))
VISIBILITY_TIMEOUT = int(os.environ.get("VISIBILITY_TIMEOUT", "0"))
PATIENCE = 90.0
# The deadlines of docs/guides/client-recipes.md. TCP notices a silent server long before `socket_timeout`.
DEADLINES = {
    "socket_timeout": 35,
    "socket_connect_timeout": 1,
    "socket_keepalive": True,
    "socket_keepalive_options": {socket.TCP_KEEPIDLE: 1, socket.TCP_KEEPINTVL: 1, socket.TCP_USER_TIMEOUT: 3000},
}
SENTINEL_DEADLINES = {"socket_timeout": 0.5, "socket_connect_timeout": 0.5, "retry": None}


def enqueue(application: str, send: Callable[[str, int | None], object]) -> None:
    """Has COUNT jobs acknowledged within about SECONDS, and schedules one more for each hundred."""
    count, seconds = int(sys.argv[2]), float(sys.argv[3])
    begun, number, acknowledged = time.monotonic(), 0, 0
    while acknowledged < count:
        time.sleep(max(0.0, begun + seconds * acknowledged / count - time.monotonic()))
        number += 1
        job, delay = (f"later-{number}", 2) if number % 101 == 0 else (f"job-{number}", None)
        try:
            send(job, delay)
        except Exception as error:  # noqa: BLE001 - Each library has errors of its own.
            # It may be done or not, so its number isn't used again.
            print(f"{job}: {error}", file=sys.stderr)
            time.sleep(0.1)
            continue
        note_job(LEDGER, application, "acknowledged", job)
        acknowledged += delay is None
