"""The cluster that the page shows, and its traffic."""

import contextlib
import http.client
import json
import os
import random
import socket
import tempfile
import threading
from collections.abc import Callable, Sequence
from typing import Any

from tests.harness import http_client
from tests.harness.checks import ensure
from tests.harness.cluster import Cluster
from tests.harness.resp import Connection, Reply, encode
from tests.harness.waiting import until
from tests.http.dashboard.chromium import PATIENCE_S

NODES = 5
# The number of each node, by the name that the page shows.
NUMBERS = {f"n{nth}": nth for nth in range(1, NODES + 1)}
REDIS_HTTP = "JUMPGATE_REDIS_HTTP"
DATABASE = '[database.1]\nname = "sessions"\nmemory = "64MiB"\n'


def plain(reply: Reply) -> Any:
    """A reply as bytes, a list of those, or None."""
    ensure(not reply.error, f"a command was refused: {reply.error}")
    return [plain(element) for element in reply.value] if isinstance(reply.value, list) else reply.value


class NamedNodes(Cluster):
    """The methods of this class take a node's name, and the inherited ones its number."""

    def __init__(self, program: str) -> None:
        work = tempfile.mkdtemp(prefix="jumpgate-dashboard-")
        super().__init__(program, work, variables={REDIS_HTTP: "on"}, size=NODES)
        # The node whose page is open.
        self.home = next(node["name"] for node in self.status("n1")["nodes"] if node["role"] == "follower")

    def settings(self, *options: str) -> str:
        # Long timeouts, so that other work on the machine causes no failover.
        return (
            super().settings(*options)
            + '\n[timing]\nheartbeat = "50ms"\nelection = "800ms"\nlease = "600ms"\ndown = "700ms"\n'
            + DATABASE
        )

    def ask(
        self, name: str, method: str, path: str, body: bytes | str | None = None, headers: dict[str, str] | None = None
    ) -> tuple[int, bytes]:
        """The status and the body. The status is 0 if the node can't be reached."""
        try:
            response = http_client.request(self.http_port(NUMBERS[name]), method, path, body, headers, timeout=15)
        except OSError:
            return 0, b""
        return response.status, response.body

    def redis(self, name: str, db: int, *commands: Sequence[object]) -> socket.socket:
        """A connection to a node's standalone port that has sent these commands. It doesn't read their answers."""
        connection = socket.create_connection(("127.0.0.1", self.standalone_port(NUMBERS[name])))
        connection.sendall(encode([("SELECT", db), *commands]))
        return connection

    def run(self, db: int, *commands: Sequence[object]) -> Any:
        """Runs commands in a database, and returns the last reply."""
        with contextlib.closing(Connection(self.standalone_port(NUMBERS[self.home]))) as connection:
            return [plain(reply) for reply in connection.pipeline([("SELECT", db), *commands])][-1]

    def put(self, path: str, body: bytes, headers: dict[str, str] | None = None) -> None:
        status, answer = self.ask(self.home, "PUT", path, body, headers)
        ensure(status in (201, 204), f"PUT {path} is answered with {status}: {answer!r}")

    def get(self, path: str) -> bytes | None:
        """A value or a file, or None if there is none."""
        status, body = self.ask(self.home, "GET", path)
        ensure(status in (200, 404), f"GET {path} is answered with {status}: {body!r}")
        return body if status == 200 else None

    def until(self, what: str, find: Callable[[], Any]) -> Any:
        return until(what, find, pause=0.05, patience=PATIENCE_S)

    def status(self, name: str) -> Any:
        status, body = self.ask(name, "GET", "/v1/cluster")
        return json.loads(body) if status == 200 else {}

    def alive(self) -> list[str]:
        return [name for name, nth in NUMBERS.items() if self.nodes[nth].poll() is None]


class Load:
    """Light traffic through every node, for the charts and the feed."""

    def __init__(self, cluster: NamedNodes, pause_s: float) -> None:
        self.cluster, self.pause_s, self.ended = cluster, pause_s, threading.Event()
        self.threads = [threading.Thread(target=self.run, args=(nth,), daemon=True) for nth in range(1, NODES + 1)]
        for thread in self.threads:
            thread.start()

    def run(self, nth: int) -> None:
        chance, connection = random.Random(nth), None
        kinds = [
            ("users", "application/json"),
            ("sessions", "application/json"),
            ("carts", "text/plain"),
            ("pages", "text/html"),
        ]
        while not self.ended.wait(self.pause_s * chance.uniform(0.3, 1.7)):
            area, content_type = chance.choice(kinds)
            path = f"/v1/kv/{area}%2F{chance.randrange(4000):04}"
            try:
                connection = connection or http.client.HTTPConnection(
                    "127.0.0.1", self.cluster.http_port(nth), timeout=10
                )
                if chance.random() < 0.35:
                    if area == "sessions":
                        path += "?ttl=30m"
                    body = os.urandom(chance.choice([60, 200, 900, 6000])).hex()
                    connection.request("PUT", path, body, {"content-type": content_type})
                elif chance.random() < 0.04:
                    connection.request("DELETE", path)
                else:
                    connection.request("GET", path)
                connection.getresponse().read()
            except (OSError, http.client.HTTPException):
                connection = None
                self.ended.wait(0.5)

    def stop(self) -> None:
        self.ended.set()
        for thread in self.threads:
            thread.join(timeout=20)
