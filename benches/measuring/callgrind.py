"""Counts the user instructions of running servers, with valgrind's callgrind."""

import collections
import pathlib
import re
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from benches.measuring.stages import without_helpers
from benches.measuring.usage import Processes
from tests.harness.checks import Failure
from tests.harness.processes import execute, require


class Counts(NamedTuple):
    by_function: collections.Counter[str]  # without the functions that each calls, unless those are helpers in stages
    seconds: float


def under_callgrind(folder: pathlib.Path) -> list[str]:
    """The words before a server's command. The server runs uncounted, and so faster, until it has a `Counter`."""
    options = ["--instr-atstart=no", "--compress-strings=no", f"--callgrind-out-file={folder}/callgrind.%p"]
    return [require("valgrind"), "--quiet", "--tool=callgrind", "--fair-sched=try", *options]


class Counter:
    """Counts for servers that run `under_callgrind` with this folder."""

    def __init__(self, servers: Processes, folder: pathlib.Path, in_stages: bool) -> None:
        self.servers, self.folder, self.in_stages, self.dumps = servers, folder, in_stages, 0
        self.tell("instrumentation", "on")
        self.begin()

    def tell(self, *words: str) -> None:
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda server: execute("vgdb", f"--pid={server.pid}", *words), self.servers))

    def begin(self) -> None:
        self.tell("zero")
        self.began = time.monotonic()

    def take(self) -> Counts:
        """The sums of all servers since `begin`."""
        seconds = time.monotonic() - self.began
        self.tell("dump")
        self.dumps += 1
        return Counts(sum((read_dump(it, self.in_stages) for it in self.last_dumps()), collections.Counter()), seconds)

    def last_dumps(self) -> list[pathlib.Path]:
        return [self.folder / f"callgrind.{server.pid}.{self.dumps}" for server in self.servers]


def read_dump(path: pathlib.Path, in_stages: bool) -> collections.Counter[str]:
    by_function, callers = read_calls(path)
    return without_helpers(by_function, callers) if in_stages else by_function


def read_calls(path: pathlib.Path) -> tuple[collections.Counter[str], dict[str, collections.Counter[str]]]:
    """Each function's own instructions, and what its calls have cost, by caller.

    A line of numbers is a cost of the last function, unless it follows `calls=`: then it is that of the call.
    """
    by_function, function, called, is_call = collections.Counter[str](), "", "", False
    callers = collections.defaultdict[str, collections.Counter[str]](collections.Counter)
    for line in path.read_text(errors="replace").splitlines():
        if line.startswith("fn="):
            function = re.sub(r"'\d+$", "", line[3:])
        elif line.startswith("cfn="):
            called = re.sub(r"'\d+$", "", line[4:])
        elif line[:1] in set("0123456789+-*") and " " in line and not (is_call and called == function):
            (callers[called] if is_call else by_function)[function] += int(line.split()[1])
        is_call = line.startswith("calls=")
    if not by_function:
        raise Failure(f"callgrind has counted nothing in {path.name}")
    return by_function, callers
