"""The figures of docs/reference/performance.md that whole servers give, and README's chart.

It runs the other suites with the options that the manual's figures have, and prints their tables. Two scenarios of
`faults` follow. That takes 30 to 45 minutes on two cores, and nothing else should run meanwhile. The chart is drawn
after `commands` and `jobs`. Needs 8 GiB, the tools of those suites, and `cargo build --release --example faults`.
"""

import importlib
import pathlib
import subprocess
import time
from argparse import ArgumentParser, Namespace
from typing import Any

from benches.measuring.chart import bar_chart
from benches.measuring.options import add_common
from benches.suites.commands import ELSEWHERE, JOBS, PRIMARY, SPREAD
from tests.harness.checks import Failure
from tests.harness.processes import ROOT, require
from tests.harness.table import Table

CHARTED = ["commands --calls 15000", "jobs --jobs 3000"]
OTHERS = [
    "collections memory --settle 5",
    "collections latency --rounds 3",
    "curves rest",
    "curves load",
    "curves import",
    "capacity --mebibytes 512",
    "hit-rate --memory 64MiB --rounds 1",
    "journal",
    "backup --keys 2000000 --rounds 1 --seconds 5",
]
SCENARIOS = ["failover --trials 200", "large-database --rounds 1"]
# The exit code of `faults` if nothing was lost, but a time was longer than it should be. That is a figure, too.
TOO_SLOW = 3
# The load and the client of each row in the chart.
BARS = {
    "GET": ("GET", PRIMARY),
    "SET": ("SET", PRIMARY),
    "HSET": ("HSET", PRIMARY),
    "ZADD": ("ZADD", PRIMARY),
    "a limiter's script": ("limiter", PRIMARY),
    JOBS: (JOBS, PRIMARY),
    "GET at another node": ("GET", ELSEWHERE),
    "SET at another node": ("SET", ELSEWHERE),
    "GET beside Redis Cluster": ("GET", SPREAD),
    "SET beside Redis Cluster": ("SET", SPREAD),
}


def add_options(parser: ArgumentParser) -> None:
    add_common(parser)
    chart = ROOT / "docs/images/costs.svg"
    parser.add_argument(
        "--chart", type=pathlib.Path, default=chart, metavar="FILE", help="(default: docs/images/costs.svg)"
    )
    faults = str(ROOT / "target/release/examples/faults")
    parser.add_argument("--faults", default=faults, metavar="PROGRAM", help="(default: target/release/examples/faults)")
    parser.add_argument("--chart-only", action="store_true", help="measure only what the chart shows")


def run(options: Namespace) -> None:
    if not options.chart_only:
        require(options.faults, "build it with `cargo build --release --example faults`, or name another with --faults")
    commands, jobs = (run_suite(line, options.jumpgate) for line in CHARTED)
    options.chart.write_text(chart_of(commands, jobs))
    if options.chart_only:
        return
    for line in OTHERS:
        run_suite(line, options.jumpgate)
    for line in SCENARIOS:
        announce(f"faults {line}")
        code = subprocess.run([options.faults, "--binary", options.jumpgate, *line.split()], check=False).returncode
        if code not in (0, TOO_SLOW):
            raise Failure(f"`faults {line}` ended with {code}")


def announce(line: str) -> None:
    print(f"\n## {line} (begun at {time.strftime('%H:%M')})", flush=True)


def run_suite(line: str, program: str) -> Any:
    name, *words = line.split()
    suite, parser = importlib.import_module(f"benches.suites.{name.replace('-', '_')}"), ArgumentParser()
    suite.add_options(parser)
    announce(line)
    return suite.run(parser.parse_args([*words, "--jumpgate", program]))


def chart_of(commands: Table, jobs: Table) -> str:
    """The first peer in `commands` is Redis."""
    rows = {
        name: [ratio for load, _, client, _, _, ratio, *_ in commands.rows if (load, client) == wanted]
        for name, wanted in BARS.items()
    }
    rows |= {f"a job of {name}": [ours / theirs] for name, client, *_, ours, theirs in jobs.rows if client == PRIMARY}
    series = ["one command in flight", "pipelines of 64"]
    return bar_chart("Processor time of all servers, as a multiple of Redis'", series, rows, "Redis")
