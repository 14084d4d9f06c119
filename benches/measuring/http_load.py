"""Sends the same reads and writes as plain requests or as Redis commands, so that their costs can be compared."""

import contextlib
import http.client
import json
import random
from concurrent.futures import ThreadPoolExecutor

from tests.harness.checks import ensure

VALUE = "v" * 128


def send_requests(url: str, command: str, as_command: bool, keys: int, connections: int, count: int) -> int:
    """Reads or writes the keys of `jumpgate bench`, for the `command` GET or SET. Returns the number of requests."""

    def request(key: str) -> tuple[str, str, bytes | None]:
        if as_command:
            words = [command, key] if command == "GET" else [command, key, VALUE]
            return "POST", "/v1/redis", json.dumps(words).encode()
        return ("GET", f"/v1/kv/{key}", None) if command == "GET" else ("PUT", f"/v1/kv/{key}", VALUE.encode())

    def send(seed: int) -> None:
        numbers = random.Random(seed)
        with contextlib.closing(http.client.HTTPConnection(url.removeprefix("http://"), timeout=60)) as connection:
            for _ in range(count // connections):
                method, path, body = request(f"bench/{numbers.randrange(keys):08}")
                # One write, as from a client that is fast enough to matter.
                head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body or b'')}\r\n\r\n"
                connection.send(head.encode() + (body or b""))
                response = http.client.HTTPResponse(connection.sock)
                response.begin()
                answer = response.read()
                is_done = response.status < 300 and (command != "GET" or len(answer) >= len(VALUE))
                ensure(is_done, f"{method} {path} has got {response.status}: {answer!r}")

    with ThreadPoolExecutor(connections) as threads:
        list(threads.map(send, range(connections)))
    return count // connections * connections
