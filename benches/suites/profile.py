"""Which parts use the servers' processor time, under the load of `http`.

A sample counts for the innermost function that belongs to a known part. Needs wrk, and perf with permission to use it.
"""

import collections
import pathlib
import re
from argparse import ArgumentParser, Namespace

from benches.measuring.launcher import Launcher
from benches.measuring.options import add_common
from benches.measuring.wrk import wrk
from tests.harness.checks import Failure
from tests.harness.processes import execute, require, running
from tests.harness.table import Table

# The first pattern that matches counts.
PARTS = {
    "codec": "jumpgate_types::codec|bincode|crc32fast|base::blob",
    "core: replica, store": "jumpgate_core::(replica|store)",
    "core: node": "jumpgate_core::(node|placement|control|raft)",
    "runtime": "jumpgate::runtime",
    "streams and pulses": "jumpgate::net",
    "gateway": "jumpgate_(gateway|commands)",
    "HTTP: hyper, warp": "hyper|httparse|http::|warp|tower|headers::|httpdate|percent_encoding",
    "tokio": "tokio|mio::",
}
KERNEL_CALLS = {
    "giving up the processor": "exit_to_user_mode_loop",
    "send to {side}": "tcp_sendmsg|udp_sendmsg|do_writev|sys_sendto",
    "receive from {side}": "sys_recv|vfs_readv|do_readv",
    "futex": "_sys_futex",
    "epoll": "_sys_epoll",
    "eventfd": "eventfd",
}
ALLOCATOR = "malloc|free|realloc|calloc|_int_|rust_alloc|rust_dealloc|tcache|unlink_chunk"


def add_options(parser: ArgumentParser) -> None:
    add_common(parser, seconds=5, keys=100_000, connections=32)
    parser.add_argument("--output", type=pathlib.Path, metavar="FOLDER", help="keep the recordings, for `perf report`")


def run(options: Namespace) -> None:
    require("perf")
    require("wrk")
    with Launcher() as launcher:
        folder = options.output or launcher.folder()
        folder.mkdir(parents=True, exist_ok=True)
        jumpgate = launcher.jumpgate(options.jumpgate)
        jumpgate.fill(options.keys)
        record = ["perf", "record", "-q", "-e", "cpu-clock", "-F", "499", "--call-graph", "dwarf,8192"]
        record += ["-p", ",".join(str(it.pid) for it in jumpgate.servers)]
        for operation in ("get", "put"):
            data = folder / f"{operation}.data"
            load = (options.connections, options.seconds + 1, "jumpgate", operation, options.keys)
            with running(*record, "-o", data, "--", "sleep", options.seconds) as recorder:
                # The recording alone may make a node so late that another one takes over.
                result = wrk(jumpgate.url(), *load, strict=False)
                if recorder.wait() != 0:
                    raise Failure("perf couldn't record: see the setting kernel.perf_event_paranoid")
            caption = f"{operation}: " + " ".join(f"{name}={value:.10g}" for name, value in result.items())
            print_shares(execute("perf", "script", "-i", data, "--no-inline", "-F", "ip,sym").stdout, caption)


def print_shares(script: str, caption: str) -> None:
    """`perf script` prints a stack leaf first, and an empty line after it."""
    samples, in_allocator = collections.Counter[str](), 0
    for stack in script.split("\n\n"):
        if not (frames := re.findall(r"^[ \t]+([0-9a-f]+) (.*)", stack, re.MULTILINE)):
            continue
        address, leaf = frames[0]
        if address.startswith("ffffffff") and address != "f" * 16:
            side = "clients" if re.search("hyper|gateway", stack) else "nodes"
            samples["kernel: " + first_match(KERNEL_CALLS, [stack]).format(side=side)] += 1
        else:
            samples[first_match(PARTS, [symbol for _, symbol in frames])] += 1
            in_allocator += bool(re.search(ALLOCATOR, leaf))
    if not (total := samples.total()):
        raise Failure("perf has recorded no samples")
    table = Table(("%", ".1f"), "part", caption=caption)
    for part, count in samples.most_common():
        table.row(100 * count / total, part)
    print(f"\nOf which in the allocator: {100 * in_allocator / total:.1f} %; {total} samples.")


def first_match(patterns: dict[str, str], texts: list[str]) -> str:
    return next((name for text in texts for name, pattern in patterns.items() if re.search(pattern, text)), "other")
