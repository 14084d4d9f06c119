"""A cluster with tokens whose file an operator edits, for the tests of steering."""

import contextlib
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator

from tests.harness.cluster import Cluster, with_memory
from tests.harness.credentials import make_token
from tests.harness.resp import Connection

NODES = (1, 2, 3)
# The options of each token, by its name.
TOKENS = {"admin": ["--role", "admin"], "writer": ["--role", "write"], "one": ["--role", "write", "--db", "1"]}


class Steered(Cluster):
    """Three nodes of 100 MiB with a limit of 2 MiB for database 0, and of 4 MiB for the cache in database 2."""

    def __init__(self, work: str, variables: dict[str, str], has_faults: bool) -> None:
        self.tokens = {name: make_token(sys.argv[1], f"{work}/tokens", name, *TOKENS[name]) for name in TOKENS}
        variables = {"JUMPGATE_SECURITY_TOKENS_FILE": f"{work}/tokens", **variables}
        super().__init__(sys.argv[1], work, has_faults, variables)

    def settings(self, *options: str) -> str:
        settings = with_memory(super().settings(*options), "100MiB")
        return settings + '\n[database.0]\nmemory = "2MiB"\n[database.2]\nmemory = "4MiB"\nwhen_full = "evict"\n'

    def edit(self, old: str, new: str) -> None:
        file = self.work / "cluster.toml"
        if old not in file.read_text():
            raise SystemExit(f"cluster.toml lacks {old!r}")
        file.write_text(file.read_text().replace(old, new))

    def connect(self, node: int, database: int | None, token: str = "admin") -> Connection:
        connection = Connection(self.standalone_port(node))
        connection.ask("AUTH", self.tokens[token])
        if database is not None:
            connection.ask("SELECT", database)
        return connection

    def command_line(self, *arguments: object, nodes: Iterable[int] = NODES) -> list[str]:
        return [self.program, *map(str, arguments), "--url", ",".join(map(self.url, nodes))]

    def run(
        self, *arguments: object, token: str = "admin", nodes: Iterable[int] = NODES
    ) -> subprocess.CompletedProcess[str]:
        environment = {**os.environ, "JUMPGATE_TOKEN": self.tokens[token]}
        return subprocess.run(
            self.command_line(*arguments, nodes=nodes), env=environment, check=False, capture_output=True, text=True
        )

    def setting(self, name: str, database: int) -> list[str]:
        """What `CONFIG GET` answers at each node."""
        return [self.connect(node, database).ask("CONFIG", "GET", name).value[1].value.decode() for node in NODES]


@contextlib.contextmanager
def steered(has_faults: bool = False, **variables: str) -> Iterator[Steered]:
    with tempfile.TemporaryDirectory() as work, Steered(work, variables, has_faults) as cluster:
        yield cluster


def has(what: str, text: str, *parts: str) -> None:
    """Ends the script unless `text` has all `parts`."""
    for part in parts:
        if part not in text:
            raise SystemExit(f"{what} lacks {part!r}:\n{text}")


def info(connection: Connection) -> dict[str, str]:
    return dict(re.findall(r"(?m)^(\w+):(.*)\r$", connection.ask("INFO").value.decode()))


def fill(connection: Connection, numbers: range) -> int:
    """Stores a value of 1 KB for each number. Returns how many were refused."""
    replies = []
    for first in range(0, len(numbers), 100):
        commands = [("SET", f"key:{number}", "v" * 1000) for number in numbers[first : first + 100]]
        replies += connection.pipeline(commands)
    return sum(bool(reply.error) for reply in replies)
