"""What the programs of this folder share: where their store is, and the files in which they note jobs.

STORE is a redis:// address, or the host:port of Sentinels with commas between them. LEDGER is a folder, outside of any store.
PASSWORD is for the server that the Sentinels name. VISIBILITY_TIMEOUT shortens the hour after which Celery takes back the jobs of a
worker that has exited.
With LAG, a worker finishes a numbered job no sooner than so many seconds after it was sent, so the later ones wait in the queue.
"""

import os
import socket
import sys
import time

STORE = os.environ["STORE"]
SENTINELS = [] if STORE.startswith("redis://") else [address.split(":") for address in STORE.split(",")]
LOGIN = f":{os.environ['PASSWORD']}@" if "PASSWORD" in os.environ else ""
LAG = float(os.environ.get("LAG", 0))
VISIBILITY_TIMEOUT = int(os.environ.get("VISIBILITY_TIMEOUT", 0))
PATIENCE = 90.0
# The deadlines of docs/guides/client-recipes.md. TCP notices a silent server long before `socket_timeout`.
DEADLINES = {
    "socket_timeout": 35,
    "socket_connect_timeout": 1,
    "socket_keepalive": True,
    "socket_keepalive_options": {socket.TCP_KEEPIDLE: 1, socket.TCP_KEEPINTVL: 1, socket.TCP_USER_TIMEOUT: 3000},
}
SENTINEL_DEADLINES = {"socket_timeout": 0.5, "socket_connect_timeout": 0.5, "retry": None}


def note(file, job):
    with open(os.path.join(os.environ["LEDGER"], file), "a") as ledger:
        ledger.write(f"{job} {time.time()}\n")


def enqueue(application, send):
    """Has COUNT jobs acknowledged within about SECONDS, and schedules one more for each hundred."""
    count, seconds = int(sys.argv[2]), float(sys.argv[3])
    begun, number, acknowledged = time.monotonic(), 0, 0
    while acknowledged < count:
        time.sleep(max(0.0, begun + seconds * acknowledged / count - time.monotonic()))
        number += 1
        job, delay = (f"later-{number}", 2) if number % 101 == 0 else (f"job-{number}", None)
        try:
            send(job, delay)
        except Exception as error:  # It may be done or not, so its number isn't used again.
            print(f"{job}: {error}", file=sys.stderr)
            time.sleep(0.1)
            continue
        note(f"{application}.acknowledged", job)
        acknowledged += delay is None


def check(what, found, expected):
    if found != expected:
        sys.exit(f"{what} is {found!r}, not {expected!r}")


def until(what, has_happened):
    end = time.monotonic() + PATIENCE
    while not has_happened():
        if time.monotonic() > end:
            sys.exit(f"{what} hasn't happened")
        time.sleep(0.05)
