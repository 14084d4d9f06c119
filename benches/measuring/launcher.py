"""Starts the servers of all suites, and stops them."""

import contextlib
import functools
import pathlib
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from typing import NamedTuple, Self

from benches.measuring.jumpgate import Jumpgate
from benches.measuring.polling import wait_for
from benches.measuring.usage import Processes
from tests.harness.checks import Failure
from tests.harness.cluster import Cluster, free_port
from tests.harness.links import Link
from tests.harness.processes import execute, require, running
from tests.harness.real_redis import RealServer, find_redis
from tests.harness.resp import ask

REPLICATED = ("--repl-diskless-sync-delay", 0, "--maxclients", 15_000)


class Redis(NamedTuple):
    servers: Processes
    port: int  # of the first master


class Launcher(contextlib.ExitStack):
    """Its servers and files last until the end of its `with` block. After a failure it shows the ends of their logs."""

    def __enter__(self) -> Self:
        self.root = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(prefix="jumpgate-bench-")))
        self.push(self.show_logs)
        return self

    def show_logs(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        # Not after a signal, a closed output, or for a missing tool.
        if (
            isinstance(error, Exception)
            and not isinstance(error, BrokenPipeError)
            and getattr(error, "exit_code", 1) == 1
        ):
            for log in sorted(self.root.glob("*/*.log")):
                for line in log.read_text(errors="replace").splitlines()[-3:]:
                    print(f"{log.stem}: {line}", file=sys.stderr)

    def folder(self) -> pathlib.Path:
        return pathlib.Path(tempfile.mkdtemp(dir=self.root))

    def server(self, program: str, *words: object) -> subprocess.Popen[bytes]:
        """A server of one process."""
        with open(self.folder() / f"{pathlib.Path(program).name}.log", "wb") as log:
            return self.enter_context(running(program, *words, stdout=log, stderr=log))

    def jumpgate(
        self, program: str, wrapper: Sequence[str] = (), kind: type[Cluster] = Cluster, **settings: object
    ) -> Jumpgate:
        """Three nodes with all their copies. A setting is named like its variable: `limits_memory`.

        A `wrapper` such as valgrind slows nodes down, so they then get long time limits.
        """
        require(program, "build it with `cargo build --release`, or name another with --jumpgate")
        variables = {f"JUMPGATE_{name.upper()}": str(value) for name, value in settings.items()}
        try:
            cluster = kind(program, self.folder(), has_faults=not wrapper, variables=variables, wrapper=wrapper)
        except (OSError, subprocess.CalledProcessError) as error:
            reason = getattr(error, "stderr", b"").decode().strip() or error
            raise Failure(f"the nodes of {program} didn't start: {reason}") from error
        self.callback(cluster.stop)
        return Jumpgate(cluster)

    def single(self, program: str) -> Redis:
        """The node of `jumpgate single`."""
        port = free_port() + 1
        node = self.server(program, "single", "--redis-port", port, "--http-port", port + 1)
        wait_for("the single node", lambda: int(ask(port, "DBSIZE")) == 0)
        return Redis([node], port)

    def redis(self, *options: object, program: str = "redis-server", wrapper: Sequence[str] = ()) -> Redis:
        """One server of Redis or Valkey."""
        path = find_redis() if program == "redis-server" else require(program)
        try:
            words = ["--logfile", f"{program}.log", "--loglevel", "warning", *map(str, options)]
            server = RealServer(self.folder(), *words, program=path, wrapper=wrapper)
        except OSError as error:
            raise Failure(f"{program} didn't start: {error}") from error
        self.callback(server.stop)
        return Redis([server.process], server.port)

    def redis_with_replica(self, program: str = "redis-server", *options: object, wrapper: Sequence[str] = ()) -> Redis:
        master = self.redis(*REPLICATED, *options, program=program, wrapper=wrapper)
        replica = self.redis(
            *REPLICATED, *options, "--replicaof", "127.0.0.1", master.port, program=program, wrapper=wrapper
        )
        wait_for(f"the replica of {program}", lambda: has_replica(master.port))
        return Redis([*master.servers, *replica.servers], master.port)

    def redis_with_linked_replica(self) -> tuple[Redis, Link]:
        master = self.redis(*REPLICATED)
        link = self.enter_context(contextlib.closing(Link(master.port)))
        replica = self.redis(*REPLICATED, "--replicaof", "127.0.0.1", link.port)
        wait_for("the replica of redis-server", lambda: has_replica(master.port))
        return Redis([*master.servers, *replica.servers], master.port), link

    def redis_cluster(self, program: str) -> Redis:
        """Three masters with a replica each."""
        options = (*REPLICATED, "--cluster-enabled", "yes")
        nodes = [self.redis(*options, "--cluster-port", free_port() + 2, program=program) for _ in range(6)]
        addresses = [f"127.0.0.1:{it.port}" for it in nodes]
        execute("redis-cli", "--cluster", "create", *addresses, "--cluster-replicas", 1, "--cluster-yes")
        for port in (it.port for it in nodes[:3]):
            wait_for("a replica", functools.partial(is_whole_master, port))
        return Redis([it.servers[0] for it in nodes], nodes[0].port)


def has_replica(port: int) -> bool:
    return b"state=online" in ask(port, "INFO", "replication")


def is_whole_master(port: int) -> bool:
    """Whether a master of Redis Cluster serves, and has its replica."""
    return b"cluster_state:ok" in ask(port, "CLUSTER", "INFO") and has_replica(port)
