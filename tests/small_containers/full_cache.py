"""A cache whose limit lies beyond its container of 256 MiB has to evict: as `redis-server`, and as three nodes.
Then the containers grow, and a limit without a setting has to follow.

python3 tests/small_containers/full_cache.py JUMPGATE

Exit status: 0 passed, 1 failed, 3 no cgroups.
"""

import os
import pathlib
import sys
import tempfile

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "redis_clients"))

from cgroups import Group, NoCgroups, limited_groups  # noqa: E402
from checks import check, until  # noqa: E402
from containers import Containers  # noqa: E402
from resp import Connection  # noqa: E402
from servers import RealServer  # noqa: E402

LIMIT = 256 << 20
VALUE = "v" * 1000
WRITES = 400_000
BATCH = 200
# A cache that has emptied itself would refuse nothing either.
KEYS_MIN = 100_000


def fill(port: int) -> None:
    connection, errors = Connection(port), []
    for first in range(0, WRITES, BATCH):
        replies = connection.pipeline([("SET", f"key{first + nth}", VALUE) for nth in range(BATCH)])
        errors += filter(None, (reply.error for reply in replies))
    keys = int(connection.ask("DBSIZE").value)
    print(f"{WRITES:,} writes, {len(errors):,} errors, {keys:,} keys", flush=True)
    check("the errors", sorted(set(errors)), [])
    check("whether the cache has evicted, and is still full", KEYS_MIN < keys < WRITES, True)


def fill_redis_server(program: str, work: str, group: Group) -> None:
    settings = ["--maxmemory", "200mb", "--maxmemory-policy", "allkeys-lru"]
    server = RealServer(work, *settings, program=os.path.abspath(program), wrapper=group.wrap([]))
    try:
        fill(server.port)
    finally:
        server.stop()


class Cache(Containers):
    def settings(self) -> str:
        return super().settings() + '\n[database.0]\nwhen_full = "evict"\n'


def follow_resizing(program: str, work: str, groups: dict[int, Group]) -> None:
    """An automatic limit is 65 % of the container without the program's 48 MiB, also after that has grown."""
    cluster = Containers(program, pathlib.Path(work, "resized"), groups, LIMIT, None)
    try:
        for group in groups.values():
            group.forbid_swap("memory.memsw.limit_in_bytes", 2 * LIMIT)
            group.limit(2 * LIMIT)
        connection, expected = Connection(cluster.standalone_port(1)), (2 * LIMIT - (48 << 20)) * 65 // 100
        until("a higher limit", lambda: int(connection.ask("CONFIG", "GET", "maxmemory").value[1].value) == expected)
        print("the limit follows a resized container", flush=True)
    finally:
        cluster.stop()


def fill_cluster(program: str, work: str, groups: dict[int, Group]) -> None:
    cluster = Cache(program, pathlib.Path(work, "nodes"), groups, LIMIT, "200MiB")
    try:
        fill(cluster.standalone_port(1))
        check("the nodes that have ended", list(cluster.deaths()), [])
    finally:
        cluster.stop()


def main() -> None:
    try:
        with tempfile.TemporaryDirectory() as work, limited_groups([1, 2, 3], LIMIT) as groups:
            fill_redis_server(sys.argv[1], work, groups[1])
            fill_cluster(sys.argv[1], work, groups)
            follow_resizing(sys.argv[1], work, groups)
    except NoCgroups as error:
        print(error, file=sys.stderr)
        sys.exit(3)


if __name__ == "__main__":
    main()
