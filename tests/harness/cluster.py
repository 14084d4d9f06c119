"""Starts jumpgate nodes as processes, asks them, and lets them fail."""

import contextlib
import json
import os
import pathlib
import random
import re
import signal
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Self

from tests.harness import http_client
from tests.harness.checks import ensure
from tests.harness.processes import kill
from tests.harness.waiting import PATIENCE, stretched

# However busy the machine is, no node is declared down.
NO_FAILOVER = '[timing]\nheartbeat = "100ms"\nelection = "2s"\nlease = "1800ms"\ndown = "30s"\n'
# Most tests ask any node's cluster port for any key, as plain clients do. An empty variable counts as not set.
PROXY = {"JUMPGATE_REDIS_OWN_SLOTS_ONLY": "off"}
REDIS_CLUSTER = dict.fromkeys(PROXY, "")


class Cluster:
    """Nodes of one process each, numbered from 1. The constructor returns when all have their copies.

    The folder `work` gets the configuration and the logs. A cluster without `has_faults` has few partitions and long
    time limits. `variables` are added to the nodes' environment; with `REDIS_CLUSTER` the cluster ports are no proxies.
    `wrapper` has the words before each node's command, such as valgrind's. A `with` block stops the nodes at its end.

    A subclass changes the configuration by overriding `settings`, and how a node is started by overriding `command`.
    """

    def __init__(
        self,
        program: str,
        work: str | pathlib.Path,
        has_faults: bool = True,
        variables: Mapping[str, str] | None = None,
        size: int = 3,
        wrapper: Sequence[str] = (),
    ) -> None:
        self.program = program
        self.work = pathlib.Path(work)
        self.size = size
        self.wrapper = wrapper
        self.base_port = free_port(size)
        self.environment = {**os.environ, **PROXY, **(variables or {})}
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        settings = self.settings()
        if not has_faults:
            settings = settings.replace("partitions = 256", "partitions = 64") + NO_FAILOVER
        (self.work / "cluster.toml").write_text(settings)
        try:
            self.start_all()
            self.wait_for_copies()
        except BaseException:
            self.stop()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.stop()

    # Starting and stopping

    def settings(self, *options: str) -> str:
        """The text of cluster.toml. `options` are those of `jumpgate dev`."""
        command = [self.program, "dev", "--print-config", "--port", str(self.base_port), "--nodes", str(self.size)]
        return subprocess.run([*command, *options], check=True, capture_output=True).stdout.decode()

    def command(self, node: int) -> list[str]:
        """The command that runs a node."""
        return [*self.wrapper, self.program, "serve", "--config", str(self.settings_file(node)), "--node", f"n{node}"]

    def settings_file(self, node: int) -> pathlib.Path:
        """The file that a node reads. All nodes share one, unless a subclass gives each its own."""
        return self.work / "cluster.toml"

    def start(self, node: int) -> None:
        """Starts a node, and doesn't wait for it."""
        with open(self.log_file(node), "ab") as log:
            self.nodes[node] = subprocess.Popen(self.command(node), stdout=log, stderr=log, env=self.environment)

    def start_all(self) -> None:
        """Starts all nodes, and doesn't wait for them."""
        for node in range(1, self.size + 1):
            self.start(node)

    def stop(self) -> None:
        """Kills all nodes."""
        for process in self.nodes.values():
            kill(process)

    # Faults

    def kill(self, node: int) -> None:
        """Kills a node. Its process stays in `nodes`."""
        kill(self.nodes[node])

    @contextlib.contextmanager
    def paused(self, node: int) -> Iterator[None]:
        """The node stands still while the block runs."""
        self.nodes[node].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.nodes[node].send_signal(signal.SIGCONT)

    def pause(self, node: int, seconds: float) -> None:
        """Lets a node stand still, and returns when it runs again."""
        with self.paused(node):
            time.sleep(seconds)

    # Questions

    def any_node(self) -> int:
        """The node to ask if it doesn't matter which."""
        return min(self.nodes)

    def wait(self, node: int, path: str) -> bytes:
        """Asks for `path` until the node serves it, and returns the body.

        It raises the last `OSError` if the node has ended, or after `PATIENCE`, `stretched`.
        """
        began = time.monotonic()
        while True:
            try:
                return http_client.fetch(self.url(node) + path, timeout=stretched(2))
            except OSError:
                if time.monotonic() - began > stretched(PATIENCE) or self.nodes[node].poll() is not None:
                    raise
                time.sleep(0.05)

    def wait_for_json(self, path: str, node: int | None = None) -> Any:
        """Like `wait`, for a body in JSON. It asks any node by default."""
        return json.loads(self.wait(node or self.any_node(), path))

    def wait_for_copies(self) -> None:
        """Waits until each node has all its copies."""
        for node in self.nodes:
            self.wait(node, "/readyz/copies")

    def request(self, node: int, method: str, path: str, body: bytes | None = None) -> http_client.Response:
        """Sends one request, and returns the response whatever its status."""
        return http_client.request(self.http_port(node), method, path, body)

    def get_json(self, node: int, path: str) -> Any:
        """Asks once. Any status but 200 is a `Failure`."""
        response = self.request(node, "GET", path)
        ensure(response.status == 200, f"n{node} answers {path} with {response.status}: {response.body!r}")
        return json.loads(response.body)

    def locate(self, db: int = 0, node: int | None = None) -> Any:
        """Where the copies of a database are, as far as `node` knows."""
        return self.wait_for_json(f"/v1/db/{db}/locate/any", node)

    def primary(self, db: int = 0) -> int:
        """The node that leads a database. It is a `Failure` if none does."""
        name = self.locate(db)["primary"]
        ensure(name, f"database {db} has no primary")
        return int(name[1:])

    # Logs

    def log_file(self, node: int) -> pathlib.Path:
        """The file that gets a node's output, through all its starts."""
        return self.work / f"n{node}.log"

    def log(self, node: int) -> str:
        """All that a node has printed."""
        return self.log_file(node).read_text(errors="replace")

    def add_to_log(self, node: int, text: str) -> None:
        """Puts what the test does between the lines of a node's log."""
        with open(self.log_file(node), "a") as log:
            print(f"== {time.time():.3f} the drill: {text}", file=log)

    # Addresses, as `jumpgate dev` assigns them

    def url(self, node: int) -> str:
        """The address of a node's HTTP port."""
        return f"http://127.0.0.1:{self.http_port(node)}"

    def http_port(self, node: int) -> int:
        """For HTTP."""
        return self.base_port + node

    def ftp_port(self, node: int) -> int:
        """For FTP, if `settings` has got the option `--ftp`."""
        return self.base_port + 20 + node

    def redis_port(self, node: int) -> int:
        """For clients of Redis Cluster. It serves the main key space."""
        return self.base_port + 40 + node

    def standalone_port(self, node: int) -> int:
        """For clients of a single Redis. It serves the numbered databases."""
        return self.base_port + 60 + node

    def sentinel_port(self, node: int) -> int:
        """For clients of Sentinel."""
        return self.base_port + 80 + node

    def peer_ports(self, node: int) -> list[int]:
        """For the other nodes: its `pulse` and its `stream`."""
        return [self.base_port + 1000 + node, self.base_port + 2000 + node]


def free_port(nodes: int = 3) -> int:
    """A base for `jumpgate dev --port`: the ports of so many nodes are free. So are the `nodes` ports after it."""
    while True:
        base = random.randrange(10_000, 28_000)
        with contextlib.suppress(OSError), contextlib.ExitStack() as sockets:
            for offset in (1, 21, 41, 61, 81, 1001, 2001):
                for port in range(base + offset, base + offset + nodes):
                    sockets.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return base


def with_memory(settings: str, memory: str | None) -> str:
    """The text of a cluster.toml with this `[limits] memory`, or without any."""
    settings = re.sub(r"(?m)^memory *=.*\n", "", settings)
    return settings.replace("[limits]\n", f'[limits]\nmemory = "{memory}"\n') if memory else settings
