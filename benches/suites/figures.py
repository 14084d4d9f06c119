"""The figures of docs/reference/performance.md that whole servers give, and README's chart.

It runs the other suites with the options that the manual's figures have, and prints their tables. That takes about half an
hour on two cores, and nothing else should run meanwhile. The chart is drawn after `commands` and `jobs`. Needs 8 GiB, and
the tools of those suites.
"""

import importlib
import pathlib
import time
from argparse import ArgumentParser, Namespace
from typing import Any

from harness import ROOT, Table, add_common
from harness.chart import bar_chart

from .commands import ELSEWHERE, JOBS, PRIMARY, SPREAD

CHARTED = ["commands --calls 15000", "jobs --jobs 3000"]
OTHERS = [
    "collections fill",
    "collections memory --settle 5",
    "collections latency --rounds 3",
    "collections waiters --calls 5000 --settle 12",
    "curves rest",
    "curves load",
    "curves import",
    "hit-rate --memory 64MiB --rounds 1",
    "journal",
    "backup --rounds 1",
]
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
    parser.add_argument("--chart", type=pathlib.Path, default=chart, metavar="FILE", help="(default: docs/images/costs.svg)")
    parser.add_argument("--chart-only", action="store_true", help="measure only what the chart shows")


def run(options: Namespace) -> None:
    commands, jobs = (run_suite(line, options.jumpgate) for line in CHARTED)
    options.chart.write_text(chart_of(commands, jobs))
    for line in [] if options.chart_only else OTHERS:
        run_suite(line, options.jumpgate)


def run_suite(line: str, program: str) -> Any:
    name, *words = line.split()
    suite, parser = importlib.import_module(f"suites.{name.replace('-', '_')}"), ArgumentParser()
    suite.add_options(parser)
    print(f"\n## {line} (begun at {time.strftime('%H:%M')})", flush=True)
    return suite.run(parser.parse_args([*words, "--jumpgate", program]))


def chart_of(commands: Table, jobs: Table) -> str:
    """The first peer in `commands` is Redis."""
    rows = {
        name: [ratio for load, _, client, _, _, ratio, *_ in commands.rows if (load, client) == wanted]
        for name, wanted in BARS.items()
    }
    rows |= {f"a job of {application}": [ours / theirs] for application, _, _, ours, theirs in jobs.rows}
    series = ["one command in flight", "pipelines of 64"]
    return bar_chart("Processor time of all servers, as a multiple of Redis'", series, rows, "Redis")
