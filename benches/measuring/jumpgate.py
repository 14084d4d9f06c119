"""Asks a running cluster, and loads it with the program's own clients."""

import base64
import contextlib
import http.client
import json
import pathlib
from collections.abc import Iterable
from typing import Any

from benches.measuring.polling import wait_for
from tests.harness.checks import Failure
from tests.harness.cluster import Cluster
from tests.harness.processes import execute

NODES = (1, 2, 3)
DATABASE = "/v1/db/0"


class Jumpgate:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.program, self.servers = cluster, cluster.program, list(cluster.nodes.values())
        wait_for("a leader and all copies", self.is_ready)

    def url(self, node: int | None = None) -> str:
        """The leader's by default."""
        return self.cluster.url(node or self.leader)

    def get_all(self, paths: Iterable[str], node: int | None = None) -> list[str]:
        """Asks over one connection."""
        bodies = []
        with contextlib.closing(
            http.client.HTTPConnection(self.url(node).removeprefix("http://"), timeout=10)
        ) as connection:
            for path in paths:
                connection.request("GET", path)
                response = connection.getresponse()
                bodies.append(response.read().decode())
                if response.status != 200:
                    raise Failure(f"GET {path} has got {response.status}: {bodies[-1]}")
        return bodies

    def get_json(self, path: str, node: int | None = None) -> Any:
        return json.loads(self.get_all([path], node)[0])

    def is_ready(self) -> bool:
        """Also notes the leader. It isn't asked for again, because that would add to the costs."""
        status = self.get_json("/v1/cluster", node=1)
        if not status.get("leader"):
            return False
        self.leader = int(status["leader"][1:])
        return bool(status["partitions"]["full"] == status["partitions"]["total"] > 0)

    def primary(self, space: str = DATABASE, key: str = "any") -> int:
        """The node that is a key's primary, and will stay so."""
        path = f"{space}/locate/{key}"
        wait_for("the primary", lambda: (it := self.get_json(path))["primary"] == it["owners"][0])
        return int(self.get_json(path)["primary"][1:])

    def bystander(self) -> int:
        """A node that is neither the database's primary nor the leader, which would read its own backup."""
        return min(set(NODES) - {self.primary(), self.leader})

    def bench(self, *words: object, client: str | None = None) -> Any:
        """Runs `jumpgate bench` at the leader. Its report of all operations."""
        return json.loads(execute(client or self.program, "bench", "--url", self.url(), "--json", *words).stdout)["all"]

    def import_file(self, file: pathlib.Path) -> None:
        with file.open() as lines:
            execute(self.program, "import", "--url", self.url(), stdin=lines)

    def fill(self, keys: int) -> None:
        """Stores 128 bytes under each key that wrk asks for."""
        record = {"value": base64.b64encode(b"v" * 128).decode(), "content_type": "application/octet-stream"}
        file = self.cluster.work / "keys.jsonl"
        # Without spaces, these are the lines of an export, which every release imports without an option.
        lines = (json.dumps({"key": f"key-{nth:08}", **record}, separators=(",", ":")) for nth in range(keys))
        file.write_text("".join(line + "\n" for line in lines))
        self.import_file(file)
