"""A client for drills with failovers. It tells a refusal that is worth another attempt from an error."""

import contextlib
import http.client
import random
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from tests.harness.checks import Failure
from tests.harness.cluster import Cluster
from tests.harness.resp import Connection, Reply
from tests.harness.waiting import PATIENCE, Errors, eventually

Result = TypeVar("Result")
# `MAIN`, or the number of a database at the standalone port.
Space = str | int

# The key space at the cluster port.
MAIN = "main"
REFUSALS = ("UNAVAILABLE", "UNKNOWN", "LOADING", "CLUSTERDOWN", "ERR Error running script: it took longer")


class Refused(Exception):
    """An error of a failover. The write may have happened or not."""


class Client:
    """Connects to `node` at its first request. That is a random one, unless the caller sets it.

    An error of a failover raises `Refused`, and any other error `Failure`.
    """

    def __init__(self, cluster: Cluster, space: Space) -> None:
        self.cluster = cluster
        self.space = space
        self.node = random.choice(list(cluster.nodes))
        self.resp: Connection | None = None
        self.http: http.client.HTTPConnection | None = None

    def close(self) -> None:
        """The next request connects again."""
        for connection in (self.resp, self.http):
            if connection:
                connection.close()
        self.resp = self.http = None

    def pipeline(self, commands: Sequence[Sequence[object]]) -> list[Any]:
        """The replies as texts, numbers and lists."""
        if not self.resp:
            if self.space == MAIN:
                self.resp = Connection(self.cluster.redis_port(self.node))
            else:
                self.resp = Connection(self.cluster.standalone_port(self.node))
                self.ask("SELECT", self.space)
        return [plain(reply) for reply in self.resp.pipeline(commands)]

    def ask(self, *words: object) -> Any:
        """The reply to one command."""
        return self.pipeline([words])[0]

    def transaction(self, *commands: Sequence[object]) -> Any:
        """The replies to commands between `MULTI` and `EXEC`."""
        return self.pipeline([["MULTI"], *commands, ["EXEC"]])[-1]

    def request(self, method: str, key: str, body: str | None = None) -> tuple[int | None, str | None]:
        """Asks over HTTP, in the main key space. Returns the version and the body, or neither if the key is missing."""
        if not self.http:
            self.http = http.client.HTTPConnection("127.0.0.1", self.cluster.http_port(self.node), timeout=PATIENCE)
        self.http.request(method, f"/v1/kv/{key}", body)
        response = self.http.getresponse()
        text = response.read().decode()
        if response.status in (429, 503, 504):
            raise Refused(text)
        if response.status == 404:
            return None, None
        if response.status >= 300:
            raise Failure(f"{method} {key} has got {response.status}: {text}")
        return int(response.headers["ETag"].strip('"')), text


def insist(
    cluster: Cluster, space: Space, act: Callable[..., Result], *arguments: object, despite: Errors = (Refused,)
) -> Result:
    """Calls `act` with a client and `arguments`. After one of the errors `despite`, it does so with a new client."""

    def attempt() -> Result:
        with contextlib.closing(Client(cluster, space)) as client:
            return act(client, *arguments)

    return eventually(attempt, pause=0.05, despite=despite)


def plain(reply: Reply) -> Any:
    """A reply without its types. An error is raised, also from inside a list."""
    if reply.error.startswith(REFUSALS):
        raise Refused(reply.error)
    if reply.error:
        raise Failure(f"a client has got the error {reply.error}")
    if isinstance(reply.value, list):
        return [plain(element) for element in reply.value]
    if reply.kind == ":":
        return int(reply.value)
    return None if reply.value is None else reply.value.decode("latin-1")
