"""Keeps a local copy of the keys with a prefix, also while nodes fail, and prints it after each change.

    python3 examples/local_copy.py config/ http://127.0.0.1:7401 http://127.0.0.1:7402 http://127.0.0.1:7403

If the cluster has tokens, put one into JUMPGATE_TOKEN.
"""

import base64
import http.client
import itertools
import json
import os
import sys
import time
from collections.abc import Iterator
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

FROM_SNAPSHOT = "0"


def events(node: str, prefix: str, cursor: str) -> Iterator[dict[str, Any]]:
    """The events of one node's feed, until that ends."""
    url = node.rstrip("/") + "/v1/feed/sse?" + urlencode({"prefix": prefix, "since": cursor, "values": "true"})
    headers = {"Authorization": "Bearer " + os.environ.get("JUMPGATE_TOKEN", "")}
    try:
        # An idle feed has a comment every 15 seconds.
        with urlopen(Request(url, headers=headers), timeout=20) as feed:
            for number, line in enumerate(feed):
                if line.startswith(b"data:"):
                    yield json.loads(line.removeprefix(b"data:"))
                elif number == 0:
                    return  # The feed hasn't begun: this node has no quorum.
    except HTTPError as error:
        if error.code in (401, 403, 404):  # Another attempt would get the same.
            raise RuntimeError(f"{node}: {error.read().decode()}") from None
        print(f"{node}: {error}", file=sys.stderr)
    except (OSError, http.client.HTTPException, json.JSONDecodeError) as error:
        print(f"{node}: {error}", file=sys.stderr)


def copies(nodes: list[str], prefix: str) -> Iterator[dict[str, bytes]]:
    """Yields all keys with their values: at first, and after each change."""
    values: dict[str, bytes] = {}
    versions: dict[str, int] = {}
    cursor = FROM_SNAPSHOT
    for node in itertools.cycle(nodes):
        is_live = False
        for event in events(node, prefix, cursor):
            kind, key = event["type"], event.get("key", "")
            if kind == "gap":  # A snapshot of all keys follows.
                values, versions, cursor = {}, {}, FROM_SNAPSHOT
            elif kind == "live":
                is_live = True
            elif not key or event["version"] < versions.get(key, 0):
                continue  # A change may be older than the snapshot.
            elif "value" in event:
                values[key], versions[key] = base64.b64decode(event["value"]), event["version"]
            elif key in values:  # It was deleted, has expired, or is a Redis string that is too long for the feed.
                del values[key], versions[key]
            if is_live:
                cursor = event["cursor"]
                yield dict(values)
        time.sleep(0.2)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    for copy in copies(sys.argv[2:], sys.argv[1]):
        print(json.dumps({key: value.decode(errors="replace") for key, value in copy.items()}), flush=True)
