"""How much one database on three nodes holds, beside one Redis in a container of the same size.

A client writes until it is refused. The nodes have no setting for their memory, and learn the size of their container
from `ulimit -m`. Redis has `maxmemory` at 75 % of it. Needs redis-server and prlimit.
"""

import itertools
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Callable

from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from benches.measuring.usage import resident_bytes
from tests.harness.checks import Failure
from tests.harness.processes import require
from tests.harness.resp import Connection
from tests.harness.table import Table

IN_FLIGHT = 500
# The replies to writes count as data for three seconds.
SETTLES_WITHIN = 4
FIELDS = [word for nth in range(10) for word in (b"field%d" % nth, b"v" * 20)]
SHAPES: dict[str, Callable[[int], tuple[object, ...]]] = {
    "strings of 100 bytes": lambda nth: (b"SET", b"key:%09d" % nth, b"v" * 100),
    "hashes with 10 fields of 20 bytes": lambda nth: (b"HSET", b"key:%09d" % nth, *FIELDS),
    "jobs of 1,000 bytes in a list": lambda nth: (b"LPUSH", b"queue", b"%09d" % nth + b"j" * 991),
}


def add_options(parser: ArgumentParser) -> None:
    add_common(parser)
    parser.add_argument(
        "--mebibytes", type=int, nargs="+", default=[512, 1024], metavar="N", help="(default: 512 1024)"
    )


def fill(port: int, command: Callable[[int], tuple[object, ...]]) -> int:
    """The number of commands that were accepted."""
    connection, numbers, accepted = Connection(port), itertools.count(), 0
    for pause in (SETTLES_WITHIN, 0):
        errors: list[str] = []
        while not errors:
            replies = connection.pipeline([command(nth) for nth in itertools.islice(numbers, IN_FLIGHT)])
            errors = [reply.error for reply in replies if reply.error]
            accepted += IN_FLIGHT - len(errors)
        if not errors[0].startswith("OOM"):
            raise Failure(f"refused: {errors[0]}")
        time.sleep(pause)
    return accepted


def run(options: Namespace) -> None:
    counts = [(title, ",") for title in ("MiB", "jumpgate", "Redis")]
    table = Table("data", *counts, ("share", ".0%"), ("resident at the fullest node", ".0%"), ("at Redis", ".0%"))
    for mebibytes, (name, command) in itertools.product(options.mebibytes, SHAPES.items()):
        limit = mebibytes << 20
        with Launcher() as launcher:
            nodes = launcher.jumpgate(options.jumpgate, wrapper=[require("prlimit"), f"--rss={limit}"])
            ours = fill(nodes.cluster.standalone_port(nodes.primary()), command)
            resident = max(resident_bytes([server]) for server in nodes.servers)
            redis = launcher.redis("--maxmemory", limit * 3 // 4)
            theirs = fill(redis.port, command)
            table.row(
                name, mebibytes, ours, theirs, ours / theirs, resident / limit, resident_bytes(redis.servers) / limit
            )
