"""Compares the fields of INFO that other fields announce with those of a real Redis, and checks their values.

python3 -m tests.redis.replies.compare_info JUMPGATE
"""

import contextlib
import pathlib
import re
import sys
import tempfile

from tests.harness.checks import check
from tests.harness.cluster import Cluster, free_port
from tests.harness.journals import JournaledCluster
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection
from tests.harness.waiting import until

# Fields about Redis' forks, modules, threads and loads of files, and counters that only Redis 8 has.
UNMEASURED = re.compile(
    r"cow_|fork|current_save_|last_load_|consecutive|io.thread|sync_buffer|sync_attempts|_up_since|total_disconnect"
)
ZONES = {1: "east", 2: "west", 3: "north"}


class ZonedCluster(JournaledCluster):
    def settings(self, *options: str) -> str:
        text = super().settings(*options)
        for node, zone in ZONES.items():
            text = text.replace(f'id = "n{node}"\n', f'id = "n{node}"\nzone = "{zone}"\n')
        return text


def info(port: int, *sections: str) -> dict[str, str]:
    with contextlib.closing(Connection(port)) as connection:
        text = connection.ask("INFO", *sections).value.decode()
    return dict(re.findall(r"(?m)^(\w+):(.*)\r$", text))


def parts(value: str) -> dict[str, str]:
    return dict(part.split("=") for part in value.split(","))


def shapes(port: int, section: str) -> dict[str, str]:
    """The fields of a section, each with the kind of its value."""

    def shape(value: str) -> str:
        if "=" in value:
            return ",".join(name for name in parts(value) if not UNMEASURED.search(name))
        if re.fullmatch("[0-9a-f]{40}", value):
            return "an id"
        return "a number" if re.fullmatch(r"-?[\d.]+", value) else value

    return {name: shape(value) for name, value in info(port, section).items() if not UNMEASURED.search(name)}


def compare(what: str, ours: int, real: int, section: str) -> None:
    check(what, shapes(ours, section), shapes(real, section))


def replication_is_described_as_by_redis(cluster: Cluster, replica_ports: dict[int, int], work: pathlib.Path) -> None:
    with contextlib.ExitStack() as stack:
        master = stack.enter_context(RealServer(work, "--repl-diskless-sync-delay", "0"))
        follow = ("--replicaof", "127.0.0.1", str(master.port))
        replicas = [stack.enter_context(RealServer(work, *follow, "--dbfilename", name)) for name in "ab"]
        until("the real replicas", lambda: ",".join(info(master.port).values()).count("state=online") == 2)
        until("their links", lambda: info(replicas[0].port)["master_link_status"] == "up")
        compare("a master", cluster.standalone_port(1), master.port, "replication")
        compare("a replica", replica_ports[1], replicas[0].port, "replication")

        def listed(port: int) -> list[tuple[int, str]]:
            found = info(port)
            slaves = [parts(found[f"slave{nth}"]) for nth in range(int(found["connected_slaves"]))]
            return [(int(slave["port"]), slave["state"]) for slave in slaves]

        check("the replicas", listed(cluster.standalone_port(2)), [(replica_ports[node], "online") for node in (3, 1)])
        check("the cluster port's", listed(cluster.redis_port(1)), [(cluster.redis_port(n), "online") for n in (2, 3)])
        ids = {info(port)["master_replid"] for port in (cluster.standalone_port(1), replica_ports[2])}
        check("the number of ids", len(ids), 1)
        cluster.kill(3)
        until("one replica", lambda: listed(cluster.standalone_port(1)) == [(replica_ports[2], "online")])
        cluster.kill(2)
        master.stop()
        for port in (replica_ports[1], replicas[0].port):
            until("a broken link", lambda: int(info(port).get("master_link_down_since_seconds", 0)) > 0)  # noqa: B023
        compare("a replica without its master", replica_ports[1], replicas[0].port, "replication")


def a_journal_is_described_as_an_append_only_file(port: int, real: int) -> None:
    until("the first snapshot", lambda: info(port)["aof_rewrite_in_progress"] == "0")
    compare("persistence", port, real, "persistence")
    before = int(info(port)["aof_rewrites"])
    with contextlib.closing(Connection(port)) as client:
        client.pipeline([("SET", "key", "v" * 50_000), ("BGREWRITEAOF",)])
    until("a rewrite with the key", lambda: int(info(port)["aof_rewrites"]) > before)
    found = info(port)
    check("whether the rewrite was timed", int(found["aof_last_rewrite_time_sec"]) >= 0, True)
    check("whether the base is a part of the file", int(found["aof_base_size"]) <= int(found["aof_current_size"]), True)


def main(program: str, work: pathlib.Path) -> None:
    folders = [work / name for name in ("real", "plain", "journaled", "named", "replicas")]
    for folder in folders:
        folder.mkdir()
    with RealServer(folders[0]) as real, Cluster(program, folders[1], size=1) as plain:
        compare("persistence without files", plain.standalone_port(1), real.port, "persistence")
        check("the zone of a node without one", info(plain.standalone_port(1))["availability_zone"], "")
    first = free_port()
    replica_ports = {node: first + node for node in ZONES}
    variables = {"JUMPGATE_REDIS_REPLICA": str(first + 1), "JUMPGATE_CLUSTER_REPLICAS": "3"}
    with (
        ZonedCluster(program, folders[2], 3, variables=variables) as cluster,
        RealServer(folders[0], "--appendonly", "yes") as real,
        RealServer(folders[3], "--appendonly", "yes", program=program) as named,
    ):
        until("the load", lambda: info(named.port)["loading"] == "0")
        for port in (cluster.standalone_port(1), named.port):
            a_journal_is_described_as_an_append_only_file(port, real.port)
        until("a base with the key", lambda: int(info(cluster.standalone_port(1))["aof_base_size"]) > 50_000)
        until("the zones", lambda: {n: info(cluster.redis_port(n))["availability_zone"] for n in ZONES} == ZONES)
        replication_is_described_as_by_redis(cluster, replica_ports, folders[4])
    print("INFO has the fields that its other fields announce")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(sys.argv[1], pathlib.Path(temporary))
