"""How costs over HTTP change with sizes, keys, load and nodes.

size     16 bytes to 1 MiB, beside copying the same bytes to two places
keys     a PUT and a GET among ten thousand keys and among ten million; takes 6 GiB and some minutes
pages    a page of a hundred keys with a common prefix, among ten thousand keys and a million
import   import, export and memory for each key, with 100,000 keys and a million
load     times of PUTs at half of the highest throughput
rest     a node without clients: empty, with 100,000 keys in the cluster, and with a million
spread   the cost on each node, if clients ask one node or all, with relay and with route
"""

import base64
import contextlib
import time
from argparse import ArgumentParser, Namespace
from subprocess import DEVNULL, PIPE

from benches.measuring.copies import cost_of_copies
from benches.measuring.jumpgate import NODES, Jumpgate
from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from benches.measuring.usage import Meter, resident_bytes, sleeps
from tests.harness.checks import Failure
from tests.harness.command_line import add_number
from tests.harness.processes import execute, running
from tests.harness.table import Table

KEYS, OPERATIONS = 10_000, 100_000


def add_options(parser: ArgumentParser) -> None:
    parser.add_argument("curve", choices=CURVES)
    add_common(parser)
    add_number(parser, "--scale", 1.0, "multiplies counts and times, for a short trial")


def run(options: Namespace) -> None:
    CURVES[options.curve](options)


def scaled(options: Namespace, count: int) -> int:
    return max(1, round(count * options.scale))


def cost(jumpgate: Jumpgate, count: int, *words: object) -> float:
    with Meter(jumpgate.servers) as meter:
        jumpgate.bench("--unprepared", "--count", count, *words)
    return meter.cost(count)


def write(jumpgate: Jumpgate, keys: int, count: int, *words: object) -> None:
    """The keys are random: as many writes as keys reach two thirds of them."""
    jumpgate.bench("--unprepared", "--read", 0, "--keys", keys, "--count", count, *words)


def by_size(options: Namespace) -> None:
    with Launcher() as launcher:
        jumpgate = launcher.jumpgate(options.jumpgate)
        table = Table(
            ("bytes", "d"), ("put_us", ".1f"), ("get_us", ".1f"), ("copies_us", ".1f"), ("put_to_copies", ".2f")
        )
        for size in (16, 128, 1 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20):
            count = scaled(options, min(40_000, 3_000_000_000 // size))
            # As many keys as fit well, so that values are replaced.
            keys, shape = scaled(options, min(KEYS, 100_000_000 // size)), ["--size", size, "--connections", 8]
            write(jumpgate, keys, keys, *shape)
            put, get = (cost(jumpgate, count, *shape, "--keys", keys, "--read", reads) for reads in (0, 1))
            copies = cost_of_copies(size, count)
            table.row(size, put, get, copies, put / copies)


def by_keys(options: Namespace) -> None:
    with Launcher() as launcher:
        jumpgate = launcher.jumpgate(options.jumpgate, limits_memory="8GiB")
        for keys in (scaled(options, KEYS), scaled(options, 10_000_000)):
            write(jumpgate, keys, keys, "--batch", 512)
            table = Table(("keys", "d"), ("put_us", ".1f"), ("get_us", ".1f"))
            for _ in range(3):
                table.row(
                    keys, *(cost(jumpgate, scaled(options, OPERATIONS), "--keys", keys, "--read", it) for it in (0, 1))
                )
            with Meter(jumpgate.servers) as idle:
                time.sleep(20 * options.scale)
            nodes = jumpgate.get_json("/v1/cluster")["nodes"]
            fields = [name for name in nodes[0] if name in ("id", "name") or "byte" in name or "key" in name]
            table = Table(*fields, caption=f"At rest each node takes {idle.percent_of_core():.2f} % of a core.")
            for node in nodes:
                table.row(*map(node.get, fields))


def by_pages(options: Namespace) -> None:
    # Each prefix is that of a hundred numbers.
    paths = [f"/v1/kv?limit=1000&prefix=page-0000{nth:02}" for nth in range(100)] * 2
    with Launcher() as launcher:
        jumpgate = launcher.jumpgate(options.jumpgate, limits_memory="8GiB")
        table = Table(("keys", "d"), ("keys_in_a_page", "d"), ("page_us", ".0f"))
        for keys in (scaled(options, KEYS), scaled(options, 1_000_000)):
            write(jumpgate, keys, keys * 2, "--prefix", "page-", "--batch", 512)
            for _ in range(3):
                with Meter(jumpgate.servers) as meter:
                    pages = jumpgate.get_all(paths)
                table.row(keys, "".join(pages).count('"key":') // len(pages), meter.cost(len(pages)))


def by_import(options: Namespace) -> None:
    counts = [(it, ".0f") for it in ("imported_per_second", "exported_per_second", "resident_bytes_per_copy")]
    table = Table(("keys", "d"), ("import_us", ".1f"), ("export_us", ".1f"), *counts)
    value = base64.b64encode(bytes(96)).decode()
    for keys in (scaled(options, 100_000), scaled(options, 1_000_000)):
        with Launcher() as launcher:
            jumpgate, file = launcher.jumpgate(options.jumpgate, limits_memory="8GiB"), launcher.folder() / "keys.jsonl"
            with file.open("w") as lines:
                lines.writelines(f'{{"key":"key-{nth:09}","value":"{value}"}}\n' for nth in range(1, keys + 1))
            empty = resident_bytes(jumpgate.servers)
            with Meter(jumpgate.servers) as imported:
                jumpgate.import_file(file)
            per_copy = (resident_bytes(jumpgate.servers) - empty) / keys / 2
            export = [jumpgate.program, "export", "--url", jumpgate.url()]
            # grep counts the lines, because Python would take the servers' cores for it.
            with Meter(jumpgate.servers) as exported, running(*export, stdout=PIPE, stderr=DEVNULL) as exporter:
                found = int(execute("grep", "-c", '"key"', stdin=exporter.stdout).stdout)
                if exporter.wait() != 0 or found != keys:
                    raise Failure(f"the export has failed, with {found} of {keys} keys")
            rates = keys / imported.seconds, keys / exported.seconds
            table.row(keys, imported.cost(keys), exported.cost(keys), *rates, per_copy)


def by_load(options: Namespace) -> None:
    keys = scaled(options, KEYS)
    puts = ["--unprepared", "--keys", keys, "--read", 0]
    with Launcher() as launcher:
        jumpgate = launcher.jumpgate(options.jumpgate)
        write(jumpgate, keys, keys * 2, "--batch", 64)
        table = Table(*((it, ".0f") for it in ("round", "closed_loop_per_second", "per_second", "p50_us", "p99_us")))
        for number in (1, 2, 3):
            most = jumpgate.bench(*puts, "--duration", f"{scaled(options, 5000)}ms")["per_second"]
            half = jumpgate.bench(*puts, "--duration", f"{scaled(options, 10_000)}ms", "--rate", int(most / 2))
            table.row(number, most, int(most / 2), half["p50_us"], half["p99_us"])


def at_rest(options: Namespace) -> None:
    with Launcher() as launcher:
        jumpgate = launcher.jumpgate(options.jumpgate)
        table = Table(("keys", "d"), ("percent_of_core", ".2f"), ("wakes_per_second", ".0f"))
        for keys in (0, scaled(options, 100_000), scaled(options, 1_000_000)):
            if keys:
                jumpgate.fill(keys)
            time.sleep(10 * options.scale)
            before = sleeps(jumpgate.servers)
            with Meter(jumpgate.servers) as meter:
                time.sleep(10 * options.scale)
            table.row(keys, meter.percent_of_core(), (sleeps(jumpgate.servers) - before) / meter.seconds / len(NODES))


def by_spread(options: Namespace) -> None:
    keys, count = scaled(options, KEYS), scaled(options, OPERATIONS)
    table = Table("followers", "asked", "operation", *((f"us_of_n{node}", ".1f") for node in NODES))
    for followers in ("relay", "route"):
        with Launcher() as launcher:
            jumpgate = launcher.jumpgate(options.jumpgate, gateway_followers=followers)
            write(jumpgate, keys, keys * 2, "--batch", 64)
            for asked, urls in (("one", [jumpgate.url()]), ("all", [",".join(map(jumpgate.url, NODES)), "--spread"])):
                for operation, reads in (("get", 1), ("put", 0)):
                    load = ["--unprepared", "--keys", keys, "--read", reads, "--count", count]
                    with contextlib.ExitStack() as stack:
                        meters = [stack.enter_context(Meter([server])) for server in jumpgate.servers]
                        execute(jumpgate.program, "bench", "--url", *urls, *load)
                    table.row(followers, asked, operation, *(it.cost(count) for it in meters))


CURVES = {
    "size": by_size,
    "keys": by_keys,
    "pages": by_pages,
    "import": by_import,
    "load": by_load,
    "rest": at_rest,
    "spread": by_spread,
}
