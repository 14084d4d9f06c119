"""Benchmarks of whole servers. Each suite starts its own on loopback, and prints tables in Markdown.

A cost is the processor time of all of a store's servers for one operation; the clients' doesn't count. Stores and
programs take turns in each round, so other work on the machine affects all of them.
"""

import argparse
import importlib
import sys

from tests.harness.checks import Failure
from tests.harness.processes import exit_at_signals

SUITES = (
    "figures commands sweep round-trips hot-key collections jobs capacity hit-rate journal sync-always backup http "
    "compare curves profile counts serial instructions"
)
EXAMPLES = """examples, after `cargo build --release`:
  python3 benches/run.py figures                         all figures of the manual, and README's chart
  python3 benches/run.py commands --only SET             SET beside Redis and Valkey
  python3 benches/run.py http --jumpgate ./old ./new     two programs, round by round
  python3 benches/run.py collections memory              memory of a million members
  python3 benches/run.py curves --help                   a suite's method and options

The exit code is 1 if a run fails, and 2 if an option is wrong or a tool is missing.
`cargo bench` measures single parts."""


def parse_options() -> argparse.Namespace:
    layout = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser("benches/run.py", description=__doc__, epilog=EXAMPLES, formatter_class=layout)
    suites = parser.add_subparsers(title="suites", metavar="SUITE", dest="suite", required=True)
    for name in SUITES.split():
        suite = importlib.import_module(f"benches.suites.{name.replace('-', '_')}")
        own = suites.add_parser(
            name, help=str(suite.__doc__).split("\n")[0], description=suite.__doc__, formatter_class=layout
        )
        own.set_defaults(run=suite.run)
        suite.add_options(own)
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    exit_at_signals()
    try:
        options.run(options)
    except (Failure, OSError) as error:
        print(f"{options.suite}: {error}", file=sys.stderr)
        sys.exit(error.exit_code if isinstance(error, Failure) else 1)


if __name__ == "__main__":
    main()
