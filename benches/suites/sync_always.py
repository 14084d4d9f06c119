"""What it costs to wait for disks, beside Redis with `appendfsync always` and a replica.

latency  One client at the primary. It sends SET, and after the reply `WAITAOF 1 1`; the time is that of both. Under
         `sync = "always"` it sends only SET. The stores take turns in each round.
writes   `jumpgate bench` sends SETs of 128 bytes from 64 connections, with one in flight on each. Redis' SET waits for
         the master's disk alone, and jumpgate's for the disks of both copies.
pauses   One client for each of three databases writes every 5 ms, and goes to another node when its own has ended.
         Database 0 and database 1 have `sync = "always"`, and database 2 hasn't. Database 0 gets the data. The figure
         is the longest time without an acknowledged write. The faults strike the primary of database 0, and last until
         all copies are on disks again. A hung disk returns no sync for 8 s.

The files lie in TMPDIR, which should be on a disk. Needs redis-server 7.2 or later, cc, and a jumpgate that is linked
dynamically.
"""

import contextlib
import itertools
import pathlib
import threading
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from statistics import median, quantiles

from benches.measuring.jumpgate import NODES, Jumpgate
from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from benches.measuring.polling import wait_for
from benches.measuring.rounds import median_ratio, medians
from benches.suites.journal import MIB, bench, fill
from tests.harness.checks import Failure
from tests.harness.client import Client, Refused
from tests.harness.cluster import Cluster
from tests.harness.command_line import add_number
from tests.harness.processes import ROOT, execute
from tests.harness.resp import Connection, ask
from tests.harness.table import Table

REDIS = "Redis, appendfsync always"
SET, WAITAOF = ("SET", "key", "v" * 128), ("WAITAOF", 1, 1, 0)
CLIENTS = 64
DATABASES = (0, 1, 2)
VALUE_BYTES = 16 << 10
HUNG_SECONDS = 8


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, rounds=3, seconds=2, calls=300)
    add_number(parser, "--data", 1024, "MiB of values in database 0, for the pauses")
    parser.add_argument("--only", choices=("speed", "pauses"), help="only the latency and the writes, or the pauses")


def run(options: Namespace) -> None:
    if options.only != "pauses":
        measure_speed(options)
    if options.only != "speed":
        measure_pauses(options)


def primary_port(jumpgate: Jumpgate) -> int:
    """The standalone port of database 0's primary, once the disks have the cluster's copies."""
    port = jumpgate.cluster.standalone_port(jumpgate.primary())
    ask(port, *WAITAOF)
    return port


def latency(port: int, commands: Sequence[Sequence[object]], calls: int) -> tuple[float, float]:
    """The median and the p99 of these commands together, in milliseconds."""
    times = []
    with contextlib.closing(Connection(port)) as connection:
        for _ in range(calls):
            began = time.perf_counter()
            replies = [connection.ask(*command) for command in commands]
            times.append((time.perf_counter() - began) * 1000)
            if any(reply.error for reply in replies):
                raise Failure(f"a write wasn't confirmed: {replies}")
    return median(times), quantiles(times, n=100, method="inclusive")[98]


def throughput(options: Namespace, port: int) -> tuple[float, float]:
    """SETs a second, and their p99 in milliseconds."""
    load = ["--unprepared", "--read", 0, "--connections", CLIENTS, "--duration", f"{options.seconds}s"]
    sets = bench(options, port, *load)["all"]
    return sets["per_second"], sets["p99_us"] / 1000


def print_rounds(table: Table, rounds: list[dict[str, tuple[float, float]]]) -> None:
    """A row for each store: its two figures, and the ratio of the first to that of Redis."""
    for name in rounds[0]:
        own, redis = ([figures[store] for figures in rounds] for store in (name, REDIS))
        ratio = median_ratio([first for first, _ in own], [first for first, _ in redis])
        first, second = medians(own)
        table.row(name, first, ratio, second)


def measure_speed(options: Namespace) -> None:
    with Launcher() as launcher:
        redis = launcher.redis_with_replica("redis-server", "--appendonly", "yes", "--appendfsync", "always").port
        waiting = primary_port(launcher.jumpgate(options.jumpgate, cluster_journal=launcher.folder()))
        synced = launcher.jumpgate(options.jumpgate, cluster_journal=launcher.folder(), cluster_sync="always")
        ports = {REDIS: redis, 'jumpgate, sync = "always"': primary_port(synced)}
        ask(redis, *WAITAOF)

        def latencies() -> dict[str, tuple[float, float]]:
            return {
                REDIS: latency(redis, [SET, WAITAOF], options.calls),
                "jumpgate, WAITAOF": latency(waiting, [SET, WAITAOF], options.calls),
                'jumpgate, sync = "always"': latency(primary_port(synced), [SET], options.calls),
            }

        table = Table("one client", ("median, ms", ".2f"), ("to Redis", ".2f"), ("p99, ms", ".2f"))
        print_rounds(table, [latencies() for _ in range(options.rounds)])
        table = Table(f"{CLIENTS} clients", ("SETs a second", ",.0f"), ("to Redis", ".2f"), ("p99, ms", ".2f"))
        rounds = [{name: throughput(options, port) for name, port in ports.items()} for _ in range(options.rounds)]
        print_rounds(table, rounds)


class FaultyDisks(Cluster):
    """The disk of a node hangs while its `switch` exists."""

    def switch(self, node: int) -> pathlib.Path:
        return self.work / f"faults-of-n{node}" / "hung"

    def command(self, node: int) -> list[str]:
        library = self.work / "disks.so"
        if not library.exists():
            execute("cc", "-shared", "-fPIC", "-O1", "-o", library, ROOT / "tests/processes/disks.c")
        self.switch(node).parent.mkdir(exist_ok=True)
        return ["env", f"LD_PRELOAD={library}", f"FAULTS={self.switch(node).parent}", *super().command(node)]


def write_until(ended: threading.Event, cluster: Cluster, database: int) -> tuple[float, int, int]:
    """The longest time without an acknowledged write, the refused writes, and those with an unknown outcome."""
    nodes = itertools.cycle(NODES)
    longest, refused, unknown, acknowledged_at = 0.0, 0, 0, time.monotonic()
    with contextlib.closing(Client(cluster, database)) as client:
        while not ended.wait(0.005):
            try:
                client.ask(*SET)
            except Refused as refusal:
                is_unknown = str(refusal).startswith("UNKNOWN")
                refused, unknown = refused + (not is_unknown), unknown + is_unknown
            except OSError:
                client.close()
                client.node = next(nodes)
            else:
                now = time.monotonic()
                longest, acknowledged_at = max(longest, now - acknowledged_at), now
    return max(longest, time.monotonic() - acknowledged_at), refused, unknown


def wait_for_disks(cluster: Cluster) -> None:
    """Until all copies are where they belong, and on disks."""

    def is_whole() -> bool:
        status = cluster.get_json(1, "/v1/cluster")
        counts, journals = status["partitions"], status["journal"]["nodes"]
        is_placed = counts["full"] == counts["total"] and not counts["misplaced"] and not status["healing"]
        has_trouble = any(journal["trouble"] for journal in journals)
        is_written = not status["journal"].get("awaited_disks")
        return is_placed and is_written and len(journals) == len(NODES) and not has_trouble

    cluster.wait_for_copies()
    wait_for("all copies", is_whole)
    wait_for("the disks", lambda: ask(cluster.standalone_port(1), "SET", "settled", 1))


def fail_over(cluster: FaultyDisks) -> None:
    """The primary is killed. It starts again when the others have replaced its copies, and take writes."""
    primary = cluster.primary()
    other = min(set(NODES) - {primary})
    cluster.kill(primary)
    wait_for("a write without the dead node", lambda: ask(cluster.standalone_port(other), "SET", "settled", 1))
    cluster.start(primary)


def restart_all(cluster: FaultyDisks) -> None:
    for node in NODES:
        cluster.nodes[node].terminate()
        cluster.nodes[node].wait()
        cluster.start(node)
        cluster.wait(node, "/readyz/copies")


def hang_disk(cluster: FaultyDisks) -> None:
    switch = cluster.switch(cluster.primary())
    switch.touch()
    time.sleep(HUNG_SECONDS)
    switch.unlink()


def pauses(cluster: FaultyDisks, fault: Callable[[FaultyDisks], None]) -> list[float]:
    """The pause of each database, and the refused and the unknown writes of database 0."""
    ended = threading.Event()
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write_until, ended, cluster, database) for database in DATABASES]
        try:
            time.sleep(0.5)
            fault(cluster)
            wait_for_disks(cluster)
            time.sleep(1)
        finally:
            ended.set()
    figures = [writer.result() for writer in writers]
    return [*(longest for longest, _, _ in figures), *figures[0][1:]]


def measure_pauses(options: Namespace) -> None:
    with Launcher() as launcher:
        jumpgate = launcher.jumpgate(
            options.jumpgate,
            kind=FaultyDisks,
            # The faults strike only files below a folder of this name.
            cluster_journal=launcher.folder() / "data" / "{node}",
            limits_memory=f"{2 * options.data + 256}MiB",
            database_0_sync="always",
            database_1_sync="always",
        )
        cluster = jumpgate.cluster
        assert isinstance(cluster, FaultyDisks)
        titles = ("pause of database 0, s", "of empty database 1, s", "of database 2 without the setting, s")
        table = Table("fault", ("MiB", ","), *((title, ".2f") for title in titles), ("refused", "d"), ("unknown", "d"))
        wait_for_disks(cluster)
        table.row("failover", 0, *pauses(cluster, fail_over))
        table.row("rolling restart", 0, *pauses(cluster, restart_all))
        table.row("hung disk", 0, *pauses(cluster, hang_disk))
        port = cluster.standalone_port(cluster.primary())
        fill(options, port, options.data * MIB // VALUE_BYTES, VALUE_BYTES, "--timeout", "60s")
        wait_for_disks(cluster)
        table.row("failover", options.data, *pauses(cluster, fail_over))
        table.row("rolling restart", options.data, *pauses(cluster, restart_all))
