"""The stores of the drill, each on three hosts. A host is a network namespace that ends with the drill."""

import abc
import json
import pathlib
import secrets
import signal
import subprocess
from collections.abc import Callable, Sequence
from typing import Any

import redis

from tests.harness import waiting
from tests.harness.cluster import Cluster
from tests.harness.http_client import fetch
from tests.harness.network import HOSTS, Network, address

PATIENCE = 120.0


def until(what: str, has_happened: Callable[[], Any]) -> Any:
    """The first result of `has_happened` that is true. It may fail meanwhile."""
    return waiting.until(what, has_happened, 0.05, PATIENCE, despite=(OSError, LookupError, redis.RedisError))


class Store(abc.ABC):
    """The processes of each host. The applications know all three Sentinels, which lead them to `port`."""

    name: str
    for_clients = ",".join(f"{address(host)}:26379" for host in HOSTS)
    port = 6379

    def __init__(self, network: Network, work: pathlib.Path) -> None:
        self.network, self.work, self.processes = network, work, {}

    @abc.abstractmethod
    def spawn(self, host: int) -> list[subprocess.Popen[bytes]]:
        """Starts the processes of a host."""

    @abc.abstractmethod
    def copies(self, host: int) -> list[int]:
        """The primary of database 0 and its backups, as `host` knows them."""

    @abc.abstractmethod
    def is_healed(self) -> bool:
        """Whether all hosts serve, and the data has all its copies."""

    @abc.abstractmethod
    def connect(self) -> redis.Redis:
        """A client of database 0."""

    def start(self, host: int) -> None:
        self.processes[host] = self.spawn(host)

    def send(self, host: int, number: int) -> None:
        for process in self.processes[host]:
            process.send_signal(number)

    def end(self, hosts: Sequence[int], number: int = signal.SIGKILL) -> None:
        for host in hosts:
            self.send(host, number)
        for host in hosts:
            for process in self.processes.pop(host):
                process.wait()


class HostedCluster(Cluster):
    """A node on each host, with default settings but for the patience, and a folder for `keep`."""

    def __init__(self, network: Network, work: pathlib.Path, program: str, keeps: bool) -> None:
        self.network, self.keeps = network, keeps
        (work / "secret").touch(0o600)
        (work / "secret").write_text(secrets.token_hex(32))
        (work / "kept").mkdir()
        super().__init__(program, work)

    def settings(self, *options: str) -> str:
        keep = self.work / "kept" if self.keeps else "off"
        lines = ["[cluster]", 'name = "jobs"', f'keep = "{keep}"']
        lines += ["[security]", f'secret_file = "{self.work}/secret"', 'open = "on"']
        lines += ["[redis]", 'patience = "30s"']
        ports = {
            "pulse": 8401,
            "stream": 9401,
            "gateway": 7401,
            "redis_standalone": Store.port,
            "redis_sentinel": 26379,
        }
        for host in HOSTS:
            lines += ["[[node]]", f'id = "n{host}"']
            lines += [f'{name} = "{address(host)}:{port}"' for name, port in ports.items()]
        return "\n".join(lines)

    def command(self, node: int) -> list[str]:
        return [*self.network.on(node), *super().command(node)]

    def start_all(self) -> None:
        """The drill starts each host, as it does for the other store."""

    def url(self, node: int) -> str:
        return f"http://{address(node)}:7401"


class Jumpgate(Store):
    name = "jumpgate"

    def __init__(self, network: Network, work: pathlib.Path, program: str, keeps: bool) -> None:
        super().__init__(network, work)
        self.cluster = HostedCluster(network, work, program, keeps)

    def spawn(self, host: int) -> list[subprocess.Popen[bytes]]:
        self.cluster.start(host)
        return [self.cluster.nodes[host]]

    def get(self, host: int, path: str) -> bytes:
        return fetch(self.cluster.url(host) + path)

    def copies(self, host: int) -> list[int]:
        found = json.loads(self.get(host, "/v1/db/0/locate/any"))
        names = sorted(found["in_sync"], key=lambda name: name != found["primary"])
        return [int(name[1:]) for name in names] if found["primary"] else []

    def is_healed(self) -> bool:
        return all(self.get(host, "/readyz/copies") is not None and len(self.copies(host)) >= 2 for host in HOSTS)

    def connect(self) -> redis.Redis:
        return redis.Redis(address(1), self.port)


class RedisWithSentinel(Store):
    """A master, two replicas and three Sentinels, without persistence. A failover begins after 1 s instead of 30."""

    name = "Redis with Sentinel"

    def spawn(self, host: int) -> list[subprocess.Popen[bytes]]:
        with open(self.work / f"host{host}.log", "ab") as log:
            commands = ([*self.network.on(host), *command] for command in self.commands(host))
            return [subprocess.Popen(command, cwd=self.work, stdout=log, stderr=log) for command in commands]

    def prepare_server(self, host: int) -> list[str]:
        """Prepares the files of a server that is about to start, and returns its options."""
        copy = self.work / f"copy{host}.rdb"
        copy.unlink(missing_ok=True)
        return ["--save", "", "--dbfilename", copy.name]

    def commands(self, host: int) -> list[list[str]]:
        common = ["--protected-mode", "no", "--dir", str(self.work)]
        sentinel = self.work / f"sentinel{host}.conf"
        if sentinel.exists():
            # If it came back empty while it is still the master, its replicas would be emptied, too.
            other = host % 3 + 1
            master = until("a failover", lambda: next((it for it in self.copies(other)[:1] if it != host), None))
        else:
            master = 1
            settings = [
                f"monitor mymaster {address(1)} 6379 2",
                "down-after-milliseconds mymaster 1000",
                "failover-timeout mymaster 3000",
            ]
            sentinel.write_text("".join(f"sentinel {line}\n" for line in settings))
        server = ["redis-server", *self.prepare_server(host), "--repl-diskless-sync-delay", "0", *common]
        return [
            server + ["--replicaof", address(master), "6379"] * (master != host),
            ["redis-server", str(sentinel), "--sentinel", *common],
        ]

    def copies(self, host: int) -> list[int]:
        sentinel = redis.Redis(address(host), 26379, socket_timeout=2)
        master = int(sentinel.sentinel_master("mymaster")["ip"].rpartition(".")[2])
        return [master, *sorted(set(HOSTS) - {master})]

    def is_healed(self) -> bool:
        masters = {self.copies(host)[0] for host in HOSTS}
        info = redis.Redis(address(min(masters)), socket_timeout=2).info("replication")
        # Any Sentinel may lead the next failover, and can't if it doesn't know the replicas yet.
        views = [redis.Redis(address(host), 26379, socket_timeout=2).sentinel_master("mymaster") for host in HOSTS]
        are_known = all(view["num-slaves"] >= 2 and view["num-other-sentinels"] == 2 for view in views)
        has_replicas = all(info[f"slave{nth}"]["state"] == "online" for nth in (0, 1))
        return len(masters) == 1 and has_replicas and are_known

    def connect(self) -> redis.Redis:
        return redis.Redis(address(self.copies(1)[0]))


class CarefulRedis(RedisWithSentinel):
    """The same, with append-only files, and a master that refuses writes when it has lost both replicas."""

    name = "Redis with Sentinel, AOF and min-replicas-to-write"

    def prepare_server(self, host: int) -> list[str]:
        settings = {
            "save": "",
            "dbfilename": f"copy{host}.rdb",
            "appendonly": "yes",
            "appendfsync": "everysec",
            "appenddirname": f"appendonly{host}",
            "min-replicas-to-write": "1",
            # The strictest value. With the default of 10 s, a master would take writes all through a cut of 2.5 s.
            "min-replicas-max-lag": "1",
        }
        return [word for name, value in settings.items() for word in (f"--{name}", value)]
