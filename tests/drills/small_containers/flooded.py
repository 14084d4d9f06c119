"""Runs the floods of tests/drills/floods.py at three nodes of 256 MiB.

python3 -m tests.drills.small_containers.flooded JUMPGATE

Exit status: 0 passed, 1 failed, 3 no cgroups.
"""

import pathlib
import sys
import tempfile

from tests.drills import floods
from tests.drills.small_containers.containers import Containers
from tests.harness.cgroups import NoCgroups, limited_groups

LIMIT = 256 << 20


def main() -> None:
    try:
        with tempfile.TemporaryDirectory() as work, limited_groups([1, 2, 3], LIMIT) as groups:
            nodes = Containers(sys.argv[1], pathlib.Path(work, "nodes"), groups, LIMIT, None)
            floods.run(nodes, floods.floods_get_no_error, floods.a_flood_through_a_failover_counts_each_increment_once)
    except NoCgroups as error:
        print(error, file=sys.stderr)
        sys.exit(3)


if __name__ == "__main__":
    main()
