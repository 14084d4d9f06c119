"""A cache whose limit lies beyond its container of 256 MiB has to evict: as `redis-server`, and as three nodes.
Then the containers grow, and a limit without a setting has to follow.

python3 -m tests.drills.small_containers.full_cache JUMPGATE

Exit status: 0 passed, 1 failed, 3 no cgroups.
"""

import os
import pathlib
import sys
import tempfile

from tests.drills.small_containers.containers import Containers
from tests.harness.cgroups import Group, NoCgroups, limited_groups
from tests.harness.checks import check
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection
from tests.harness.waiting import until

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
    with RealServer(work, *settings, program=os.path.abspath(program), wrapper=group.wrap([])) as server:
        fill(server.port)


class Cache(Containers):
    def settings(self, *options: str) -> str:
        return super().settings(*options) + '\n[database.0]\nwhen_full = "evict"\n'


def follow_resizing(program: str, work: str, groups: dict[int, Group]) -> None:
    """An automatic limit is 65 % of the container without the program's 48 MiB, also after that has grown."""
    with Containers(program, pathlib.Path(work, "resized"), groups, LIMIT, None) as cluster:
        for group in groups.values():
            group.forbid_swap("memory.memsw.limit_in_bytes", 2 * LIMIT)
            group.limit(2 * LIMIT)
        connection, expected = Connection(cluster.standalone_port(1)), (2 * LIMIT - (48 << 20)) * 65 // 100
        until("a higher limit", lambda: int(connection.ask("CONFIG", "GET", "maxmemory").value[1].value) == expected)
        print("the limit follows a resized container", flush=True)


def fill_cluster(program: str, work: str, groups: dict[int, Group]) -> None:
    with Cache(program, pathlib.Path(work, "nodes"), groups, LIMIT, "200MiB") as cluster:
        fill(cluster.standalone_port(1))
        check("the nodes that have ended", list(cluster.deaths()), [])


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
