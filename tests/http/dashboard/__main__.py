"""Tests the dashboard in a real browser, with a cluster of real processes that loses its leader.

    python3 -m tests.http.dashboard [--jumpgate target/debug/jumpgate] [--pictures FOLDER]

Five nodes run under light load, and a headless Chromium opens the page of one of them. Each module has the steps of
one view, and each step says what it shows. Steps run in order, and some use what earlier ones have stored.

With --pictures it checks little, and writes screenshots of every view into that folder. Those for docs/images are in
its folder `manual`. Pillow makes them smaller, if it is installed.
"""

import argparse
import contextlib
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from tests.harness.checks import Failure, ensure
from tests.harness.cluster import Cluster
from tests.http.dashboard import (
    access,
    changes,
    chromium,
    console,
    faults,
    files,
    keys,
    layout,
    members,
    overview,
    pictures,
)
from tests.http.dashboard.nodes import Load, NamedNodes
from tests.http.dashboard.page import Page

Step = Callable[[Page, Any], None]

WITHOUT_KEYS: list[Step] = [overview.tunnel, keys.removal_of_all]
UNDER_LOAD: list[Step] = [
    overview.healthy,
    changes.live,
    keys.addresses,
    keys.edit,
    keys.text,
    keys.formatted,
    keys.hostile,
    keys.odd_names,
    keys.search,
    keys.removal,
    members.hashes,
    members.lists,
    members.repeated,
    members.sets,
    members.sorted_sets,
    files.browse,
    console.commands,
    console.typing,
    layout.screens,
    layout.keyboard,
    overview.waiting,
    overview.queues,
    overview.usage,
    overview.gossip,
    overview.zones,
    faults.unclear_answers,
    faults.leader_dies,
    faults.own_node_dies,
    faults.advice,
    faults.outage,
]
WITH_TOKENS: list[Step] = [access.tokens, access.million, access.route_off]


def run(steps: Sequence[Step], page: Page, cluster: Cluster) -> None:
    for step in steps:
        began = time.monotonic()
        step(page, cluster)
        ensure(page.complaints == [], f"the page logged errors in {step.__name__}")
        print(f"  ok: {step.__module__.split('.')[-1]}.{step.__name__}, {time.monotonic() - began:.1f} s", flush=True)
    foreign = page.hosts - {f"127.0.0.1:{cluster.http_port(nth)}" for nth in cluster.nodes}
    ensure(not foreign, f"the page sent requests to {foreign}")


def check(page: Page, cluster: NamedNodes) -> None:
    run(WITHOUT_KEYS, page, cluster)
    traffic = Load(cluster, 0.1)
    try:
        run(UNDER_LOAD, page, cluster)
    finally:
        traffic.stop()
    page.leave()
    cluster.stop()
    with access.GuardedNode(cluster.program, cluster.work / "guarded") as node:
        run(WITH_TOKENS, page, node)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--jumpgate", default="target/debug/jumpgate")
    parser.add_argument("--pictures", type=Path)
    arguments = parser.parse_args()
    path = chromium.find()
    if path is None:
        raise SystemExit("Chromium is not installed")
    began = time.monotonic()
    with NamedNodes(arguments.jumpgate) as cluster, contextlib.closing(Page(path)) as page:
        try:
            if arguments.pictures:
                pictures.take(page, cluster, arguments.pictures)
            else:
                check(page, cluster)
        except Failure as failure:
            print(f"the dashboard: {failure}", file=sys.stderr)
            print(f"errors of the page: {sorted(set(page.complaints))[:5]}", file=sys.stderr)
            page.picture(cluster.work / "failed.png")
            print(f"a picture: {cluster.work / 'failed.png'}; logs beside it", file=sys.stderr)
            return 1
    shutil.rmtree(cluster.work, ignore_errors=True)
    print(f"The dashboard was looked at in {time.monotonic() - began:.0f} s.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
