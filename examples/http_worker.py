"""A job queue and a rate limiter over plain HTTP. Both go on when a node dies.

    jumpgate dev                                # in another terminal
    python3 examples/http_worker.py push ada bob eve
    python3 examples/http_worker.py work

JUMPGATE_URL names the nodes, with commas between them, and JUMPGATE_TOKEN is the token if they need one.
"""

import itertools
import json
import os
import sys
import time
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

NODES = os.environ.get("JUMPGATE_URL", "http://127.0.0.1:7401,http://127.0.0.1:7402,http://127.0.0.1:7403").split(",")
HEADERS = {"Content-Type": "application/json", "Authorization": f"Bearer {os.environ.get('JUMPGATE_TOKEN', 'none')}"}
JOBS_PER_SECOND = 10


def post(path: str, body: list[Any]) -> Any:
    """Tries the nodes in turn until one answers. So the commands may be executed twice."""
    for attempt in itertools.count(1):
        url = f"{NODES[0].rstrip('/')}/v1/db/0/redis{path}?timeout=10s"
        try:
            with urlopen(Request(url, json.dumps(body).encode(), HEADERS), timeout=15) as answer:
                return json.load(answer)
        except (OSError, HTTPException) as error:
            if isinstance(error, HTTPError) and error.code not in (429, 502, 503, 504):
                raise RuntimeError(error.read().decode()) from None
            if attempt == 100:
                raise
        NODES.append(NODES.pop(0))
        time.sleep(0.2)


def redis(*command: str | int) -> Any:
    """The result of one command."""
    return post("", list(command))["result"]


def is_allowed(name: str, per_second: int) -> bool:
    """Counts a call. The first one begins a second, in which all clients together may make so many calls."""
    count, _ = post("/multi-exec", [["INCR", f"rate:{name}"], ["EXPIRE", f"rate:{name}", 1, "NX"]])
    if "error" in count:
        raise RuntimeError(count["error"])
    return bool(count["result"] <= per_second)


def work(name: str) -> None:
    """Does each job at least once. Jobs must differ. A worker needs its own name, and keeps it when it restarts."""
    taken = f"jobs:taken:{name}"
    while True:
        # A job stays in this worker's list until it is done. So neither a crash nor a lost answer loses it.
        job = redis("LINDEX", taken, -1)
        if job is None:
            redis("BLMOVE", "jobs", taken, "RIGHT", "LEFT", 10)
        elif is_allowed("mail", JOBS_PER_SECOND):
            print(f"mail to {job}", flush=True)
            redis("LREM", taken, -1, job)
        else:
            time.sleep(0.1)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["push", *jobs] if jobs:
            redis("LPUSH", "jobs", *jobs)
        case ["work", *names] if len(names) <= 1:
            work(names[0] if names else "first")
        case _:
            sys.exit("usage: http_worker.py push JOB... | work [NAME]")
